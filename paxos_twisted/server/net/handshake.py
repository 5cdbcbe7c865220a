"""Decoding and validation of peer and client handshakes, without I/O."""

import msgspec

from paxos_twisted.common.format_version import LATEST_FORMAT, OLDEST_FORMAT, describe_incompatibility
from paxos_twisted.common.principal import NODE, Principal
from paxos_twisted.common.sanitize import describe_parse_error, escape_control_chars
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import describe_mismatch
from paxos_twisted.protocol.command import ApplicationVersion
from paxos_twisted.protocol.handshake import (
    PROTOCOL_VERSION,
    ClientHello,
    HandshakeRejected,
    Hello,
    PeerHandshakeReply,
    PeerHello,
    PeerWelcome,
)
from paxos_twisted.security.identity import Identity

_hello_decoder: msgspec.msgpack.Decoder[Hello] = msgspec.msgpack.Decoder(Hello)
_peer_reply_decoder: msgspec.msgpack.Decoder[PeerHandshakeReply] = msgspec.msgpack.Decoder(PeerHandshakeReply)


class HandshakeError(Exception):
    """The first frame of a connection is not a valid handshake message."""


class LocalNode(msgspec.Struct, frozen=True, kw_only=True):
    """The properties that this node announces in handshakes and checks incoming handshakes against."""

    node: NodeId
    members: tuple[NodeId, ...]
    cluster: str
    application: str
    settings: dict[str, str]
    """The settings that must match on all nodes, by configuration key."""
    epoch: int = 0
    """The membership epoch, which each reconfiguration increments."""
    forced_recovery_id: str = ""
    """ID of the cluster's last forced recovery, or an empty string."""
    format_version: int = LATEST_FORMAT
    """The cluster format version (see `paxos_twisted.common.format_version`)."""
    application_version: ApplicationVersion = ApplicationVersion(1, "")
    leader_timeout_ms: int = 0
    """The failure detector's timeout, or 0 if the engine has no leader."""
    address: str = ""
    """The address at which peers dial this node."""
    http: str = ""
    """The address of the admin API, or an empty string."""
    identity: Identity | None = None
    """The TLS identity for mutual authentication, or None if TLS is disabled."""
    member_addresses: dict[NodeId, str] = {}
    """The address of each member in this epoch. Only the text of rejections depends on it."""

    def make_peer_hello(self, peer: NodeId) -> PeerHello:
        """Build the handshake message to send to `peer`."""
        return PeerHello(
            version=self.format_version,
            cluster=self.cluster,
            sender=self.node,
            receiver=peer,
            settings=self.settings,
            epoch=self.epoch,
            forced_recovery_id=self.forced_recovery_id,
            application_version=self.application_version,
            http=self.http,
            address=self.address,
        )

    def check_peer(self, hello: PeerHello, principal: Principal | None = None) -> HandshakeRejected | None:
        """Validate a peer's handshake, and return a rejection or None.

        Whether the peer may participate in consensus is decided later, by the join handshake.

        Args:
            hello: The peer's first message.
            principal: The subject of the peer's certificate, or None without TLS.
        """
        if self.identity is not None and (
            principal is None or (principal.kind, principal.name) != (NODE, str(hello.sender))
        ):
            return HandshakeRejected(
                "certificate",
                f"certificate mismatch: {escape_control_chars(str(principal))} claims to be node {hello.sender}",
            )
        if hello.cluster != self.cluster:
            return _cluster_mismatch(self)
        if hello.version < OLDEST_FORMAT:  # The later rejections would make one side try to catch up, or stop serving.
            return HandshakeRejected("version", f"node {hello.sender} {describe_incompatibility(hello.version)}")
        if hello.receiver != self.node:
            detail = f"node {hello.sender} expected node {hello.receiver} at this address, but found node {self.node}"
            return HandshakeRejected("node", detail)
        if hello.forced_recovery_id != self.forced_recovery_id:
            excluded_node = self.node if hello.forced_recovery_id > self.forced_recovery_id else hello.sender
            recovered_at = max(hello.forced_recovery_id, self.forced_recovery_id).rpartition(" ")[0]
            address = self.address if excluded_node == self.node else hello.address
            advice = advise_non_member(address, "to add it back, run `paxosctl member apply`")
            detail = f"the cluster was force-recovered without node {excluded_node} ({recovered_at}); {advice}"
            return HandshakeRejected("epoch" if excluded_node == self.node else "forced-recovery", detail)
        if hello.epoch != self.epoch:  # [rule 36]
            epochs = f"node {self.node} is in epoch {self.epoch}, node {hello.sender} is in epoch {hello.epoch}"
            return HandshakeRejected("epoch", f"membership epoch mismatch: {epochs}; {self._advise_lagging(hello)}")
        if hello.version != self.format_version:
            return _format_mismatch(hello.version, hello.sender, self)
        if hello.sender not in self.members or hello.sender == self.node:
            members = ", ".join(map(str, self.members))
            detail = f"node {hello.sender} is not a peer of node {self.node} (members: {members})"
            return HandshakeRejected("node", f"{detail}; {advise_non_member(hello.address, 'finish adding it')}")
        if hello.settings != self.settings:
            detail = describe_mismatch(self.node, self.settings, hello.sender, hello.settings)
            return HandshakeRejected("settings", detail)
        if hello.application_version != self.application_version:
            return HandshakeRejected(
                "version",
                f"node {hello.sender} runs application {hello.application_version}, but node {self.node} runs "
                f"{self.application_version}; bootstrap all nodes with the same application code, or add the new node "
                "with `paxosctl member apply`",
            )
        return None

    def is_at_member_address(self, hello: PeerHello) -> bool:
        """Return whether the sender is where this node's epoch expects it. Otherwise, it is a former or future member.

        A handshake cannot tell those apart: it names no data directory, and both can be in epoch 0.
        """
        return self.member_addresses.get(hello.sender) == hello.address

    def _advise_lagging(self, hello: PeerHello) -> str:
        """Return what to expect of the node in the older epoch, or what to do about it."""
        if hello.epoch > self.epoch:  # Only the newer epoch knows whether this node is still a member.
            return advise_non_member(self.address, "it will catch up")
        if self.is_at_member_address(hello):
            return "the lagging node will catch up"
        address = self.member_addresses.get(hello.sender)
        membership = f"the member with that ID is at {address}" if address else "that ID is not a member"
        return f"{membership}; {advise_non_member(hello.address, 'finish adding or moving it')}"

    def check_client(self, hello: ClientHello) -> HandshakeRejected | None:
        """Validate a client's handshake, and return a rejection or None."""
        if hello.version != PROTOCOL_VERSION:
            return _version_mismatch(hello.version, self.node)
        if hello.cluster != self.cluster:
            return _cluster_mismatch(self)
        if hello.application != self.application:
            detail = f"node {self.node} runs the application {self.application!r}, not the requested one"
            return HandshakeRejected("application", detail)
        return None


def advise_non_member(address: str, alternative: str) -> str:
    """Return the advice for a node that may have been replaced, followed by the advice for one that has not.

    The order matters: admitting a replaced node would evict its successor, and waiting for it would never end.
    """
    return (
        f"switch off the node at {escape_control_chars(address)} if it has been replaced or removed; otherwise, "
        f"{alternative}"
    )


def decode_hello(payload: bytes) -> Hello:
    """Decode the first frame of an inbound connection.

    Raises:
        HandshakeError: The frame is neither a `ClientHello` nor a `PeerHello`.
    """
    try:
        return _hello_decoder.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        detail = describe_parse_error(error)
        raise HandshakeError(
            f"the first frame must be a handshake for protocol version {PROTOCOL_VERSION}: {detail}"
        ) from None


def decode_peer_reply(payload: bytes, peer: NodeId, local_node: LocalNode) -> PeerWelcome | HandshakeRejected:
    """Decode the reply to a `PeerHello`, converting a node ID or format mismatch into a rejection.

    Raises:
        HandshakeError: The frame is not a valid reply.
    """
    try:
        reply = _peer_reply_decoder.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise HandshakeError(f"invalid handshake reply from node {peer}: {describe_parse_error(error)}") from None
    if isinstance(reply, PeerWelcome):
        if reply.version != local_node.format_version:
            return _format_mismatch(reply.version, peer, local_node)
        if reply.receiver != peer:
            return HandshakeRejected("node", f"found node {reply.receiver} at the address of node {peer}")
    return reply


def _version_mismatch(remote_version: int, node: NodeId) -> HandshakeRejected:
    detail = (
        f"node {node} uses protocol version {PROTOCOL_VERSION}, not {remote_version}; use a client of the same release"
    )
    return HandshakeRejected("version", detail)


def _format_mismatch(remote_version: int, peer: NodeId, local_node: LocalNode) -> HandshakeRejected:
    detail = (
        f"node {peer} uses format {remote_version}, but node {local_node.node} uses format {local_node.format_version}"
    )
    hint = "add a new or erased node with `paxosctl member apply`, or bootstrap all nodes with the same release"
    return HandshakeRejected("version", f"{detail}; {hint}")


def _cluster_mismatch(local_node: LocalNode) -> HandshakeRejected:
    return HandshakeRejected(
        "cluster", f"node {local_node.node} belongs to cluster {local_node.cluster!r}, not the requested one"
    )
