"""The buttons of the live page: they cut a node off, slow it down, mend it, or let another one lead."""

from collections.abc import Mapping, Sequence
from typing import Final

from paxos_twisted.common.types import NodeId

CUT: Final = "cut"
SLOW: Final = "slow"
MEND: Final = "mend"
RESIGN: Final = "resign"

RULES: Final[Mapping[str, str]] = {CUT: "{node}<->* partition", SLOW: "{node}->* delay=100ms"}
"""What becomes of the messages of a node."""


def rules_for(order: str, node: NodeId) -> list[str]:
    """For the messages of a node.

    Raises:
        ValueError: there is no such order.
    """
    if order not in (MEND, *RULES):
        raise ValueError(f"there is no button {order!r}")
    return [RULES[order].format(node=node)] if order in RULES else []


def trouble_of(rules: Sequence[str]) -> str:
    """Which order has brought a node to these rules for its messages; "": there are none."""
    return CUT if "partition" in " ".join(rules) else SLOW if rules else ""
