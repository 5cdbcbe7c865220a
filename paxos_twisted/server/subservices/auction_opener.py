"""The opening of a new cluster's auction, for the setting `auction.duration`.

In the auction assignments, the server opens the auction, so a client's first bid never finds that there is none. Here,
the leader proposes an ordinary `start` command, and all nodes turn clients away until they have applied it.

Suppose that the leader crashes after it has proposed the command. Its successor proposes it too, and both copies may be
decided. If the second one were executed after the deadline, it would restart the auction and discard the winner. All
nodes therefore use the same client ID and sequence number, which makes the second copy a retry of the first.
"""

from typing import Any, Final

import msgspec

from paxos_twisted.apps.auction.operations import DEFAULT_AUCTION, Start
from paxos_twisted.common.types import NO_SLOT, ClientId
from paxos_twisted.protocol.command import Command
from paxos_twisted.replica.fail_stop import FailStopDriver
from paxos_twisted.server.clients.availability import DrainCause
from paxos_twisted.server.epoch.assemble import NodeComponents

CLIENT: Final = ClientId(1)
"""The client ID of the `start` command. It belongs to the operator, and real clients choose random ones."""

RETRY_INTERVAL_MS: Final = 1000


class AuctionOpener:
    """An `EpochObserver` that makes `start` the first command of the cluster."""

    def __init__(self, inputs: FailStopDriver, duration_ms: int) -> None:
        self._inputs = inputs
        self._command: Command[Any] = Command(
            client=CLIENT, session_start=NO_SLOT, seq=1, ack=1, op=Start(DEFAULT_AUCTION, duration_ms)
        )
        self._next_attempt_ms = 0

    def on_epoch_started(self, components: NodeComponents) -> None:
        if _is_new(components):
            components.clients.availability.drain_causes.add(DrainCause.OPENING_AUCTION)

    def on_tick(self, components: NodeComponents) -> None:
        driver = components.driver
        drain_causes = components.clients.availability.drain_causes
        if DrainCause.OPENING_AUCTION not in drain_causes:
            return
        if not _is_new(components):
            drain_causes.remove(DrainCause.OPENING_AUCTION)
        elif driver.leader == driver.node and driver.now_ms >= self._next_attempt_ms:
            self._next_attempt_ms = driver.now_ms + RETRY_INTERVAL_MS
            self._inputs.on_requests(msgspec.msgpack.encode(self._command), [self._command], cost=0)


def _is_new(components: NodeComponents) -> bool:
    """Return whether the node has applied no client's command. Every such command leaves a session behind."""
    return not components.driver.state.session_count
