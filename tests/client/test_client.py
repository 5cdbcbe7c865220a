"""Tests for the client library's results and exceptions."""

import pickle
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.apps.bank.state_machine import BankResult
from paxos_twisted.protocol.client import OpReply, RequestRejected
from paxos_twisted_client import ConfigurationError, OutcomeUnknownError, connect
from paxos_twisted_client.adapters.twisted import TwistedRunner
from paxos_twisted_client.bank import BankClient
from paxos_twisted_client.exceptions import make_rejection
from tests.client.harness import ClientHarness


def make_bank(harness: ClientHarness) -> BankClient[TwistedRunner]:
    return BankClient(TwistedRunner(lambda: harness.pool), harness.pool.codec, harness.pool.incarnations)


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
    harness: ClientHarness, respond: Callable[[ClientHarness], None], outcome: object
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


def test_api_misuse_raises_immediately(harness: ClientHarness) -> None:
    (error,) = capture_outcome(make_bank(harness).deposit("17", 100))  # type: ignore[call-overload]
    assert isinstance(error, TypeError)
    assert "Expected `int`, got `str`" in str(error)
    with pytest.raises(AttributeError, match=r"open the client first: with connect\(…\) as client: client.deposit"):
        connect(None, "bank", endpoints="127.0.0.1:1", plaintext=True).deposit(17, 100)  # type: ignore[attr-defined]


def test_connect_rejects_wrong_application(tmp_path: Path) -> None:
    config = tmp_path / "cluster.yml"
    config.write_text("{cluster: demo, application: bank, nodes: [{address: '127.0.0.1:7101'}]}")
    with pytest.raises(ValueError, match=r"this cluster runs bank; use connect\('.*', 'bank'\)"):
        connect(config)


def test_library_does_not_import_server_modules() -> None:
    """The dependencies listed in docs/client-library.md must be sufficient."""
    code = "import sys; from paxos_twisted_client import connect; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    imported = {".".join(name.split(".")[:2]) for name in modules if name.startswith("paxos_twisted.")}
    packages = {"api", "apps", "common", "config", "protocol", "security", "statemachine"}
    assert imported == {f"paxos_twisted.{name}" for name in packages}
    assert not {"twisted", "asyncio", "sqlite3", "click", "rich", "prometheus_client"} & set(modules)


def test_connect_uses_paxos_config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PAXOS_CONFIG", str(tmp_path / "missing.yml"))
    with pytest.raises(ValueError, match=r"missing\.yml"):
        connect()


@pytest.mark.parametrize("error", [make_rejection("funds", "a"), OutcomeUnknownError("b"), ConfigurationError("c")])
def test_errors_can_be_pickled(error: Exception) -> None:
    restored = pickle.loads(pickle.dumps(error))
    assert (type(restored), str(restored), vars(restored)) == (type(error), str(error), vars(error))


@pytest.mark.parametrize("timeout", [0, None, float("nan"), float("inf")])
def test_connect_rejects_invalid_timeout(timeout: Any) -> None:
    with pytest.raises(ConfigurationError, match="timeout must be a positive number"):
        connect(timeout=timeout)


def test_plaintext_cannot_be_combined_with_identity() -> None:
    with pytest.raises(ValueError, match="mutually exclusive"):
        connect(endpoints="127.0.0.1:1", plaintext=True, identity="ann.crt")


def test_connect_rejects_unknown_option() -> None:
    with pytest.raises(TypeError, match="unexpected keyword argument 'names'"):
        connect(names="keys")  # type: ignore[call-overload]


def test_connect_with_endpoints_loads_custom_application() -> None:
    code = "from paxos_twisted_client import connect; connect(None, 'counter', endpoints='a:1', plaintext=True).open()"
    subprocess.run([sys.executable, "-c", code], cwd=Path(__file__).parents[2] / "examples", check=True)


def test_connect_with_endpoints_rejects_unknown_application() -> None:
    with pytest.raises(ConfigurationError, match="unknown application 'bnak'"):
        connect(None, "bnak", endpoints="127.0.0.1:1", plaintext=True)
