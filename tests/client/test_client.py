"""Tests for the client library's results, exceptions and idempotency keys."""

import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.apps.bank.state_machine import BankResult
from paxos_twisted.protocol.client import OpReply, RequestRejected
from paxos_twisted_client import OutcomeUnknownError, RejectedError, UnavailableError, connect
from paxos_twisted_client.bank import BankClient
from paxos_twisted_client.client import RequestExecutor
from paxos_twisted_client.idempotency import IdempotencyFileHeader, IdempotencyStore
from paxos_twisted_client.runners import TwistedRunner
from tests.client.harness import ClientHarness

FILE_HEADER = IdempotencyFileHeader("demo", "bank")


BankFactory = Callable[..., BankClient[TwistedRunner]]


@pytest.fixture
def make_bank() -> Iterator[BankFactory]:
    """Provide a factory for bank clients, each with an optional idempotency file."""
    with ExitStack() as stack:

        def factory(harness: ClientHarness, path: Path | None = None) -> BankClient[TwistedRunner]:
            store = IdempotencyStore(path, FILE_HEADER)
            stack.callback(store.close)
            return BankClient(TwistedRunner(harness.clock), RequestExecutor(harness.pool, harness.clock, store))

        yield factory


def simulate_crash(key_file: Path) -> Path:
    """Replace the file with an unlocked copy, as if the process that held it had been killed."""
    locked_file = key_file.rename(key_file.with_suffix(".left"))
    return Path(shutil.copy(locked_file, key_file))


def capture_outcome(deferred: Any) -> list[Any]:
    """Return a list that receives the Deferred's result or exception."""
    outcome: list[Any] = []
    deferred.addCallbacks(outcome.append, lambda failure: outcome.append(failure.value))
    return outcome


def send_result(harness: ClientHarness, result: BankResult) -> None:
    (command,) = harness.nodes[0].read_commands()
    harness.nodes[0].send(OpReply(command.client, command.seq, result))


def send_rejection(harness: ClientHarness) -> None:
    (command,) = harness.nodes[0].read_commands()
    harness.nodes[0].send(RequestRejected(command.client, command.seq, "quota", "the state is full"))


def time_out(harness: ClientHarness) -> None:
    assert harness.nodes[0].read_commands()
    harness.advance(11, step=0.05)


@pytest.mark.parametrize(
    ("respond", "outcome"),
    [
        pytest.param(lambda harness: send_result(harness, BankResult(17, 90)), 90, id="success"),
        pytest.param(
            lambda harness: send_result(harness, BankResult(17, 5, "funds")),
            "InsufficientFundsError funds: not applied: insufficient funds: account 17 has 5, requested 10",
            id="rejected by the application",
        ),
        pytest.param(
            send_rejection, "RejectedError quota: not applied: the state is full", id="rejected by the cluster"
        ),
        pytest.param(time_out, "OutcomeUnknownError: the request may or may not have been applied", id="timeout"),
    ],
)
def test_call_returns_result_or_raises(
    harness: ClientHarness, make_bank: BankFactory, respond: Callable[[ClientHarness], None], outcome: object
) -> None:
    captured = capture_outcome(make_bank(harness).withdraw(17, 10))
    harness.nodes[0].welcome()
    respond(harness)
    (actual,) = captured
    if isinstance(actual, Exception):
        actual = f"{type(actual).__name__} {getattr(actual, 'reason', '')}".strip() + f": {actual}"
        assert actual.startswith(str(outcome))
    else:
        assert actual == outcome


def test_idempotent_call_is_resent_after_restart(
    harness: ClientHarness, make_bank: BankFactory, tmp_path: Path
) -> None:
    """The first run dies before the reply, the second resends the request, and the third uses the stored result."""
    key_file = tmp_path / "names"
    capture_outcome(make_bank(harness, key_file).with_idempotency_key("invoice 4").deposit(17, 100))
    harness.nodes[0].welcome(applied=41)
    (first,) = harness.nodes[0].read_commands()

    restarted = ClientHarness()
    client = make_bank(restarted, simulate_crash(key_file))
    captured = capture_outcome(client.with_idempotency_key("invoice 4").deposit(17, 100))
    restarted.nodes[0].welcome(applied=99)
    (second,) = restarted.nodes[0].read_commands()
    assert second == first
    assert second.session_start == 41
    restarted.nodes[0].send_result(second, 100)
    assert captured == [100]
    assert capture_outcome(client.with_idempotency_key("invoice 4").deposit(17, 100)) == [100]
    assert capture_outcome(
        make_bank(restarted, simulate_crash(key_file)).with_idempotency_key("invoice 4").deposit(17, 100)
    ) == [100]
    assert restarted.nodes[0].read_commands() == []
    restarted.end()


def test_resumed_call_has_unknown_outcome_if_cluster_is_unreachable(
    harness: ClientHarness, make_bank: BankFactory, tmp_path: Path
) -> None:
    """The attempt from before the restart may have been applied."""
    key_file = tmp_path / "names"
    capture_outcome(make_bank(harness, key_file).with_idempotency_key("invoice 4").deposit(17, 100))
    harness.nodes[0].welcome()
    restarted = ClientHarness()
    captured = capture_outcome(
        make_bank(restarted, simulate_crash(key_file)).with_idempotency_key("invoice 4").deposit(17, 100)
    )
    restarted.advance(11, step=0.05)
    assert isinstance(captured[0], OutcomeUnknownError)
    restarted.end()


def test_key_stays_unused_if_cluster_is_unreachable(
    harness: ClientHarness, make_bank: BankFactory, tmp_path: Path
) -> None:
    bank = make_bank(harness, tmp_path / "names")
    captured = capture_outcome(bank.with_idempotency_key("invoice 4").deposit(17, 100))
    harness.advance(11, step=0.05)
    assert isinstance(captured[0], UnavailableError)
    assert captured[0].reason == "timeout"
    captured = capture_outcome(bank.with_idempotency_key("invoice 4").deposit(17, 50))
    harness.dialed_nodes[0].welcome()
    harness.advance(0.1)
    (command,) = next(node for node in harness.nodes if node.is_connected).read_commands()
    assert command.op.amount == 50
    assert captured == []


def test_api_misuse_raises_immediately(harness: ClientHarness, make_bank: BankFactory) -> None:
    (error,) = capture_outcome(make_bank(harness).deposit("17", 100))  # type: ignore[call-overload]
    assert isinstance(error, TypeError)
    assert "Expected `int`, got `str`" in str(error)
    with pytest.raises(AttributeError, match=r"open the client first: with connect\(…\) as client: client.deposit"):
        connect(None, "bank", endpoints="127.0.0.1:1", plaintext=True).deposit(17, 100)  # type: ignore[attr-defined]


def test_rejection_releases_idempotency_key(harness: ClientHarness, make_bank: BankFactory) -> None:
    bank = make_bank(harness)
    captured = capture_outcome(bank.with_idempotency_key("rent").withdraw(17, 100))
    harness.nodes[0].welcome()
    (first,) = harness.nodes[0].read_commands()
    harness.nodes[0].send(OpReply(first.client, first.seq, BankResult(17, 5, "funds")))
    assert isinstance(captured[0], RejectedError)
    captured = capture_outcome(bank.with_idempotency_key("rent").withdraw(17, 4))
    (second,) = harness.nodes[0].read_commands()
    assert second.client != first.client
    harness.nodes[0].send_result(second, 1)
    assert captured == [1]
    (error,) = capture_outcome(bank.with_idempotency_key("rent").withdraw(18, 4))
    assert str(error).startswith("idempotency key 'rent' was used for a different call")


def test_idempotency_file_is_repaired_locked_and_bound_to_cluster(tmp_path: Path) -> None:
    path = tmp_path / "names"
    IdempotencyStore(path, FILE_HEADER).close()
    header_bytes = path.read_bytes()
    path.write_bytes(header_bytes + b'{"name":"a","cli')
    store = IdempotencyStore(path, FILE_HEADER)
    assert store.get("a") is None
    assert path.read_bytes() == header_bytes
    with pytest.raises(ValueError, match="in use by another client"):
        IdempotencyStore(path, FILE_HEADER)
    store.close()
    with pytest.raises(ValueError, match="belongs to cluster 'demo' with bank, not to 'demo' with kv"):
        IdempotencyStore(path, IdempotencyFileHeader("demo", "kv"))


def test_connect_rejects_wrong_application(tmp_path: Path) -> None:
    config = tmp_path / "cluster.yml"
    config.write_text("{cluster: demo, application: bank, nodes: [{address: '127.0.0.1:7101'}]}")
    with pytest.raises(ValueError, match=r"this cluster runs bank; use connect\('.*', 'bank'\)"):
        connect(config)


def test_forked_process_needs_new_client() -> None:
    code = """if True:
        import os, sys
        from paxos_twisted_client import RejectedError, connect
        def get_error(kv):
            try:
                kv.get("a")
            except (RejectedError, RuntimeError) as error:
                return str(error)
        with connect(endpoints="127.0.0.1:1", plaintext=True, timeout=0.1) as old:
            assert "connection refused" in get_error(old)
            child = os.fork()
            if not child:
                assert "opened before the process was forked" in get_error(old)
                with connect(endpoints="127.0.0.1:1", plaintext=True, timeout=0.1) as new:
                    os._exit("connection refused" not in get_error(new))
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    """
    subprocess.run([sys.executable, "-c", code], check=True, timeout=60)


def test_library_does_not_import_server_modules() -> None:
    """The dependencies listed in docs/client-library.md must be sufficient."""
    code = "import sys, paxos_twisted_client; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    imported = {".".join(name.split(".")[:2]) for name in modules if name.startswith("paxos_twisted.")}
    packages = {"apps", "common", "config", "protocol", "security", "statemachine", "transport"}
    assert imported == {f"paxos_twisted.{name}" for name in packages}
    assert not {"twisted.internet.reactor", "sqlite3", "click", "rich", "prometheus_client"} & set(modules)


def test_connect_uses_paxos_config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PAXOS_CONFIG", str(tmp_path / "missing.yml"))
    with pytest.raises(ValueError, match=r"missing\.yml"):
        connect()


def test_plaintext_cannot_be_combined_with_identity() -> None:
    with pytest.raises(ValueError, match="mutually exclusive"):
        connect(endpoints="127.0.0.1:1", plaintext=True, identity="ann.crt")


def test_connect_rejects_unknown_option() -> None:
    with pytest.raises(TypeError, match="unexpected keyword argument 'names'"):
        connect(names="keys")  # type: ignore[call-overload]
