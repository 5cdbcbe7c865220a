"""Per-node command-line settings that are not part of the cluster configuration."""

from pathlib import Path

import msgspec

from paxos_twisted.common.address import Address
from paxos_twisted.common.types import NodeId, Slot


class RuntimeOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Service address, recovery and testing options. All are disabled by default."""

    service_address: Address | None = None
    """An additional address on which the node accepts clients while it is the leader."""
    on_promote: str = ""
    """Shell command to run on becoming the leader, typically to acquire a virtual IP address."""
    on_demote: str = ""
    """Shell command to run at startup and on losing leadership."""
    applied_log: Path | None = None
    """File in which to record applied commands (see `paxos_twisted.observability.applied_log`)."""
    reply_delay_ms: int = 0
    """Delay for replies to bids, as in the auction assignment."""
    loss: float = 0.0
    """Fraction of outgoing peer messages to drop."""
    trust_copy: bool = False
    """Whether to trust a copied data directory without confirmation from the peers."""
    skip_slots: frozenset[Slot] = frozenset()
    """Slots to skip as the initial leader of a new cluster.

    Commands after a gap are not applied or acknowledged until the next leader fills it.
    """


DEFAULT_RUNTIME_OPTIONS = RuntimeOptions()


class SkipSlotsError(ValueError):
    """The `--skip-slots` option is not valid for this engine or node."""


def check_skip_slots(engine: str, members: tuple[NodeId, ...], node: NodeId) -> None:
    """Check that `node` may skip slots.

    Raises:
        SkipSlotsError: The engine is not Multi-Paxos, or the node is not the initial leader.
    """
    if engine != "multipaxos":
        raise SkipSlotsError(f"--skip-slots requires Multi-Paxos; this cluster runs {engine}")
    if node != max(members):
        raise SkipSlotsError(f"only the initial leader may skip slots: node {max(members)} (uid 0), not node {node}")


def check_gap_fits(slots: frozenset[Slot], alpha: int) -> None:
    """Check that the leader can propose beyond the skipped slots. Otherwise, its successor would find no gap to fill.

    Raises:
        SkipSlotsError: The pipeline window is too small.
    """
    required = max(slots) - min(slots) + 2
    if alpha < required:
        raise SkipSlotsError(f"--skip-slots: these slots require alpha: {required} or more, but it is {alpha}")


def parse_slots(text: str) -> frozenset[Slot]:
    """Parse a comma-separated list of slot numbers, such as "1,2,3".

    Raises:
        ValueError: An item is not a slot number, or there are more than 1000 slots.
    """
    slots = set()
    for part in text.split(","):
        digits = part.strip()
        if not (digits.isascii() and digits.isdigit() and len(digits) <= 9):
            raise ValueError(f'"{digits}" is not a slot number; expected a list such as 1,2,3')
        slots.add(Slot(int(digits)))
    if len(slots) > 1000:
        raise ValueError(f"at most 1000 slots can be skipped, got {len(slots)}")
    return frozenset(slots)
