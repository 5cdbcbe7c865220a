"""Multi-Paxos roles that a student has written: their skeleton, their checks and their adapters to the engine."""
