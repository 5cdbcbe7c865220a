"""The wall-clock time that the members agree on, and the timestamps and deadlines that follow from it."""
