"""The programs that are explored: threads and processes, and the evidence that they are asleep."""
