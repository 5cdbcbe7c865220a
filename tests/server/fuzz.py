"""Mutation fuzzer for a node's untrusted inputs, run by `make fuzz`.

A target may reject input with its documented errors. Any other exception, replica divergence or memory growth is a
failure. The failing input is saved in `corpus`, which `make test` replays.

    python -m tests.server.fuzz 100000000     run this many inputs across all targets
    python -m tests.server.fuzz http 17       rerun one target with a given seed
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
from twisted.internet.testing import StringTransport
from twisted.logger import globalLogPublisher
from twisted.python.failure import Failure

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.principal import Principal
from paxos_twisted.common.types import Slot
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.config.config import ConfigError, parse
from paxos_twisted.config.render import make_config
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.protocol.client import ReadRequest, Subscribe, encode_read_batch, encode_request_batch
from paxos_twisted.protocol.command import Command, KeyedCommand, UserChange, wrap_in_array
from paxos_twisted.protocol.frames import FrameError, FrameReader, encode_frame
from paxos_twisted.protocol.handshake import PeerHello
from paxos_twisted.protocol.json_lines import to_json_line
from paxos_twisted.replica.catch_up.state_transfer import TransferMessage
from paxos_twisted.security.ca import issue_certificates
from paxos_twisted.security.identity import Identity, get_node_cert_path
from paxos_twisted.security.tls_contexts import ANONYMOUS
from paxos_twisted.server.net.handshake import HandshakeError, decode_hello
from paxos_twisted.server.service import make_node
from paxos_twisted.server.web.authorization import ACTION_PERMISSIONS
from paxos_twisted.statemachine.optional import Timestamped
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import SnapshotError, SnapshotLoader, compute_snapshot_digest
from paxos_twisted.statemachine.users import UserTable, extract_user_id, make_session_id
from paxos_twisted.statemachine.users import hash_token as key_of
from paxos_twisted.storage.backup import BackupError, BackupHeader, BackupReader, stream_backup
from paxos_twisted.storage.directory import bootstrap, create
from paxos_twisted.transport.tls import TlsServerFactory
from paxos_twisted_lab.local.ports import allocate_ports
from tests.apps.helpers import stamp
from tests.apps.recorded import NOW_MS, read_log
from tests.consensus.test_message_encoding import GOLDEN as PEER_BYTES
from tests.server.helpers import (
    NODE_1,
    FakeTransport,
    ServerHarness,
    client_hello,
    close_reactor,
    encode,
    local_node,
    peer_hello,
)

CORPUS: Final = Path(__file__).parent / "corpus"
SLICE_S: Final = 1.0
MEMORY_GROWTH_MIB_MAX: Final = 300
"""Allowed growth of peak memory after the first round."""
MUTATION_TOKENS: Final = (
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
ANN: Final = Principal("demo", "user", "ann", 1)
TOKEN: Final = "ann:0123456789"

FeedFunction = Callable[[bytes], object]
FuzzTarget = tuple[Sequence[bytes], FeedFunction, Callable[[], object]]
"""The seed inputs, a function that consumes one input, and a final invariant check."""


def no_check() -> None:
    """Do nothing, for targets without a final invariant."""


def add_test_user(users: UserTable, *permissions: str) -> None:
    """Create the user "ann", who can authenticate by certificate or with `TOKEN`."""
    users.apply(UserChange("", 0, "set", "ann", permissions))
    users.apply(UserChange("", 0, "token", "ann", token_hash=key_of(TOKEN), expires_ms=1 << 50))


def frame_target() -> FuzzTarget:
    """Fuzz the frame reader."""
    readers = [FrameReader(1000)]

    def feed(data: bytes) -> None:
        try:
            assert all(0 < len(payload) <= 1000 for payload in readers[0].feed(data))
        except FrameError:
            readers[0] = FrameReader(1000)
        assert readers[0].buffered_bytes <= 1004

    return (
        [encode_frame(bytes(size)) for size in (1, 5, 300, 1000)] + [encode_frame(b"a") + encode_frame(b"b")],
        feed,
        no_check,
    )


def handshake_target() -> FuzzTarget:
    """Fuzz handshake decoding and validation."""
    local = local_node()

    def feed(data: bytes) -> None:
        with suppress(HandshakeError):
            hello = decode_hello(data)
            encode(local.check_peer(hello) if isinstance(hello, PeerHello) else local.check_client(hello))

    return [encode(peer_hello()), encode(client_hello())], feed, no_check


def peer_message_target(engine: str) -> FuzzTarget:
    """Fuzz the decoding of an engine's peer messages."""
    kind = ENGINES[engine].message_type | TransferMessage
    decode = msgspec.msgpack.Decoder(kind).decode

    def feed(data: bytes) -> None:
        with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            message = decode(data)
            assert decode(encode(message)) == message

    return [encode(message) for message, _ in PEER_BYTES if isinstance(message, kind)], feed, no_check


def token_target() -> FuzzTarget:
    """Fuzz token authentication, which must accept only exact, unexpired credentials."""
    server = ServerHarness()
    add_test_user(server.clients.users, "all")
    expired, password = TOKEN + "ended", TOKEN + "password"
    server.clients.users.apply(UserChange("", 0, "token", "ann", token_hash=key_of(expired), expires_ms=1))
    server.clients.users.apply(UserChange("", 0, "password", "ann", token_hash=key_of(password)))

    def feed(data: bytes) -> None:
        token = data.decode("utf-8", "replace")
        transport = server.accept_client(ANONYMOUS, token=token)
        # Failed attempts can lock out the password.
        assert token == password or bool(server.clients.streams) is (token == TOKEN)
        transport.disconnect()
        server.clock.advance(1)

    return [token.encode() for token in (TOKEN, expired, password, "operator:")], feed, no_check


def request_target(name: str, *, json_lines: bool = False) -> FuzzTarget:
    """Fuzz requests from the operator and from a restricted user.

    One replica applies requests individually and takes snapshots, and another applies them in one batch. They must
    converge.
    """
    application = APPLICATIONS[name].state_machine()
    server = ServerHarness(application=application)
    incremental, batched = (
        ReplicatedState(APPLICATIONS[name].state_machine(), 10**6, state_quota_mib=1) for _ in range(2)
    )
    for users in server.clients.users, incremental.users, batched.users:
        add_test_user(users, "account 1", "write *", "speak-as *")
    log: list[Any] = []
    transports: dict[Principal | None, FakeTransport] = {}

    def apply(command: Any) -> None:
        if isinstance(application, Timestamped):
            command = stamp(command, NOW_MS + len(log))
        run = incremental.decoder.decode(wrap_in_array(encode(command), 1))
        log.extend(run)
        server.clients.pending.send_results(run, incremental.apply(Slot(incremental.applied + 1), run))
        if len(log) % 16 == 0:
            incremental.begin_snapshot()

    def feed(data: bytes) -> None:
        # The prefix of ann's session IDs.
        principal = ANN if (b"92233808" if json_lines else b"\xcf\x80\0\x08") in data else None
        if principal not in transports:
            transports[principal] = server.accept()
            transports[principal].principal = principal
            transports[principal].protocol.dataReceived(
                (to_json_line if json_lines else encode_frame)(encode(client_hello()))
            )
            assert len(server.clients.streams) == len(transports), "the handshake was rejected"
        transport = transports[principal]
        transport.protocol.dataReceived(data if json_lines else len(data).to_bytes(4, "big") + data)
        server.end_turn()
        for batch in server.requests.read_batches:
            batch.send_results([incremental.read(read.op, read.client, lambda: NOW_MS) for read in batch.reads])
        for buffer in transport.written, server.requests.read_batches, server.requests.submitted:
            buffer.clear()
        if not transport.protocol.is_open:
            transports.pop(principal).disconnect()

    def check_convergence() -> None:
        users = {extract_user_id(command.client) for command in log if command is not None}
        assert users == {0, 1} or server.turn.turn_count < 1000, "expected commands from exactly these two users"
        batched.apply(Slot(0), log)
        assert compute_snapshot_digest(
            incremental.applied, [*iter_snapshot_chunks(incremental)]
        ) == compute_snapshot_digest(incremental.applied, [*iter_snapshot_chunks(batched)]), "diverged"

    server.requests.on_command = apply
    runs = msgspec.msgpack.decode(read_log(name), type=list[bytes])
    recorded = [command for run in runs for command in incremental.decoder.decode(run) if command is not None]
    seed_inputs = [encode(Subscribe("a", 0))]
    for user in 0, 1:
        commands = [
            Command(make_session_id(user, item.client), item.session_start, item.seq, item.ack, item.op)
            for item in recorded[user::2]
        ]
        encoded = [encode(command) for command in commands]
        singles = [command for command in commands if type(command) is Command]
        reads = [
            encode(ReadRequest(item.client, item.seq, item.op)) for item in singles if application.is_read(item.op)
        ]
        seed_inputs += encoded + [encode_request_batch(encoded[offset : offset + 9]) for offset in range(0, 90, 9)]
        seed_inputs += [
            encode(KeyedCommand(*msgspec.structs.astuple(item), str(item.seq % 5))) for item in singles[::8]
        ]
        seed_inputs += [encode_read_batch(0, reads[offset : offset + 3]) for offset in range(0, len(reads), 3)]
    return [*map(to_json_line, seed_inputs)] if json_lines else seed_inputs, feed, check_convergence


def http_target() -> FuzzTarget:
    """Fuzz a real node's HTTP port with all permissions. Reconfiguration is stubbed out to prevent dialing."""
    directory, reactor = tempfile.TemporaryDirectory(), EPollReactor()
    port, http = allocate_ports(2)
    config = parse(make_config(0, ports=[(port, http)]), f"{directory.name}/cluster.yml")
    ensure_certificates(config)
    data_dir = config.nodes[0].data_dir
    bootstrap({NODE_1: (data_dir, create(data_dir, config.shared.cluster, NODE_1))}, config.shared.cluster)
    node: Any = make_node(config, 1, reactor, on_failure=print)
    node.startService()
    while node.status.not_ready_reason() is not None:
        assert not node.lifecycle.failure
        reactor.iterate(0.005)
    node.replica.components.driver.propose_reconfiguration = lambda members, *_: (
        encode(members),
        config.with_members(1, members).nodes[0],
    )
    add_test_user(node.replica.components.clients.users, "all")

    def feed(data: bytes) -> None:
        protocol = node.getServiceNamed("web")._site.wrappedFactory.wrappedFactory.buildProtocol(
            IPv4Address("TCP", "127.0.0.1", 1)
        )
        transport: Any = StringTransport()
        transport.set_authenticated = lambda: None
        transport.abortConnection, transport.principal = (
            transport.loseConnection,
            ANONYMOUS if b"Bearer" in data else ANN,
        )
        protocol.makeConnection(transport)
        protocol.dataReceived(data.replace(b"Length: ?", b"Length: %d" % len(data.partition(b"\r\n\r\n")[2])))
        reactor.iterate(0)
        if transport.producer is not None:
            transport.producer.stopProducing()
        protocol.connectionLost(Failure(ConnectionDone()))
        assert not transport.value().startswith(b"HTTP/1.1 500"), transport.value()
        assert not node.lifecycle.failure

    def stop() -> None:
        stopped = node.stopService()
        while not stopped.called:
            reactor.iterate(0.005)
        close_reactor(reactor)
        directory.cleanup()
        assert not node.lifecycle.failure

    admin_requests: list[tuple[str, dict[str, Any]]] = [
        *(
            (action, {}) for action in ACTION_PERMISSIONS if action != "handover"
        ),  # A resignation would block later proposals.
        ("watch", {"stream_id": "a", "total_lines": 1}),
        ("members", {"epoch": 0, "format": LATEST_FORMAT, "members": [{"node": 1, "address": "127.0.0.1:1"}]}),
        ("users", {"kind": "set", "name": "ben", "permissions": ["account 1"]}),
        ("users", {"kind": "token", "name": "ben", "token_hash": key_of(""), "expires_ms": 5}),
        ("settings", {"state_quota_mib": 600, "session_ttl_slots": 20_000_000}),
        *(("users", {"kind": kind, "name": "ben", "quota_bytes": 5}) for kind in ("quota", "revoke", "delete")),
        ("fault", {"seed": 1, "rules": ["*->* kinds=Learn loss=0.2 delay=20ms", "1<->* partition"]}),
        ("backup", {"stale": True, "include_engine_state": True}),
        ("archive", {"log": node.replica.components.driver.tail.log_id, "slot": 0}),
    ]
    head = " HTTP/1.1\r\nContent-Type: application/json\r\nContent-Length: ?\r\n\r\n"
    seed_inputs = [f"POST /admin/{action}{head}{json.dumps(params)}" for action, params in admin_requests]
    for path in "", "metrics", "status", "events", "clock", "readyz", "live", "segments?after=1", "admin/x":
        seed_inputs.append(f"GET /{path} HTTP/1.1\r\nOrigin: http://a:1\r\nAuthorization: Bearer {TOKEN}\r\n\r\n")
    return [text.encode() for text in seed_inputs], feed, stop


def tls_handshake_target() -> FuzzTarget:
    """Fuzz the TLS ClientHello."""
    with tempfile.TemporaryDirectory() as directory:
        issue_certificates(Path(directory), "demo", {1: ["127.0.0.1"]})
        identity = Identity(get_node_cert_path(Path(directory), 1))
    port = TlsServerFactory(ServerHarness().listener, identity)
    hello = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        identity.credentials.client_context.wrap_bio(ssl.MemoryBIO(), hello).do_handshake()

    def feed(data: bytes) -> None:
        transport = FakeTransport()
        transport.connect(port.buildProtocol(None))
        transport.protocol.dataReceived(data)
        transport.disconnect()

    return [hello.read()], feed, no_check


def tls_record_target() -> FuzzTarget:
    """Fuzz the TLS records from a client without a certificate.

    Each input line is a record. "?" sends close_notify, and a line that starts with "!" is sent repeatedly without
    encryption.
    """
    with tempfile.TemporaryDirectory() as directory:
        issue_certificates(Path(directory), "demo", {1: []})
        identity, guest = (
            Identity(get_node_cert_path(Path(directory), 1)),
            Identity(Path(directory) / "ca.crt").credentials,
        )
    server = ServerHarness()
    add_test_user(server.clients.users, "all")
    port = TlsServerFactory(server.listener, identity)

    def feed(data: bytes) -> None:
        transport, incoming, outgoing = FakeTransport(), ssl.MemoryBIO(), ssl.MemoryBIO()
        transport.set_authenticated = lambda: None  # type: ignore[attr-defined]
        node: Any = port.buildProtocol(None)
        transport.connect(node)
        tls = guest.client_context.wrap_bio(incoming, outgoing)
        for _ in range(2):
            with suppress(ssl.SSLWantReadError):
                tls.do_handshake()
            node.dataReceived(outgoing.read())
            incoming.write(b"".join(transport.written))
        assert node.principal is ANONYMOUS
        for line in data.split(b"\n")[:20]:
            with suppress(ssl.SSLError):
                if line == b"?":
                    tls.unwrap()
                elif line.startswith(b"!"):
                    outgoing.write(line * (65_536 // len(line)))
                else:
                    tls.write(line)
            node.dataReceived(outgoing.read())
            server.end_turn()
            if transport.is_closing or transport.is_aborted:  # A real transport stops reading.
                break
            assert line != b"?" or transport.is_half_closed or b"!" in data, "input after close_notify would accumulate"
        transport.disconnect()
        server.clock.advance(1)

    hello = encode_frame(encode(client_hello(token=TOKEN)))
    return (
        [hello + b"\n?\n!\x17\3\3\0\1a\n!a", hello[:9] + b"\n" + hello[9:] + b"\n!\x17\3\3", b"?\n!a"],
        feed,
        no_check,
    )


def config_target() -> FuzzTarget:
    """Fuzz the `cluster.yml` parser."""

    def feed(data: bytes) -> None:
        with suppress(ConfigError):
            parse(data.decode("utf-8", "replace"))

    return [make_config(3, extra_config="alpha: 8\nfailure_detector: {timeout: 1s}\n").encode()], feed, no_check


def snapshot_target() -> FuzzTarget:
    """Fuzz snapshot and backup loading."""
    state = ReplicatedState(APPLICATIONS["kv"].state_machine(), 10**6)
    for run in msgspec.msgpack.decode(read_log("kv"), type=list[bytes])[:3]:
        state.apply(Slot(state.applied + 1), state.decoder.decode(run))
    backup = b"".join(
        stream_backup(
            BackupHeader(LATEST_FORMAT, "", "demo", "multipaxos", "kv", state.applied, 0), state.begin_snapshot()
        )
    )

    def feed(data: bytes) -> None:
        with suppress(BackupError):
            list(BackupReader(io.BytesIO(data)))
        with suppress(SnapshotError):
            loader = SnapshotLoader(state, state.applied)
            loader.add(data)
            loader.verify("")

    return [backup, *iter_snapshot_chunks(state)], feed, no_check


TARGETS: Final[dict[str, Callable[[], FuzzTarget]]] = {
    "frames": frame_target,
    "handshakes": handshake_target,
    **{f"messages {engine}": partial(peer_message_target, engine) for engine in ENGINES},
    **{f"requests {name}": partial(request_target, name) for name in APPLICATIONS},
    **{f"lines {name}": partial(request_target, name, json_lines=True) for name in APPLICATIONS},
    "tokens": token_target,
    "http": http_target,
    "tls handshakes": tls_handshake_target,
    "records": tls_record_target,
    "configurations": config_target,
    "snapshots": snapshot_target,
}


def mutate(rand: Callable[[], float], data: bytes, other: bytes) -> bytes:
    """Apply up to three random mutations to `data`, using `other` for splicing."""
    for _ in range(int(rand() * 4)):
        offset, kind = int(rand() * (len(data) + 1)), int(rand() * 6)
        if kind == 0:
            data = (
                data[:offset] + MUTATION_TOKENS[int(rand() * len(MUTATION_TOKENS))] + data[offset + int(rand() * 3) :]
            )
        elif kind == 1:
            data = data[:offset] + other[int(rand() * len(other)) :]
        elif kind == 2:
            data = data[:offset] + data[max(offset - 9, 0) :]
        elif data:
            data = data[:offset] + bytes((int(rand() * 256),)) + data[offset + 1 :]
    return data


def run(
    name: str, make_target: Callable[[], FuzzTarget], seed: int, seconds: float = SLICE_S, inputs: int = 1 << 62
) -> int:
    """Fuzz a target up to a CPU time or input limit, and return the number of inputs."""
    seed_inputs, feed, check = make_target()
    rand = random.Random(seed).random
    count, deadline, data = 0, time.process_time() + seconds, b""
    failures: list[Failure] = []  # Exceptions that Twisted catches and logs.

    def observe(event: Any) -> None:
        if "log_failure" in event:
            failures.append(event["log_failure"])

    globalLogPublisher.addObserver(cast(Any, observe))
    try:
        while count < inputs and (count % 64 or time.process_time() < deadline):
            data = mutate(
                rand, seed_inputs[int(rand() * len(seed_inputs))], seed_inputs[int(rand() * len(seed_inputs))]
            )
            count += 1
            feed(data)
            assert not failures, failures[0].getTraceback()
        check()
    except Exception:
        CORPUS.mkdir(exist_ok=True)
        file = CORPUS / f"{name}-{sha256(data).hexdigest()[:8]}"
        file.write_bytes(data)
        print(f"{name}, seed {seed}, input {count}: saved as {file}", file=sys.stderr)
        raise
    finally:
        globalLogPublisher.removeObserver(cast(Any, observe))
    return count


def check_briefly(name: str, make_target: Callable[[], FuzzTarget], inputs: int) -> None:
    """Replay a target's regression corpus, and fuzz it with a fixed seed."""
    _, feed, check = make_target()
    for file in sorted(CORPUS.glob(f"{name}-*")):
        feed(file.read_bytes())
    check()
    run(name, make_target, 1, inputs=inputs)


def main(count_or_target: str, seed: str = "") -> None:
    """Fuzz all targets for a number of inputs, or rerun one target if a seed is given."""
    from tests.server.etcd.fuzz import ETCD_TARGETS  # noqa: PLC0415 - the other targets work without that extension

    targets = TARGETS | ETCD_TARGETS
    if seed:
        run(count_or_target, targets[count_or_target], int(seed))
        return
    counts, started_at, baseline_kib, seeds = Counter[str](), time.monotonic(), 0, random.SystemRandom()
    while counts.total() < int(count_or_target):
        for name, make_target in targets.items():
            counts[name] += run(name, make_target, seeds.randrange(10**9))
        used_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        baseline_kib = baseline_kib or used_kib
        assert used_kib < baseline_kib + MEMORY_GROWTH_MIB_MAX * 1024, (
            f"memory has grown from {baseline_kib} to {used_kib} KiB"
        )
        print(
            f"{counts.total():,} inputs in {time.monotonic() - started_at:.0f} s, {used_kib // 1024} MiB:",
            dict(counts),
            flush=True,
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
