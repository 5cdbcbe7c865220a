"""Actions of the live web UI: partition, delay or heal a node, or transfer leadership."""

from collections.abc import Mapping, Sequence
from typing import Final

from paxos_twisted.common.types import NodeId

CUT: Final = "cut"
SLOW: Final = "slow"
MEND: Final = "mend"
RESIGN: Final = "resign"

RULES: Final[Mapping[str, str]] = {CUT: "{node}<->* partition", SLOW: "{node}->* delay=100ms"}
"""The fault rule template for each action that injects a fault."""


def rules_for(order: str, node: NodeId) -> list[str]:
    """Return the fault rules that apply `action` to `node`.

    Raises:
        ValueError: The action does not inject or heal a fault.
    """
    if order not in (MEND, *RULES):
        raise ValueError(f"there is no button {order!r}")
    return [RULES[order].format(node=node)] if order in RULES else []


def trouble_of(rules: Sequence[str]) -> str:
    """Return the action that corresponds to a node's fault rules, or "" if it has none."""
    return CUT if "partition" in " ".join(rules) else SLOW if rules else ""
