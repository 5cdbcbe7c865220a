"""TLS below our protocols: who gets to hear something, and what is said to the others."""

import datetime as dt
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import patch

import pytest
from cryptography.hazmat.primitives import serialization
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from paxos_twisted.common.types import NodeId
from paxos_twisted.security import ca, identity
from paxos_twisted.security.ca import issue
from paxos_twisted.security.identity import Identity, IdentityError, my_identity, node_file, read
from paxos_twisted.server.handshake import LocalNode
from paxos_twisted.transport.tls import (
    HANDSHAKES_AT_ONCE,
    RECORD_BYTES,
    SMALL_RECORDS_MAX,
    Encrypted,
    EncryptedDial,
    EncryptedPort,
    Handshakes,
    OpenPort,
    TlsError,
)

REFUSAL = b"\0 encrypted only"
SECRET = b"for a node of this cluster"


class End(Protocol):
    """One side. It says something as soon as it can."""

    def __init__(self, words: bytes = b"") -> None:
        self.words = words
        self.heard = b""
        self.lost = ""

    def connectionMade(self) -> None:
        assert self.transport is not None
        if self.words:
            self.transport.write(self.words)

    def dataReceived(self, data: bytes) -> None:
        self.heard += data

    def connectionLost(self, reason: Failure | None = None) -> None:
        assert reason is not None
        self.lost = str(reason.value) if isinstance(reason.value, TlsError) else "closed"


class Wire:
    """The transport of one side: what it writes waits for `Talk` to bring it over."""

    def __init__(self) -> None:
        self.waiting = b""
        self.sent = b""
        self.is_closing = False
        self.is_paused = False

    def write(self, data: bytes) -> None:
        self.waiting += data

    def loseConnection(self) -> None:
        self.is_closing = True

    loseWriteConnection = abortConnection = loseConnection

    def pauseProducing(self) -> None:
        self.is_paused = True

    def resumeProducing(self) -> None:
        self.is_paused = False


class Talk:
    """A connection between two protocols, on which somebody listens."""

    def __init__(self, dial: Factory[Any], port: Factory[Any]) -> None:
        self.ends = [dial.buildProtocol(None), port.buildProtocol(None)]
        self.wires = [Wire(), Wire()]
        for end, wire in zip(self.ends, self.wires, strict=True):
            end.makeConnection(wire)
        self.go_on()

    def go_on(self) -> None:
        """Bring over what was written, until nothing more comes of it."""
        while any(wire.waiting for wire in self.wires):
            for wire, other in zip(self.wires, reversed(self.ends), strict=True):
                data, wire.waiting = wire.waiting, b""
                wire.sent += data
                if data:
                    other.dataReceived(data)
        if any(wire.is_closing for wire in self.wires):
            for end in self.ends:
                end.connectionLost(Failure(ConnectionDone()))


def ends(words: bytes = b"") -> tuple[End, Factory[Any]]:
    end = End(words)
    return end, Factory.forProtocol(lambda: end)


@pytest.fixture(scope="module")
def certs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("certs")
    issue(folder, "demo", {1: ["127.0.0.1"], 2: ["node2.example"]}, ["operator", "ann", "2"])
    return folder


@pytest.fixture(scope="module")
def others(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("others")
    issue(folder, "demo", {1: ["127.0.0.1"]})
    return folder


def talk(dials: Path, accepts: Path, node: int | None = None) -> tuple[End, End, Talk]:
    client, client_factory = ends(SECRET)
    server, server_factory = ends()
    dial = EncryptedDial(client_factory, Identity(dials), node)
    return client, server, Talk(dial, EncryptedPort(server_factory, Identity(accepts), Handshakes(Clock()), REFUSAL))


def test_those_who_have_proved_their_names_talk(certs: Path) -> None:
    client, server, connection = talk(certs / "ann.crt", certs / "node-1.crt")
    assert server.heard == SECRET
    assert SECRET not in connection.wires[0].sent
    assert [str(end.who) for end in connection.ends] == ["node 1", "user ann"]
    long = os.urandom(100_000)
    assert server.transport is not None
    server.transport.write(long)
    connection.ends[0].dataReceived(connection.wires[1].waiting)
    assert client.heard == long


@pytest.mark.parametrize(
    ("answers", "wanted", "complaint"),
    [
        pytest.param("node-1", 2, "it is node 1, not node 2", id="another node answers"),
        pytest.param("ann", None, "it is user ann, not a node", id="a user pretends to be a node"),
        pytest.param("ann", 1, "it is user ann, not node 1", id="a user pretends to be that node"),
    ],
)
def test_nothing_is_said_to_a_stranger(certs: Path, answers: str, wanted: int | None, complaint: str) -> None:
    client, server, _ = talk(certs / "node-2.crt", certs / f"{answers}.crt", wanted)
    assert client.lost == complaint
    assert (server.heard, client.heard) == (b"", b"")


def test_a_thief_gains_nothing_by_a_slow_handshake(certs: Path) -> None:
    ann, (client, client_factory), (server, server_factory) = Identity(certs / "ann.crt"), ends(SECRET), ends()
    port = EncryptedPort(server_factory, Identity(certs / "node-1.crt"), Handshakes(Clock()))
    with patch.object(Talk, "go_on"):
        connection = Talk(EncryptedDial(client_factory, ann), port)
    for witness in "2", "3":
        ann.revoke([1], witness)
    connection.go_on()
    assert (client.lost, server.heard) == ("it is node 1, whose certificate was taken back", b"")


def test_nobody_is_recognised_by_an_earlier_visit(certs: Path) -> None:
    _, _, connection = talk(certs / "ann.crt", certs / "node-1.crt")
    assert not connection.ends[0]._tls.session.has_ticket


def test_clusters_of_the_same_name_do_not_meet(certs: Path, others: Path) -> None:
    client, server, _ = talk(certs / "ann.crt", others / "node-1.crt")
    assert client.lost == "its certificate was signed by another authority than ours: it belongs to another cluster"
    assert server.lost.startswith("it does not accept our certificate")
    assert server.heard == b""


def test_one_authority_of_two_clusters_does_not_make_them_one(certs: Path) -> None:
    papers = read(certs / "ann.crt")
    names = {"subjectAltName": (("URI", "spiffe://other/node/1"),), "notAfter": "Jan  1 00:00:00 2090 GMT"}
    with pytest.raises(identity.Stranger, match="it belongs to cluster other, not to demo-"):
        papers.recognise(names)


@pytest.mark.parametrize(
    ("name", "days_ago", "is_heard"),
    [("old", 1, False), ("node-1", 29, True), ("node-1", 31, False)],
    ids=["a user is refused", "a node is not, for a month", "then it is"],
)
def test_certificates_that_have_ended(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, days_ago: int, is_heard: bool
) -> None:
    issue(tmp_path, "demo", {2: []})
    monkeypatch.setattr(ca, "AHEAD", dt.timedelta(days=100))
    assert issue(tmp_path, "demo", {1: []}, ["old"], days=-days_ago) == ["node-1", "old"]
    _, server, _ = talk(tmp_path / f"{name}.crt", tmp_path / "node-2.crt")
    assert (server.heard == SECRET) is is_heard
    if not is_heard:
        assert "ended on" in server.lost
        assert "paxosctl certs renew" in server.lost
    assert "ended on" in read(tmp_path / f"{name}.crt").warning


def test_whoever_greets_as_a_node_must_have_its_certificate(certs: Path) -> None:
    one, other = (
        LocalNode(
            node=NodeId(node), members=(NodeId(1), NodeId(2)), cluster="demo", application="kv", settings="",
            identity=Identity(node_file(certs, node)),
        )
        for node in (1, 2)
    )  # fmt: skip
    hello = other.hello_to(one.node)
    for name, text in (
        ("node-2", ""),
        ("node-1", "node 1 says that it is node 2"),
        ("ann", "user ann says that it is"),
        ("2", "user 2 says that it is node 2"),
    ):
        rejected = one.check_peer(hello, read(certs / f"{name}.crt").who)
        assert (rejected.text if rejected else "").startswith(text), name
        assert bool(rejected) is bool(text)


def test_clear_text_is_answered_in_clear_text(certs: Path) -> None:
    client, client_factory = ends(b"\0\0\0\1hello")
    server, server_factory = ends()
    Talk(client_factory, EncryptedPort(server_factory, Identity(certs / "node-1.crt"), Handshakes(Clock()), REFUSAL))
    assert (client.heard, server.heard) == (REFUSAL, b"")
    assert server.lost == "it speaks clear text, and this node does not (security: tls)"


def test_who_wants_tls_and_finds_clear_text_is_told(certs: Path) -> None:
    client, client_factory = ends(SECRET)
    _, server_factory = ends(b"\0\0\0\1no frame")
    Talk(EncryptedDial(client_factory, Identity(certs / "ann.crt")), server_factory)
    assert (
        client.lost == "it does not speak TLS: another program listens there, or its cluster.yml says security: clear"
    )


def test_an_open_port_takes_everybody_and_knows_whom(certs: Path) -> None:
    for make, who in (
        (lambda factory: factory, "None"),
        (lambda factory: EncryptedDial(factory, Identity(certs / "ann.crt")), "user ann"),
    ):
        _, client_factory = ends(b"GET /metrics")
        server, server_factory = ends(b"")
        connection = Talk(
            make(client_factory), OpenPort(server_factory, Identity(certs / "node-1.crt"), Handshakes(Clock()))
        )
        assert server.heard == b"GET /metrics"
        assert str(connection.ends[1].who) == who


def test_one_turn_is_never_full_of_handshakes(certs: Path) -> None:
    turn: list[Callable[..., object]] = []
    clock = SimpleNamespace(callLater=lambda _, call: turn.append(call), seconds=float)
    handshakes, papers = Handshakes(cast(Any, clock)), Identity(certs / "node-1.crt")
    talks, servers = [], []
    for _ in range(4 * HANDSHAKES_AT_ONCE):
        _, client_factory = ends(SECRET)
        server, server_factory = ends()
        servers.append(server)
        dial = EncryptedDial(client_factory, Identity(certs / "ann.crt"))
        talks.append(Talk(dial, EncryptedPort(server_factory, papers, handshakes)))
    done = 0
    while done < len(servers):
        before, done = done, sum(server.heard == SECRET for server in servers)
        assert done - before <= HANDSHAKES_AT_ONCE
        turn.pop()()
        for one in talks:
            one.go_on()


def test_last_words_arrive_and_what_still_comes_costs_nothing(certs: Path) -> None:
    client, server, connection = talk(certs / "ann.crt", certs / "node-1.crt")
    dialled, accepted = connection.ends
    accepted.write(b"last words")
    accepted.loseWriteConnection()
    accepted.write(b"too late")
    dialled.dataReceived(connection.wires[1].waiting)
    assert client.heard == b"last words"
    dialled.write(b", still coming")
    accepted.dataReceived(connection.wires[0].waiting)
    assert (server.heard, accepted._incoming.pending) == (SECRET, 0)


def test_nothing_is_kept_of_what_comes_behind_a_goodbye(certs: Path) -> None:
    _, _, connection = talk(certs / "ann.crt", certs / "node-1.crt")
    dialled, accepted = connection.ends
    dialled.loseWriteConnection()
    accepted.dataReceived(connection.wires[0].waiting + bytes(1 << 20))
    assert accepted._incoming.pending < 4 * RECORD_BYTES
    assert connection.wires[1].is_closing


def test_any_number_of_small_records_may_come_in_any_pieces(certs: Path) -> None:
    _, server, connection = talk(certs / "ann.crt", certs / "node-1.crt")
    for _ in range(3000):
        connection.ends[0].write(b".")
    said = connection.wires[0].waiting
    for at in range(0, len(said), 7):
        connection.ends[1].dataReceived(said[at : at + 7])
        let_time_pass(connection)
    assert (server.heard, server.lost) == (SECRET + 3000 * b".", "")


def let_time_pass(connection: Talk) -> None:
    clock = connection.ends[1]._handshakes.clock
    while clock.getDelayedCalls():
        clock.advance(1)


@pytest.mark.parametrize(("name", "is_slowed"), [("ann", True), ("node-2", False)])
def test_no_client_fills_a_turn_with_small_records(certs: Path, name: str, is_slowed: bool) -> None:
    _, server, connection = talk(certs / f"{name}.crt", certs / "node-1.crt")
    (dialled, accepted), wire, said = connection.ends, connection.wires[1], bytes(range(256)) * 4
    server.heard = b""
    for byte in said:
        dialled.write(bytes((byte,)))
    connection.go_on()
    heard = server.heard
    assert (len(heard) <= SMALL_RECORDS_MAX) is wire.is_paused is is_slowed
    accepted.pauseProducing()
    let_time_pass(connection)
    assert (server.heard, wire.is_paused) == (heard, True), "a protocol that has paused gets nothing"
    accepted.resumeProducing()
    assert wire.is_paused is is_slowed
    let_time_pass(connection)
    assert (server.heard, wire.is_paused) == (said, False)


@pytest.mark.parametrize("is_let_in", [False, True])
def test_but_not_from_a_guest_until_he_is_let_in(certs: Path, is_let_in: bool) -> None:
    _, server, connection = talk(certs / "ca.crt", certs / "node-1.crt")
    connection.ends[1].is_let_in = is_let_in
    for _ in range(300):
        connection.ends[0].write(b".")
    connection.go_on()
    let_time_pass(connection)
    connection.go_on()
    assert server.lost == ("" if is_let_in else "it sends many records with little or nothing in them")


def test_records_that_come_one_by_one_are_counted_too(certs: Path) -> None:
    _, server, connection = talk(certs / "ann.crt", certs / "node-1.crt")
    (dialled, accepted), server.heard = connection.ends, b""
    accepted.is_let_in = True
    for _ in range(2 * SMALL_RECORDS_MAX):
        dialled.write(b".")
        connection.go_on()
    assert 0 < len(server.heard) <= SMALL_RECORDS_MAX
    let_time_pass(connection)
    accepted.write(b"an answer")
    accepted.dataReceived(b"\x17\3\3\0\x20" + bytes(32))
    assert (len(server.heard), connection.wires[1].is_closing) == (2 * SMALL_RECORDS_MAX, True)


def test_the_buffers_of_tls_stay_small(certs: Path) -> None:
    """They never shrink, and no budget knows of them."""
    _, server, connection = talk(certs / "ann.crt", certs / "node-1.crt")
    dialled, accepted = connection.ends
    outgoing, incoming = dialled._outgoing, accepted._incoming
    held: list[int] = []

    def note(buffer: Any, call: Callable[..., Any], *data: bytes) -> Any:
        held.append(buffer.pending + sum(map(len, data)))
        return call(*data)

    dialled._outgoing = SimpleNamespace(read=partial(note, outgoing, outgoing.read))
    accepted._incoming = SimpleNamespace(write=partial(note, incoming, incoming.write))
    dialled.write(bytes(1 << 20))
    connection.go_on()
    assert server.heard == SECRET + bytes(1 << 20)
    assert max(held) < 2 * RECORD_BYTES


# Identities in files.


def test_new_certificates_are_used_without_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(identity, "LOOK_S", 0)
    issue(tmp_path, "demo", {1: []})
    troubles: list[str] = []
    own = Identity(node_file(tmp_path, 1), troubles.append)
    before = own.papers
    assert own.papers is before
    issue(tmp_path, "demo", {1: []}, anew=True)
    assert own.papers is not before
    (tmp_path / "node-1.crt").write_text("half a certifi")
    kept = own.papers
    assert own.papers is kept
    issue(tmp_path, "demo", {1: []}, anew=True, days=20)
    assert [own.papers.who.uri, own.papers.who.uri] == [before.who.uri] * 2
    trouble, warning = troubles
    assert warning.startswith(f"{tmp_path}/node-1.crt ends on "), "said once"
    assert trouble.startswith(f"new certificates are not used: {tmp_path}/node-1.crt")


def test_a_new_key_is_used_once_its_mode_is_mended(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(identity, "LOOK_S", 0)
    issue(tmp_path, "demo", {})
    own = Identity(tmp_path / "operator.crt")
    before = own.papers
    issue(tmp_path, "demo", {}, anew=True)
    open_to_all(tmp_path)
    assert own.papers is before
    (tmp_path / "operator.key").chmod(0o600)
    assert own.papers is not before


def of_another_node(folder: Path) -> None:
    for suffix in "crt", "key":
        (folder / f"node-2.{suffix}").replace(folder / f"node-1.{suffix}")


def with_a_passphrase(folder: Path) -> None:
    file = folder / "node-1.key"
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(b"a")
    file.write_bytes(serialization.load_pem_private_key(file.read_bytes(), None).private_bytes(*form))


def long_ended(folder: Path) -> None:
    with patch.object(ca, "AHEAD", dt.timedelta(days=100)):
        issue(folder, "demo", {1: []}, anew=True, days=-31)


@pytest.mark.parametrize("spoil", [of_another_node, with_a_passphrase, long_ended])
def test_new_certificates_that_would_shut_a_node_out_are_not_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, spoil: Callable[[Path], None]
) -> None:
    monkeypatch.setattr(identity, "LOOK_S", 0)
    issue(tmp_path, "demo", {1: [], 2: []})
    troubles: list[str] = []
    own = Identity(node_file(tmp_path, 1), troubles.append)
    before = own.papers
    spoil(tmp_path)
    assert own.papers is before
    assert troubles[0].startswith(f"new certificates are not used: {tmp_path}/node-1.")


def open_to_all(folder: Path) -> None:
    (folder / "operator.key").chmod(0o644)


def without_authority(folder: Path) -> None:
    (folder / "ca.crt").unlink()


def with_another_key(folder: Path) -> None:
    (folder / "node-1.key").replace(folder / "operator.key")


def of_another_cluster(folder: Path) -> None:
    for part in "ca.crt", "ca.key":
        (folder / part).unlink()
    issue(folder, "demo", {})


@pytest.mark.parametrize(
    ("spoil", "complaint"),
    [
        (open_to_all, "operator.key is accessible to other users (mode 0644); run: chmod 600 "),
        (without_authority, "ca.crt does not exist; where the cluster was made, type: paxosctl certs make"),
        (with_another_key, "operator.key is not the key of "),
        (of_another_cluster, "operator.crt was not signed by "),
    ],
    ids=lambda value: value.__name__.replace("_", " ") if callable(value) else "",
)
def test_an_identity_that_cannot_be_used(tmp_path: Path, spoil: Callable[[Path], None], complaint: str) -> None:
    issue(tmp_path, "demo", {1: []})
    spoil(tmp_path)
    with pytest.raises(IdentityError) as caught:
        read(tmp_path / "operator.crt")
    assert complaint in str(caught.value)


def test_who_has_a_token_is_told_that_the_authority_is_none(tmp_path: Path) -> None:
    issue(tmp_path, "demo", {1: []})
    (tmp_path / "node-1.crt").replace(tmp_path / "ca.crt")
    with pytest.raises(IdentityError, match="is not a CA certificate"):
        identity.with_token(tmp_path, "ann:secret")


def test_a_missing_end_of_line_hides_no_node_that_was_logged_out(tmp_path: Path) -> None:
    issue(tmp_path, "demo", {})
    (tmp_path / "ca.revoked").write_text("node-4node-5\n")
    assert read(tmp_path / "ca.crt").revoked == {"4", "5"}


@pytest.mark.parametrize("damaged", [bytes(7), "node-4\n".encode("utf-16"), b"node-", b"4\n"])
def test_a_damaged_list_of_such_nodes_is_not_taken_for_an_empty_one(tmp_path: Path, damaged: bytes) -> None:
    issue(tmp_path, "demo", {})
    (tmp_path / "ca.revoked").write_bytes(damaged)
    with pytest.raises(IdentityError, match=r"ca\.revoked is damaged"):
        read(tmp_path / "ca.crt")


def test_whose_certificate_a_program_takes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PAXOS_IDENTITY", raising=False)
    issue(tmp_path, "demo", {1: []}, ["ann", "ben"])
    with pytest.raises(IdentityError, match=r"holds ann.crt, ben.crt; say which one is yours: PAXOS_IDENTITY="):
        my_identity(tmp_path)
    assert str(my_identity(tmp_path, str(tmp_path / "ben.crt")).papers.who) == "user ben"
    (tmp_path / "ben.key").unlink()
    assert str(my_identity(tmp_path).papers.who) == "user ann"
    (tmp_path / "ann.key").unlink()
    assert str(my_identity(tmp_path).papers.who) == "node 1", "as on the machine of a node"
    (tmp_path / "node-1.key").unlink()
    with pytest.raises(IdentityError, match="holds no certificate whose key you may read"):
        my_identity(tmp_path)


def test_only_what_is_missing_or_old_is_made(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert issue(tmp_path, "demo", {1: []}) == ["ca", "node-1", "operator"]
    assert issue(tmp_path, "demo", {1: [], 2: []}, ["ann"]) == ["node-2", "ann"]
    monkeypatch.setattr(ca, "DAYS_LEFT", 400)
    assert issue(tmp_path, "demo", {1: []}) == ["node-1", "ann", "operator"]
    (tmp_path / "ca.key").unlink()
    with pytest.raises(IdentityError, match="make certificates where the cluster was made"):
        issue(tmp_path, "demo", {1: []})


def test_no_encrypted_connection_holds_itself(certs: Path) -> None:
    """Garbage collection is rare in a node."""
    client, _, connection = talk(certs / "ann.crt", certs / "node-1.crt")
    connection.ends[0].connectionLost(Failure(ConnectionDone()))
    assert client.lost == "closed"
    assert isinstance(connection.ends[0], Encrypted)
    assert not hasattr(connection.ends[0], "inner")
