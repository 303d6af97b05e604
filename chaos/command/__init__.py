"""The command line: its flags, the two kinds of test that it runs, and signal handling."""
