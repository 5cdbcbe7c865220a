"""Hostile bytes at every door of a node: `make fuzz` changes valid inputs at random.

A door takes any bytes. It may refuse them in its own way; any other exception, replicas that differ, or memory that
grows is a fault. The input that led to it is kept in `corpus`, and `make test` tries it again.

    python -m tests.server.fuzz 100000000      so many inputs, over all doors
    python -m tests.server.fuzz pages 17       one slice again, by its door and seed
"""

import io
import json
import random
import resource
import ssl
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any, Final, cast

import msgspec
from twisted.internet.address import IPv4Address
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.logger import globalLogPublisher
from twisted.python.failure import Failure

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.principal import Who
from paxos_twisted.common.types import Slot
from paxos_twisted.config.certificates import make_certificates
from paxos_twisted.config.config import ConfigError, parse
from paxos_twisted.config.render import make_config
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.consensus.state_transfer import TransferMessage
from paxos_twisted.protocol.client import Follow, Read, bundle_of, reads_of
from paxos_twisted.protocol.command import NOOP, Command, Series, UserChange, array_of
from paxos_twisted.protocol.frames import FrameError, FrameReader, frame
from paxos_twisted.protocol.handshake import PeerHello
from paxos_twisted.protocol.json_lines import line_of
from paxos_twisted.security.ca import issue
from paxos_twisted.security.identity import GUEST, Identity, node_file
from paxos_twisted.server.handshake import GreetingError, read_hello
from paxos_twisted.server.service import make_node
from paxos_twisted.server.web.authorization import RIGHTS
from paxos_twisted.statemachine.replicated_state import Assembly, ReplicatedState, SnapshotError, digest_of, pieces_of
from paxos_twisted.statemachine.users import Users, session_id, user_of
from paxos_twisted.statemachine.users import digest_of as key_of
from paxos_twisted.storage.backup import Backup, BackupError, Head, stream
from paxos_twisted.storage.directory import begin, create
from paxos_twisted.transport.tls import EncryptedPort, Handshakes
from paxos_twisted_lab.local.ports import free_ports
from tests.apps.recorded import NOW_MS, body
from tests.consensus.test_message_encoding import GOLDEN as PEER_BYTES
from tests.server.helpers import ME, FakeTransport, Shell, client_hello, close, encode, local_node, peer_hello

CORPUS: Final = Path(__file__).parent / "corpus"
SLICE_S: Final = 1.0
GROWTH_MIB: Final = 300
"""What a long run may need beyond its first round."""
PIECES: Final = (
    b"\xc0",
    b"\xdd\xff\xff\xff\xff",
    b"\xcf" + b"\xff" * 8,
    b"\x91" * 600,
    b"\0",
    b"\r\n",
    b"{[&a *a",
    b"9" * 30,
    b"e999",
    b"\\ud800",
    b"[" * 2000,
    b"",
)
ANN: Final = Who("demo", "user", "ann", 1)
TOKEN: Final = "ann:0123456789"

Take = Callable[[bytes], object]
Door = tuple[Sequence[bytes], Take, Callable[[], object]]
"""Valid inputs; what takes any; what is to be true at the end."""


def nothing() -> None:
    """Nothing is left to check."""


def let_in(users: Users, *rights: str) -> None:
    """Ann, by her certificate or her token."""
    users.apply(UserChange("", 0, "set", "ann", rights))
    users.apply(UserChange("", 0, "token", "ann", key=key_of(TOKEN), ends_ms=1 << 50))


def frames() -> Door:
    """The stream of a connection, in any pieces."""
    readers = [FrameReader(1000)]

    def take(data: bytes) -> None:
        try:
            assert all(0 < len(payload) <= 1000 for payload in readers[0].feed(data))
        except FrameError:
            readers[0] = FrameReader(1000)
        assert readers[0].held_bytes <= 1004

    return [frame(bytes(size)) for size in (1, 5, 300, 1000)] + [frame(b"a") + frame(b"b")], take, nothing


def greetings() -> Door:
    """The first frame of a connection."""
    local = local_node()

    def take(data: bytes) -> None:
        with suppress(GreetingError):
            hello = read_hello(data)
            encode(local.check_peer(hello) if isinstance(hello, PeerHello) else local.check_client(hello))

    return [encode(peer_hello()), encode(client_hello())], take, nothing


def messages(engine: str) -> Door:
    """What a peer says."""
    kind = ENGINES[engine].message_type | TransferMessage
    decode = msgspec.msgpack.Decoder(kind).decode

    def take(data: bytes) -> None:
        with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            message = decode(data)
            assert decode(encode(message)) == message

    return [encode(message) for message, _ in PEER_BYTES if isinstance(message, kind)], take, nothing


def tokens() -> Door:
    """What stands in a greeting in place of a certificate: only the very token lets anybody in."""
    shell = Shell()
    let_in(shell.clients.users, "all")
    ended, password = TOKEN + "ended", TOKEN + "password"
    shell.clients.users.apply(UserChange("", 0, "token", "ann", key=key_of(ended), ends_ms=1))
    shell.clients.users.apply(UserChange("", 0, "password", "ann", key=key_of(password)))

    def take(data: bytes) -> None:
        token = data.decode("utf-8", "replace")
        wire = shell.accept_client(GUEST, token=token)
        assert token == password or bool(shell.clients.streams) is (token == TOKEN)  # (too many guesses bar passwords)
        wire.lose()
        shell.clock.advance(1)

    return [token.encode() for token in (TOKEN, ended, password, "operator:")], take, nothing


def requests(name: str, *, has_lines: bool = False) -> Door:
    """What the operator and a user with few rights ask for, in frames or in lines of JSON. One replica applies each
    request by itself and takes snapshots, another applies all at once: they may not differ."""
    application = APPLICATIONS[name].state_machine()
    shell = Shell(application=application)
    one, other = (ReplicatedState(APPLICATIONS[name].state_machine(), 10**6, state_mib=1) for _ in range(2))
    for users in shell.clients.users, one.users, other.users:
        let_in(users, "account 1", "write *", "speak-as *")
    log: list[Any] = []
    wires: dict[Who | None, FakeTransport] = {}

    def apply(command: Any) -> None:
        if application.stamps:
            command = msgspec.structs.replace(command, op=application.stamp(command.op, NOW_MS + len(log)))
        count = len(command.ops) if isinstance(command, Series) else 1
        run = one.decoder.decode(array_of(encode(command) + NOOP * (count - 1), count))
        log.extend(run)
        shell.clients.answer(run, one.apply(Slot(one.applied + 1), run))
        if len(log) % 16 == 0:
            one.photograph()

    def take(data: bytes) -> None:
        who = ANN if (b"92233808" if has_lines else b"\xcf\x80\0\x08") in data else None  # how her sessions begin
        if who not in wires:
            wires[who] = shell.accept()
            wires[who].who = who
            wires[who].protocol.dataReceived((line_of if has_lines else frame)(encode(client_hello())))
            assert len(shell.clients.streams) == len(wires), "it was not let in"
        wire = wires[who]
        wire.protocol.dataReceived(data if has_lines else len(data).to_bytes(4, "big") + data)
        shell.end_turn()
        for asked in shell.requests.reads:
            asked.answer([one.read(read.op, read.client, lambda: NOW_MS) for read in asked.reads])
        for kept in wire.written, shell.requests.reads, shell.requests.taken:
            kept.clear()
        if not wire.protocol.is_open:
            wires.pop(who).lose()

    def compare() -> None:
        users = {user_of(command.client) for command in log if command is not None}
        assert users == {0, 1} or shell.turn.turns < 1000, "both are heard, and nobody else"
        other.apply(Slot(0), log)
        assert digest_of(one.applied, [*pieces_of(one)]) == digest_of(one.applied, [*pieces_of(other)]), "they differ"

    shell.requests.on_each = apply
    runs = msgspec.msgpack.decode(body(name), type=list[bytes])
    recorded = [command for run in runs for command in one.decoder.decode(run) if command is not None]
    valid = [encode(Follow("a", 0))]
    for user in 0, 1:
        commands = [msgspec.structs.replace(each, client=session_id(user, each.client)) for each in recorded[user::2]]
        raws = [encode(command) for command in commands]
        singles = [command for command in commands if type(command) is Command]
        reads = [encode(Read(each.client, each.seq, each.op)) for each in singles if application.is_read(each.op)]
        valid += raws + [bundle_of(raws[at : at + 9]) for at in range(0, 90, 9)]
        valid += [reads_of(0, reads[at : at + 3]) for at in range(0, len(reads), 3)]
    return [*map(line_of, valid)] if has_lines else valid, take, compare


def pages() -> Door:
    """What comes to the HTTP port of a real node, from a user who may do everything. Only its members never change:
    it would dial them."""
    folder, reactor = tempfile.TemporaryDirectory(), EPollReactor()
    port, http = free_ports(2)
    config = parse(make_config(0, ports=[(port, http)]), f"{folder.name}/cluster.yml")
    make_certificates(config)
    data = config.nodes[0].data_dir
    begin({ME: (data, create(data, config.shared.cluster, ME))}, config.shared.cluster)
    node: Any = make_node(config, 1, reactor, tune=False, environ={}, on_failure=print)
    node.startService()
    while node.ready() is not None:
        assert not node.failure
        reactor.iterate(0.005)
    node.parts.driver.seal = lambda seats, *_: (encode(seats), config.with_seats(1, seats).nodes[0])
    let_in(node.parts.clients.users, "all")

    def take(data: bytes) -> None:
        visit = node.http._site.factory.buildProtocol(IPv4Address("TCP", "127.0.0.1", 1))
        wire: Any = StringTransport()
        wire.abortConnection, wire.who = wire.loseConnection, GUEST if b"Bearer" in data else ANN
        visit.makeConnection(wire)
        visit.dataReceived(data.replace(b"Length: ?", b"Length: %d" % len(data.partition(b"\r\n\r\n")[2])))
        reactor.iterate(0)
        if wire.producer is not None:
            wire.producer.stopProducing()
        visit.connectionLost(Failure(ConnectionDone()))
        assert not wire.value().startswith(b"HTTP/1.1 500"), wire.value()
        assert not node.failure

    def stop() -> None:
        stopped = node.stopService()
        while not stopped.called:
            reactor.iterate(0.005)
        close(reactor)
        folder.cleanup()
        assert not node.failure

    orders: list[tuple[str, dict[str, Any]]] = [
        *((order, {}) for order in RIGHTS if order != "handover"),  # it would take no commands for a while
        ("watch", {"watch": "a", "told": 1}),
        ("members", {"epoch": 0, "format": NEWEST, "members": [{"node": 1, "address": "127.0.0.1:1"}]}),
        ("users", {"kind": "set", "name": "ben", "rights": ["account 1"]}),
        ("users", {"kind": "token", "name": "ben", "key": key_of(""), "ends_ms": 5}),
        *(("users", {"kind": kind, "name": "ben", "bytes_max": 5}) for kind in ("limit", "log-out", "remove")),
        ("fault", {"seed": 1, "rules": ["*->* kinds=Learn loss=0.2 delay=20ms", "1<->* partition"]}),
        ("backup", {"stale": True, "whole": True}),
        ("archive", {"log": node.parts.driver.tail.log, "slot": 0}),
    ]
    head = " HTTP/1.1\r\nContent-Type: application/json\r\nContent-Length: ?\r\n\r\n"
    valid = [f"POST /admin/{order}{head}{json.dumps(about)}" for order, about in orders]
    for page in "", "metrics", "status", "events", "clock", "readyz", "live", "reels?after=1", "admin/x":
        valid.append(f"GET /{page} HTTP/1.1\r\nOrigin: http://a:1\r\nAuthorization: Bearer {TOKEN}\r\n\r\n")
    return [text.encode() for text in valid], take, stop


def handshakes() -> Door:
    """What comes before anybody has proved a name."""
    with tempfile.TemporaryDirectory() as folder:
        issue(Path(folder), "demo", {1: ["127.0.0.1"]})
        identity = Identity(node_file(Path(folder), 1))
    port = EncryptedPort(Shell().listener, identity, Handshakes(cast(Any, Clock())))
    hello = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        identity.papers.dials.wrap_bio(ssl.MemoryBIO(), hello).do_handshake()

    def take(data: bytes) -> None:
        port.handshakes = Handshakes(cast(Any, Clock()))
        wire = FakeTransport()
        wire.connect(port.buildProtocol(None))
        wire.protocol.dataReceived(data)
        wire.lose()

    return [hello.read()], take, nothing


def records() -> Door:
    """What a guest says behind the handshake. Each line is a record: one with "?" says goodbye, one with "!" is not
    encrypted, and comes many times."""
    with tempfile.TemporaryDirectory() as folder:
        issue(Path(folder), "demo", {1: []})
        identity, guest = Identity(node_file(Path(folder), 1)), Identity(Path(folder) / "ca.crt").papers
    shell = Shell()
    let_in(shell.clients.users, "all")
    port = EncryptedPort(shell.listener, identity, Handshakes(cast(Any, Clock())))

    def take(data: bytes) -> None:
        port.handshakes = Handshakes(cast(Any, Clock()))
        wire, heard, said = FakeTransport(), ssl.MemoryBIO(), ssl.MemoryBIO()
        node: Any = port.buildProtocol(None)
        wire.connect(node)
        tls = guest.dials.wrap_bio(heard, said)
        for _ in range(2):
            with suppress(ssl.SSLWantReadError):
                tls.do_handshake()
            node.dataReceived(said.read())
            heard.write(b"".join(wire.written))
        assert node.who is GUEST
        for line in data.split(b"\n")[:20]:
            with suppress(ssl.SSLError):
                if line == b"?":
                    tls.unwrap()
                elif line.startswith(b"!"):
                    said.write(line * (65_536 // len(line)))
                else:
                    tls.write(line)
            node.dataReceived(said.read())
            shell.end_turn()
        assert node._incoming.pending < 65_536, "it keeps what it will never read"
        assert node.is_let_in or not shell.clients.streams, "or his records would count for ever"
        wire.lose()
        shell.clock.advance(1)

    hello = frame(encode(client_hello(token=TOKEN)))
    return [hello + b"\n?\n!\x17\3\3\0\1a\n!a", hello[:9] + b"\n" + hello[9:] + b"\n!\x17\3\3", b"?\n!a"], take, nothing


def configurations() -> Door:
    """`cluster.yml`."""

    def take(data: bytes) -> None:
        with suppress(ConfigError):
            parse(data.decode("utf-8", "replace"))

    return [make_config(3, more="alpha: 8\ndetector: {delay: 1s}\n").encode()], take, nothing


def snapshots() -> Door:
    """A peer's snapshot, and a backup."""
    state = ReplicatedState(APPLICATIONS["kv"].state_machine(), 10**6)
    for run in msgspec.msgpack.decode(body("kv"), type=list[bytes])[:3]:
        state.apply(Slot(state.applied + 1), state.decoder.decode(run))
    backup = b"".join(stream(Head(NEWEST, "", "demo", "multipaxos", "kv", state.applied, 0), state.photograph()))

    def take(data: bytes) -> None:
        with suppress(BackupError):
            list(Backup(io.BytesIO(data)))
        with suppress(SnapshotError):
            assembly = Assembly(state, state.applied)
            assembly.add(data)
            assembly.check("")

    return [backup, *pieces_of(state)], take, nothing


DOORS: Final[dict[str, Callable[[], Door]]] = {
    "frames": frames,
    "greetings": greetings,
    **{f"messages {engine}": partial(messages, engine) for engine in ENGINES},
    **{f"requests {name}": partial(requests, name) for name in APPLICATIONS},
    **{f"lines {name}": partial(requests, name, has_lines=True) for name in APPLICATIONS},
    "tokens": tokens,
    "pages": pages,
    "handshakes": handshakes,
    "records": records,
    "configurations": configurations,
    "snapshots": snapshots,
}


def changed(rand: Callable[[], float], data: bytes, other: bytes) -> bytes:
    """A valid input with one to three changes; now and then without any."""
    for _ in range(int(rand() * 4)):
        at, kind = int(rand() * (len(data) + 1)), int(rand() * 6)
        if kind == 0:
            data = data[:at] + PIECES[int(rand() * len(PIECES))] + data[at + int(rand() * 3) :]
        elif kind == 1:
            data = data[:at] + other[int(rand() * len(other)) :]
        elif kind == 2:
            data = data[:at] + data[max(at - 9, 0) :]
        elif data:
            data = data[:at] + bytes((int(rand() * 256),)) + data[at + 1 :]
    return data


def run(name: str, seed: int, seconds: float = SLICE_S, inputs: int = 1 << 62) -> int:
    """Feed a door for a while. Returns how many inputs it has taken."""
    valid, take, check = DOORS[name]()
    rand = random.Random(seed).random
    count, end, data = 0, time.process_time() + seconds, b""
    failures: list[Failure] = []  # Twisted catches some, and only logs them

    def observe(event: Any) -> None:
        if "log_failure" in event:
            failures.append(event["log_failure"])

    globalLogPublisher.addObserver(cast(Any, observe))
    try:
        while count < inputs and (count % 64 or time.process_time() < end):
            data = changed(rand, valid[int(rand() * len(valid))], valid[int(rand() * len(valid))])
            count += 1
            take(data)
            assert not failures, failures[0].getTraceback()
        check()
    except Exception:
        CORPUS.mkdir(exist_ok=True)
        file = CORPUS / f"{name}-{sha256(data).hexdigest()[:8]}"
        file.write_bytes(data)
        print(f"{name}, seed {seed}, input {count}: kept as {file}", file=sys.stderr)
        raise
    finally:
        globalLogPublisher.removeObserver(cast(Any, observe))
    return count


def main(wanted: str, seed: str = "") -> None:
    """See above."""
    if seed:
        run(wanted, int(seed))
        return
    counts, began, first_kib, seeds = Counter[str](), time.monotonic(), 0, random.SystemRandom()
    while counts.total() < int(wanted):
        for name in DOORS:
            counts[name] += run(name, seeds.randrange(10**9))
        used_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        first_kib = first_kib or used_kib
        assert used_kib < first_kib + GROWTH_MIB * 1024, f"memory has grown from {first_kib} to {used_kib} KiB"
        print(
            f"{counts.total():,} inputs in {time.monotonic() - began:.0f} s, {used_kib // 1024} MiB:",
            dict(counts),
            flush=True,
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
