"""The I/O-free core of a node: the driver that connects an engine to the state machine, and its helpers."""
