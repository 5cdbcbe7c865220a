"""A single member is no majority of more, so clients wait for a learner in that step. These two shake hands before.

connected, TLS │ … silence … │ PeerHello(next epoch) │ … waits until the peer is in that epoch, too …
"""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from paxos_twisted.address import Address
from paxos_twisted.limits import HANDSHAKE_TIMEOUT_S
from paxos_twisted.net.link import PeerLink
from paxos_twisted.net.reactor import Clock, DelayedCall
from paxos_twisted.types import NodeId
from paxos_twisted.wire.handshake import PeerHello

if TYPE_CHECKING:
    from paxos_twisted.net.peers import PeerStream

EARLY_S: Final = 0.8 * HANDSHAKE_TIMEOUT_S
"""Connections that were not used by then are closed, before the peer does it."""


class EarlyConnections:
    """To and from nodes that are peers in the next epoch. Without them it begins a little later, nothing else."""

    def __init__(self, new_link: Callable[..., PeerLink], clock: Clock) -> None:
        self.links: dict[NodeId, PeerLink] = {}
        self._new_link = new_link
        self._clock = clock
        self._epoch = 0
        self._streams: dict[NodeId, PeerStream] = {}  # on which peers have greeted in that epoch
        self._timer: DelayedCall | None = None
        self._fresh_until_s = 0.0

    def connect(self, addresses: Mapping[NodeId, Address], epoch: int) -> None:
        """Dial these peers of an epoch, unless that was done just now."""
        now_s, old = self._clock.seconds(), {peer: link.address for peer, link in self.links.items()}
        if (addresses, epoch) != (old, self._epoch) or now_s >= self._fresh_until_s:
            self._close()
            self._epoch, self._fresh_until_s = epoch, now_s + EARLY_S / 2
            self.links = {peer: self._new_link(peer=peer, address=address) for peer, address in addresses.items()}
            for link in self.links.values():
                link.connect_early()
            self._timer = self._clock.callLater(EARLY_S, self._close)

    def expects(self, hello: PeerHello) -> bool:
        """Whether one of them greets, who has got to that epoch first."""
        return hello.epoch == self._epoch and hello.sender in self.links

    def keep(self, stream: "PeerStream") -> None:
        """Let his stream wait."""
        if (old := self._streams.get(stream.node)) is not None:
            old.connection.abort()
        self._streams[stream.node] = stream

    def take_streams(self) -> "list[PeerStream]":
        """Those that wait, for the next epoch."""
        streams, self._streams = self._streams, {}
        return list(streams.values())

    def _close(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        for link in self.links.values():
            link.stop()
        for stream in self.take_streams():
            stream.connection.abort()
        self.links = {}
