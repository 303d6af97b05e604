"""The processes of a cluster: their programs, certificates, users, clocks and logs."""
