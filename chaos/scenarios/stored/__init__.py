"""All that a member stores beside its keys: how to change it, and how to see whether a member has it."""
