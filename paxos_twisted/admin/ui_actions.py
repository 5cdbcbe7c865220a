"""Actions of the live web UI: partition, delay or heal a node, or transfer leadership."""

from collections.abc import Mapping
from typing import Final

from paxos_twisted.common.types import NodeId

PARTITION: Final = "partition"
SLOW: Final = "slow"
HEAL: Final = "heal"
RESIGN: Final = "resign"

FAULT_RULES: Final[Mapping[str, str]] = {PARTITION: "{node}<->* partition", SLOW: "{node}->* delay=100ms"}
"""The fault rule template for each action that injects a fault."""


def rules_for_action(action: str, node: NodeId) -> list[str]:
    """Return the fault rules that apply `action` to `node`.

    Raises:
        ValueError: The action does not inject or heal a fault.
    """
    if action not in (HEAL, *FAULT_RULES):
        raise ValueError(f"unknown action {action!r}")
    return [FAULT_RULES[action].format(node=node)] if action in FAULT_RULES else []


def describe_rules(rules: str, node: NodeId) -> str:
    """Return the action that gives `node` exactly these fault rules, or else the rules themselves."""
    return next((action for action, rule in FAULT_RULES.items() if rule.format(node=node) == rules), rules)
