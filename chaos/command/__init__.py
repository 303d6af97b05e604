"""The parts of the command line: its flags, and how signals end it."""
