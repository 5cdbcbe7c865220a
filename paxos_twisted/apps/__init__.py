"""Applications: deterministic state machines that apply decided commands, independent of the consensus engine."""
