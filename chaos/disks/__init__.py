"""The disks of the members: slow and failing syncs, power cuts, and damaged files."""
