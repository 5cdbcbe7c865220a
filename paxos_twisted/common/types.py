"""Basic types and sentinel values shared by all layers."""

from typing import Final, NewType

NodeId = NewType("NodeId", int)
"""ID of a replica, from 1 to `NODE_ID_MAX`."""

ClientId = NewType("ClientId", int)
"""Random, never reused ID of a client session. It also encodes the session's user ID."""

Slot = int
"""Zero-based position in the log [Paxos Made Simple, section 3]."""

Round = int
"""Totally ordered round number. Each round belongs to one proposer [Paxos Made Simple, section 2.2]."""

NO_ROUND: Round = -1
"""Sentinel that is lower than every valid round."""

NO_SLOT: Slot = -1
"""Sentinel that precedes every slot: the `adu` of an empty log."""

NO_NODE = NodeId(-1)
"""Sentinel for the absence of a node, such as an unknown leader."""

LOG_LEVELS: Final = ("debug", "info", "warn", "error", "critical")
