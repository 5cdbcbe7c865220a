"""Tests for service address takeover, leadership hooks and slot skipping."""

from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError, ProcessDone, ProcessTerminated
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from paxos_twisted.common.address import Address
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import Batch
from paxos_twisted.consensus.multipaxos.messages import Promise
from paxos_twisted.consensus.multipaxos.proposer import Proposer
from paxos_twisted.server.runtime_options import SkipSlotsError, check_gap_fits, check_skip_slots, parse_slots
from paxos_twisted.server.subservices.service_address import (
    HOOK_OUTPUT_BYTES_MAX,
    HOOK_SHUTDOWN_TIMEOUT_S,
    POLL_INTERVAL_S,
    ServiceAddress,
    ShellCommand,
)

SERVICE = Address("127.0.0.1", 8000)


class FakeHost:
    """A host with a single service port."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.holder: FakeNode | None = None


class FakePort:
    def __init__(self, host: FakeHost) -> None:
        self.host = host

    def stopListening(self) -> None:
        self.host.holder = None


class FakeNode:
    """A `ServiceAddress` with controllable leadership and recorded hooks."""

    def __init__(self, host: FakeHost, node: int, **hooks: str) -> None:
        self.host = host
        self.is_leader = False
        self.commands: list[tuple[str, str, Deferred[Any]]] = []
        """For each hook: the command, the leadership variable, and the Deferred that completes it."""
        self.service = ServiceAddress(
            host.clock,  # type: ignore[arg-type]
            NodeId(node),
            lambda: self.is_leader,
            address=SERVICE,
            listen=self._listen,
            run_command=self._run,
            **hooks,
        )
        self.service.startService()

    def _listen(self, address: Address) -> Any:
        if self.host.holder is not None:
            raise CannotListenError(address.host, address.port, OSError("taken"))
        self.host.holder = self
        return FakePort(self.host)

    def _run(self, command: str, environment: dict[str, str]) -> Deferred[Any]:
        finished: Deferred[Any] = Deferred()
        self.commands.append((command, environment["PAXOS_IS_LEADER"], finished))
        return finished

    def commands_run(self) -> list[tuple[str, str]]:
        return [(command, is_leader) for command, is_leader, _ in self.commands]

    def finish_command(self, code: int = 0) -> None:
        """Complete the most recent hook."""
        self.commands[-1][2].callback((b"", code))

    def set_leader(self, is_leader: bool) -> None:
        self.is_leader = is_leader
        self.host.clock.advance(POLL_INTERVAL_S)


def test_leader_binds_service_address() -> None:
    host = FakeHost()
    node, standby = FakeNode(host, 1), FakeNode(host, 2)
    host.clock.advance(1)
    assert host.holder is None
    node.set_leader(True)
    assert host.holder is node
    node.set_leader(False)
    standby.set_leader(True)
    assert host.holder is standby


def test_new_leader_retries_until_port_is_free() -> None:
    host = FakeHost()
    node, standby = FakeNode(host, 1), FakeNode(host, 2)
    node.set_leader(True)
    standby.set_leader(True)  # The old leader has not stepped down yet.
    host.clock.advance(1)
    assert host.holder is node
    assert standby.service.bind_failures > 1
    node.set_leader(False)
    host.clock.advance(POLL_INTERVAL_S)
    assert host.holder is standby
    standby.set_leader(False)
    assert host.holder is None, "a demoted node must release the port"


def test_stop_releases_address() -> None:
    host = FakeHost()
    node = FakeNode(host, 1)
    node.set_leader(True)
    node.service.stopService()
    assert host.holder is None
    assert not host.clock.getDelayedCalls()


def test_hooks_run_serially_and_coalesce() -> None:
    host = FakeHost()
    node = FakeNode(host, 1, on_promote="ip addr add", on_demote="ip addr del")
    node.finish_command()
    node.set_leader(True)
    assert node.commands_run()[1:] == [("ip addr add", "1")]
    node.set_leader(False)
    node.set_leader(True)
    node.set_leader(False)
    assert len(node.commands) == 2, "the promotion hook is still running"
    node.finish_command()
    assert node.commands_run()[2:] == [("ip addr del", "0")], "only the latest role change runs"
    node.finish_command(code=1)
    assert len(node.commands) == 3


class FakeProcessReactor(Clock):
    """A reactor that records `spawnProcess` calls."""

    def spawnProcess(self, *spawn_args: Any) -> None:
        self.spawn_args = spawn_args


@pytest.mark.parametrize(
    ("exit_reason", "code"), [(ProcessDone(0), 0), (ProcessTerminated(3), 3), (ProcessTerminated(None, 9), -9)]
)
def test_hook_finishes_when_shell_exits(exit_reason: Exception, code: int) -> None:
    """Leave the pipes open, as a background child would."""
    reactor = FakeProcessReactor()
    command = ShellCommand(reactor, "announce &", {"PAXOS_IS_LEADER": "1"})
    assert reactor.spawn_args[1:] == ("/bin/sh", ["/bin/sh", "-c", "announce &"], {"PAXOS_IS_LEADER": "1"})
    results: list[Any] = []
    command.finished.addCallback(results.append)
    command.childDataReceived(1, b"x" * HOOK_OUTPUT_BYTES_MAX)
    command.processExited(Failure(exit_reason))
    command.childDataReceived(2, b"done")
    reactor.advance(POLL_INTERVAL_S)
    assert results == [(b"x" * (HOOK_OUTPUT_BYTES_MAX - 4) + b"done", code)]


def test_demotion_hook_runs_at_startup() -> None:
    node = FakeNode(FakeHost(), 1, on_promote="ip addr add", on_demote="ip addr del")
    assert node.commands_run() == [("ip addr del", "0")]


def test_stop_waits_for_demotion_hook() -> None:
    host = FakeHost()
    node = FakeNode(host, 1, on_promote="ip addr add", on_demote="ip addr del")
    node.finish_command()
    node.set_leader(True)
    results: list[object] = []
    node.service.stopService().addCallback(results.append)
    node.finish_command()  # The promotion hook was still running.
    assert node.commands_run()[-1] == ("ip addr del", "0")
    assert not results
    node.finish_command()
    assert results
    assert not host.clock.getDelayedCalls()


def test_stop_times_out_on_hung_hook() -> None:
    host = FakeHost()
    node = FakeNode(host, 1, on_demote="sleep 1000")
    results: list[object] = []
    node.service.stopService().addCallback(results.append)
    host.clock.advance(HOOK_SHUTDOWN_TIMEOUT_S)
    assert results
    node.finish_command()


def test_only_initial_multipaxos_leader_may_skip_slots() -> None:
    members = (NodeId(1), NodeId(2), NodeId(3))
    check_skip_slots("multipaxos", members, NodeId(3))
    for engine, node, message in (("multipaxos", 1, "node 3"), ("epaxos", 3, "epaxos")):
        try:
            check_skip_slots(engine, members, NodeId(node))
        except SkipSlotsError as error:
            assert message in str(error)
        else:
            raise AssertionError(f"node {node} of {engine} may skip slots")
    assert parse_slots("1, 2,7") == {1, 2, 7}


def test_proposer_skips_slots_until_deposed() -> None:
    proposer = Proposer(NodeId(3), 3, alpha=16)
    proposer.skipped_slots = frozenset({0, 3, 4})  # type: ignore[arg-type]
    proposer.prepare()
    for sender in (1, 3):
        proposer.handle_promise(Promise(NodeId(3), NodeId(sender), proposer.crnd, ()))  # type: ignore[arg-type]
    proposer.propose(Batch(b"\x01\x02\x03\x04", 4))
    accepts = proposer.take_accepts()
    assert [(accept.slot, accept.count, accept.values) for accept in accepts] == [
        (1, 2, b"\x01\x02"),
        (5, 2, b"\x03\x04"),
    ]
    proposer.depose()
    assert not proposer.skipped_slots


def test_skipped_slots_must_fit_into_the_pipeline_window() -> None:
    check_gap_fits(parse_slots("4,7"), alpha=5)
    with pytest.raises(SkipSlotsError, match="require alpha: 5"):
        check_gap_fits(parse_slots("4,7"), alpha=4)
