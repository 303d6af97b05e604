"""The program of a user that works with the cluster during faults, and the record of its calls."""
