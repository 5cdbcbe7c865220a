"""The first frame in each direction: who speaks, to which cluster, in which version."""

from typing import Annotated

import msgspec
from msgspec import Meta

from paxos_twisted.common.types import NodeId

PROTOCOL_VERSION = 2
"""What clients and nodes say to each other. Nodes speak the format of their cluster with each other."""

Name = Annotated[str, Meta(max_length=128)]


class ClientHello(msgspec.Struct, array_like=True, tag=100, frozen=True):
    """A client opens its connection. Many sessions may share it: each request names its own."""

    version: int
    cluster: Name
    application: Name
    client: Annotated[int, Meta(ge=0)]
    """The session that connects; others may follow on the same connection."""
    token: Annotated[str, Meta(max_length=256)] = ""
    """Of a user without a certificate."""


class ClientWelcome(msgspec.Struct, array_like=True, tag=101, frozen=True):
    """The node accepts the connection. `Redirect` or `NoLeader` with seq 0 follows when it does not lead."""

    version: int
    cluster: Name
    node: NodeId
    applied: int
    """Last applied slot: the `birth` of a session whose id is chosen now."""
    window: int
    """Requests of one session that may be unanswered."""
    reads: bool = False
    """Reads need no slot here: they may come as `paxos_twisted.protocol.client.Reads`."""


class UserWelcome(ClientWelcome, array_like=True, tag=105, frozen=True):
    """The same for somebody else than the operator."""

    user: int = 0
    """His number. It is part of the ids of his sessions, see `paxos_twisted.statemachine.users`."""


class PeerHello(msgspec.Struct, array_like=True, tag=102, frozen=True):
    """A node opens its stream to a peer. The stream carries messages in this direction only."""

    version: int
    """The format of the cluster, see `paxos_twisted.common.format_version`."""
    cluster: Name
    sender: NodeId
    receiver: NodeId
    settings: Name
    """Digest of the settings that must be equal on all nodes (engine, application, alpha, members …)."""
    epoch: int = 0
    """How often the members have changed."""
    rescue: Name = ""
    """Which rescue the cluster has come from: see `paxos_twisted.consensus.node_metadata.Standing`."""


class PeerWelcome(msgspec.Struct, array_like=True, tag=103, frozen=True):
    """The peer accepts the stream."""

    version: int
    """As in `PeerHello`."""
    receiver: NodeId


class Rejected(msgspec.Struct, array_like=True, tag=104, frozen=True):
    """The handshake failed, and why. The connection is closed behind it."""

    reason: Name
    """One word: version, cluster, application, node, settings, certificate, security, epoch, rescue, full,
    port, frame."""
    text: str


Hello = ClientHello | PeerHello
ClientGreeting = ClientWelcome | UserWelcome | Rejected
PeerGreeting = PeerWelcome | Rejected
