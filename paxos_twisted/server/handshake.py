"""Who may connect: the first frame of a connection against what this node is. Pure; the tables are in the tests."""

import msgspec

from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.principal import NODE, Who
from paxos_twisted.common.sanitize import visible
from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.handshake import (
    PROTOCOL_VERSION,
    ClientHello,
    Hello,
    PeerGreeting,
    PeerHello,
    PeerWelcome,
    Rejected,
)
from paxos_twisted.security.identity import Identity

_hello: msgspec.msgpack.Decoder[Hello] = msgspec.msgpack.Decoder(Hello)
_peer_greeting: msgspec.msgpack.Decoder[PeerGreeting] = msgspec.msgpack.Decoder(PeerGreeting)


class GreetingError(Exception):
    """The first frame is none that we know. The text says why."""


class LocalNode(msgspec.Struct, frozen=True, kw_only=True):
    """What this node says of itself, and measures others by."""

    node: NodeId
    members: tuple[NodeId, ...]
    cluster: str
    application: str
    settings: str
    """Digest of what must be equal on all nodes."""
    epoch: int = 0
    """How often the members have changed."""
    rescue: str = ""
    """Which rescue the cluster has come from."""
    format: int = NEWEST
    """See `paxos_twisted.common.format_version`."""
    identity: Identity | None = None
    """With what this node proves its name to peers and clients, and looks at theirs; None: nobody proves anything."""

    def hello_to(self, peer: NodeId) -> PeerHello:
        """The greeting for a peer."""
        return PeerHello(
            version=self.format,
            cluster=self.cluster,
            sender=self.node,
            receiver=peer,
            settings=self.settings,
            epoch=self.epoch,
            rescue=self.rescue,
        )

    def check_peer(self, hello: PeerHello, who: Who | None = None) -> Rejected | None:
        """Why this peer may not connect, or None. Whether it may take part is decided when it has introduced itself.
        `who`: whom its certificate names."""
        if self.identity is not None and (who is None or (who.kind, who.name) != (NODE, str(hello.sender))):
            return Rejected("certificate", f"{visible(str(who))} says that it is node {hello.sender}")
        if hello.cluster != self.cluster:
            return _cluster(hello.cluster, self)
        if hello.receiver != self.node:
            text = f"node {hello.sender} looks for node {hello.receiver} here, but this is node {self.node}"
            return Rejected("node", text)
        if hello.rescue != self.rescue:
            left = self.node if hello.rescue > self.rescue else hello.sender
            when = max(hello.rescue, self.rescue).rpartition(" ")[0]
            text = (
                f"the cluster was rescued without node {left} ({when}). To let it in again, type: paxosctl members set"
            )
            return Rejected("epoch" if left == self.node else "rescue", text)
        if hello.epoch != self.epoch:
            times = f"{self.epoch} times for node {self.node}, {hello.epoch} times for node {hello.sender}"
            return Rejected("epoch", f"the members have changed {times}: who is behind asks the others")
        if hello.version != self.format:
            return _format(hello.version, hello.sender, self)
        if hello.sender not in self.members or hello.sender == self.node:
            members = ", ".join(map(str, self.members))
            return Rejected("node", f"node {self.node} expects nodes {members} without itself, not node {hello.sender}")
        if hello.settings != self.settings:
            text = (
                f"nodes {hello.sender} and {self.node} have different settings (engine, application, alpha, timeouts, "
                "members …): give both the same cluster file. If one of them has moved, type: paxosctl members set"
            )
            return Rejected("settings", text)
        return None

    def check_client(self, hello: ClientHello) -> Rejected | None:
        """Why this client may not connect, or None."""
        if hello.version != PROTOCOL_VERSION:
            return _version(hello.version, self.node)
        if hello.cluster != self.cluster:
            return _cluster(hello.cluster, self)
        if hello.application != self.application:
            text = f"node {self.node} runs the application {self.application!r}, not {hello.application!r}"
            return Rejected("application", text)
        return None


def read_hello(payload: bytes) -> Hello:
    """Decode the first frame of a connection that somebody opened to us.

    Raises:
        GreetingError: it is no ClientHello and no PeerHello.
    """
    try:
        return _hello.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise GreetingError(
            f"the first frame must be a greeting of protocol version {PROTOCOL_VERSION}: {error}"
        ) from None


def read_peer_greeting(payload: bytes, peer: NodeId, local: LocalNode) -> PeerWelcome | Rejected:
    """Decode a peer's answer to our PeerHello. An answer of another node or format comes back as a Rejected.

    Raises:
        GreetingError: it is no answer to a PeerHello.
    """
    try:
        greeting = _peer_greeting.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise GreetingError(f"node {peer} answers our greeting with something unknown: {error}") from None
    if isinstance(greeting, PeerWelcome):
        if greeting.version != local.format:
            return _format(greeting.version, peer, local)
        if greeting.receiver != peer:
            return Rejected("node", f"node {greeting.receiver} answers at the address of node {peer}")
    return greeting


def _version(theirs: int, node: NodeId) -> Rejected:
    text = f"node {node} speaks protocol version {PROTOCOL_VERSION}, not {theirs}: use a client of the same release"
    return Rejected("version", text)


def _format(theirs: int, peer: NodeId, local: LocalNode) -> Rejected:
    text = f"node {peer} has format {theirs}, and node {local.node} format {local.format}"
    what = "a new cluster begins with one version, and a new node has to be let in: paxosctl members set"
    return Rejected("version", f"{text}: {what}")


def _cluster(theirs: str, local: LocalNode) -> Rejected:
    return Rejected("cluster", f"node {local.node} belongs to cluster {local.cluster!r}, not {theirs!r}")
