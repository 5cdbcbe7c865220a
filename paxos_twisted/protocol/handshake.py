"""Handshake messages, which identify the sender, the cluster and the protocol version."""

from typing import Annotated

import msgspec
from msgspec import Meta

from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.command import ApplicationVersion
from paxos_twisted.protocol.schema import Schema

PROTOCOL_VERSION = 2
"""Version of the client protocol. Peers use the cluster format version instead."""

Name = Annotated[str, Meta(max_length=128)]


class ClientHello(msgspec.Struct, array_like=True, tag=100, frozen=True):
    """The first message from a client. Many sessions may share the connection."""

    version: int
    cluster: Name
    application: Name
    client: Annotated[int, Meta(ge=0)]
    """ID of the first session to use the connection."""
    token: Annotated[str, Meta(max_length=256)] = ""
    """Authentication token of a user without a certificate."""
    schema: Annotated[str, Meta(max_length=16)] = ""
    """The digest of the client's schema, or "" if it does not compare schemas. See `paxos_twisted.protocol.schema`."""


class BaseWelcome(msgspec.Struct, array_like=True, frozen=True):
    """The fixed prefix of both welcomes. Append new fields to the subclasses, because one here would move `user`."""

    version: int
    cluster: Name
    node: NodeId
    applied: int
    """Last applied slot, to be used as `session_start` by sessions created now."""
    window: int
    """Maximum number of unacknowledged requests per session."""
    supports_read_index: bool = False
    """Whether reads may bypass the log, in a `ReadRequestBatch`."""
    incarnation: Name = ""
    """ID of the cluster's history, which changes whenever acknowledged writes may have been lost. IDs sort by age.

    It is "" if the node has not joined a cluster. The node closes the connection when the value changes.
    """
    leader_timeout_ms: int = 0
    """Time after which the cluster replaces an unresponsive leader, or 0 if the engine has no leader."""


class ClientWelcome(BaseWelcome, array_like=True, tag=101, frozen=True):
    """The reply that accepts a client. A node that is not the leader then sends `Redirect` or `NoLeader` with seq 0."""

    schema: Schema | None = None
    """The node's schema, if the client has sent the digest of another one."""


class UserWelcome(BaseWelcome, array_like=True, tag=105, frozen=True):
    """A `ClientWelcome` for a user other than the operator."""

    user: int = 0
    """User ID, which the client must embed in its session IDs. See `paxos_twisted.statemachine.users`."""
    schema: Schema | None = None
    """As in `ClientWelcome`."""


def encode_welcome(welcome: ClientWelcome | UserWelcome) -> bytes:
    """Encode a welcome, omitting an absent schema. A hand-written client may take the last field for its user ID."""
    if welcome.schema is not None:
        return msgspec.msgpack.encode(welcome)
    return msgspec.msgpack.encode((welcome.__struct_config__.tag, *msgspec.structs.astuple(welcome)[:-1]))


class PeerHello(msgspec.Struct, array_like=True, tag=102, frozen=True):
    """The first message on a peer connection. After the handshake, only the dialing node sends."""

    version: int
    """Cluster format version."""
    cluster: Name
    sender: NodeId
    receiver: NodeId
    settings: dict[str, str]
    """The settings that must match on all nodes, by configuration key."""
    epoch: int = 0
    """Number of reconfigurations so far."""
    forced_recovery_id: Name = ""
    """ID of the forced recovery that created this cluster, or "" if there was none."""
    application_version: ApplicationVersion = ApplicationVersion(1, "")
    """The application version that the sender runs in this epoch."""
    http: str = ""
    """The address of the sender's admin API, from which a node in an older epoch can fetch the state."""
    address: str = ""
    """The address at which the sender expects to be dialed."""


class PeerWelcome(msgspec.Struct, array_like=True, tag=103, frozen=True):
    """The reply that accepts a peer connection."""

    version: int
    """Cluster format version."""
    receiver: NodeId


class HandshakeRejected(msgspec.Struct, array_like=True, tag=104, frozen=True):
    """The reply to a failed handshake. The node closes the connection after sending it."""

    reason: Name
    """Error code.

    It is one of version, cluster, application, node, settings, certificate, security, epoch, forced-recovery, full,
    port or frame.
    """
    text: str


Hello = ClientHello | PeerHello
ClientHandshakeReply = ClientWelcome | UserWelcome | HandshakeRejected
PeerHandshakeReply = PeerWelcome | HandshakeRejected
