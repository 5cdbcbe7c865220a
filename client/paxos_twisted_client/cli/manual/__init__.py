"""Manual mode, which reads commands from a terminal or a pipe."""
