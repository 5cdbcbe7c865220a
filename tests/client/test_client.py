"""The library for programs: three ends of a call, and calls that have a name. The nodes are played; no sockets."""

import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.apps.bank.state_machine import BankResult
from paxos_twisted.protocol.client import Answer
from paxos_twisted.protocol.client import Refused as Refusal
from paxos_twisted_client import Refused, Unknown, connect
from paxos_twisted_client.bank import Bank
from paxos_twisted_client.client import Asking
from paxos_twisted_client.idempotency import Names, NamesOf
from paxos_twisted_client.runners import InTwisted
from tests.client.harness import Stage

HERE = NamesOf("demo", "bank")


BankOn = Callable[..., Bank[InTwisted]]


@pytest.fixture
def bank_on() -> Iterator[BankOn]:
    """Makes a client on a stage, with a file for names or without."""
    with ExitStack() as opened:

        def make(stage: Stage, path: Path | None = None) -> Bank[InTwisted]:
            names = Names(path, HERE)
            opened.callback(names.close)
            return Bank(InTwisted(stage.clock), Asking(stage.pool, stage.clock, names))

        yield make


def killed(names: Path) -> Path:
    """The file as a killed program leaves it: nobody holds it."""
    left = names.rename(names.with_suffix(".left"))
    return Path(shutil.copy(left, names))


def ended(deferred: Any) -> list[Any]:
    """Gets what a call returns or raises."""
    outcome: list[Any] = []
    deferred.addCallbacks(outcome.append, lambda failure: outcome.append(failure.value))
    return outcome


def told(stage: Stage, result: BankResult) -> None:
    (command,) = stage.nodes[0].hears_requests()
    stage.nodes[0].say(Answer(command.client, command.seq, result))


def refused(stage: Stage) -> None:
    (command,) = stage.nodes[0].hears_requests()
    stage.nodes[0].say(Refusal(command.client, command.seq, "quota", "the state is full"))


def silent(stage: Stage) -> None:
    assert stage.nodes[0].hears_requests()
    stage.run(11, step=0.05)


@pytest.mark.parametrize(
    ("plays", "outcome"),
    [
        pytest.param(lambda stage: told(stage, BankResult(17, 90)), 90, id="a call that returns is done"),
        pytest.param(
            lambda stage: told(stage, BankResult(17, 5, "funds")),
            "Refused funds: not done: not enough funds: account 17 holds 5, 10 was requested",
            id="the application refuses",
        ),
        pytest.param(refused, "Refused quota: not done: the state is full", id="the cluster refuses"),
        pytest.param(silent, "Unknown: it may or may not have been done", id="no answer in time"),
    ],
)
def test_a_call_has_three_ends(stage: Stage, bank_on: BankOn, plays: Callable[[Stage], None], outcome: object) -> None:
    end = ended(bank_on(stage).withdraw(17, 10))
    stage.nodes[0].welcome()
    plays(stage)
    (found,) = end
    if isinstance(found, Exception):
        found = f"{type(found).__name__} {getattr(found, 'reason', '')}".strip() + f": {found}"
        assert found.startswith(str(outcome))
    else:
        assert found == outcome


def test_a_named_call_is_repeated_by_the_next_run_of_the_program(stage: Stage, bank_on: BankOn, tmp_path: Path) -> None:
    """The first run is killed before it has the answer; the second one sends the same request, the third none."""
    names = tmp_path / "names"
    ended(bank_on(stage, names).once("invoice 4").deposit(17, 100))
    stage.nodes[0].welcome(applied=41)
    (first,) = stage.nodes[0].hears_requests()

    again = Stage()
    client = bank_on(again, killed(names))
    end = ended(client.once("invoice 4").deposit(17, 100))
    again.nodes[0].welcome(applied=99)
    (second,) = again.nodes[0].hears_requests()
    assert second == first
    assert second.birth == 41
    again.nodes[0].answer(second, 100)
    assert end == [100]
    assert ended(client.once("invoice 4").deposit(17, 100)) == [100]
    assert ended(bank_on(again, killed(names)).once("invoice 4").deposit(17, 100)) == [100]
    assert again.nodes[0].hears_requests() == []
    again.end()


def test_an_older_copy_of_a_named_call_may_have_been_done(stage: Stage, bank_on: BankOn, tmp_path: Path) -> None:
    """So that nobody is there now does not mean that it was not done."""
    names = tmp_path / "names"
    ended(bank_on(stage, names).once("invoice 4").deposit(17, 100))
    stage.nodes[0].welcome()
    again = Stage()
    end = ended(bank_on(again, killed(names)).once("invoice 4").deposit(17, 100))
    again.run(11, step=0.05)
    assert isinstance(end[0], Unknown)
    again.end()


def test_a_name_is_free_when_nobody_was_reached(stage: Stage, bank_on: BankOn, tmp_path: Path) -> None:
    bank = bank_on(stage, tmp_path / "names")
    end = ended(bank.once("invoice 4").deposit(17, 100))
    stage.run(11, step=0.05)
    assert isinstance(end[0], Refused)
    assert end[0].reason == "timeout"
    end = ended(bank.once("invoice 4").deposit(17, 50))
    stage.dialled[0].welcome()
    stage.run(0.1)
    (command,) = next(node for node in stage.nodes if node.is_connected).hears_requests()
    assert command.op.amount == 50
    assert end == []


def test_a_mistake_in_the_types_is_raised_at_once(stage: Stage, bank_on: BankOn) -> None:
    (error,) = ended(bank_on(stage).deposit("17", 100))  # type: ignore[call-overload]
    assert isinstance(error, TypeError)
    assert "Expected `int`, got `str`" in str(error)
    with pytest.raises(AttributeError, match=r"open the client first: with connect\(…\) as client: client.deposit"):
        connect(None, "bank", nodes="127.0.0.1:1", identity="clear").deposit(17, 100)  # type: ignore[attr-defined]


def test_a_refusal_leaves_the_name_free(stage: Stage, bank_on: BankOn) -> None:
    bank = bank_on(stage)
    end = ended(bank.once("rent").withdraw(17, 100))
    stage.nodes[0].welcome()
    (first,) = stage.nodes[0].hears_requests()
    stage.nodes[0].say(Answer(first.client, first.seq, BankResult(17, 5, "funds")))
    assert isinstance(end[0], Refused)
    end = ended(bank.once("rent").withdraw(17, 4))
    (second,) = stage.nodes[0].hears_requests()
    assert second.client != first.client
    stage.nodes[0].answer(second, 1)
    assert end == [1]
    (other,) = ended(bank.once("rent").withdraw(18, 4))
    assert str(other).startswith("the name 'rent' belongs to another call")


def test_a_line_that_was_cut_off_by_a_crash_was_never_sent(tmp_path: Path) -> None:
    path = tmp_path / "names"
    Names(path, HERE).close()
    whole = path.read_bytes()
    path.write_bytes(whole + b'{"name":"a","cli')
    names = Names(path, HERE)
    assert names.get("a") is None
    assert path.read_bytes() == whole
    with pytest.raises(ValueError, match="in use by another client"):
        Names(path, HERE)
    names.close()
    with pytest.raises(ValueError, match="belongs to cluster 'demo' with bank, not to 'demo' with kv"):
        Names(path, NamesOf("demo", "kv"))


def test_another_application_is_named(tmp_path: Path) -> None:
    config = tmp_path / "cluster.yml"
    config.write_text("{cluster: demo, application: bank, nodes: [{address: '127.0.0.1:7101'}]}")
    with pytest.raises(ValueError, match=r"this cluster runs bank; write connect\('.*', 'bank'\)"):
        connect(config)


def test_a_forked_process_opens_a_client_of_its_own() -> None:
    code = """if True:
        import os, sys
        from paxos_twisted_client import Refused, connect
        def ask(kv):
            try:
                kv.get("a")
            except (Refused, RuntimeError) as error:
                return str(error)
        with connect(nodes="127.0.0.1:1", identity="clear", timeout_s=0.1) as old:
            assert "connection refused" in ask(old)
            child = os.fork()
            if not child:
                assert "opened before the process was forked" in ask(old)
                with connect(nodes="127.0.0.1:1", identity="clear", timeout_s=0.1) as new:
                    os._exit("connection refused" not in ask(new))
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    """
    subprocess.run([sys.executable, "-c", code], check=True, timeout=60)


def test_importing_it_imports_no_part_of_a_node() -> None:
    """What docs/client-library.md says to install is enough."""
    code = "import sys, paxos_twisted_client; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    ours = {".".join(name.split(".")[:2]) for name in modules if name.startswith("paxos_twisted.")}
    packages = {"apps", "common", "config", "protocol", "security", "statemachine", "transport"}
    assert ours == {f"paxos_twisted.{name}" for name in packages}
    assert not {"twisted.internet.reactor", "sqlite3", "click", "rich", "prometheus_client"} & set(modules)


def test_connect_uses_paxos_config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PAXOS_CONFIG", str(tmp_path / "missing.yml"))
    with pytest.raises(ValueError, match=r"missing\.yml"):
        connect()
