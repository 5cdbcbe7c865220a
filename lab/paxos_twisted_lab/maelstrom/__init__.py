"""A test harness for programs, in any language, that implement the Maelstrom protocol."""
