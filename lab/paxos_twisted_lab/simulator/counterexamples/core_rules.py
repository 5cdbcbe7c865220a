"""The mutants of the core Multi-Paxos rules. Each has a short counterexample that is suitable for teaching."""

CORE_RULES = (
    "phase1-minority",
    "phase1-binds-nothing",
    "any-vrnd",
    "accept-below-promise",
    "learner-minority",
    "restart-loses-votes",
)
