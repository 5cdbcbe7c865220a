"""Front doors: whoever leads listens there; the operator's commands move an address."""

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
from paxos_twisted.server.runtime_options import SkipSlotsError, check_skip_slots, parse_slots
from paxos_twisted.server.service_address import COMMANDS_END_S, LOOK_S, SAID_BYTES, FrontDoor, ShellCommand

SERVICE = Address("127.0.0.1", 8000)


class Host:
    """One machine with one service port."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.holder: Door | None = None


class Port:
    def __init__(self, host: Host) -> None:
        self.host = host

    def stopListening(self) -> None:
        self.host.holder = None


class Door:
    """The front door of one node."""

    def __init__(self, host: Host, node: int, **more: str) -> None:
        self.host = host
        self.leads = False
        self.commands: list[tuple[str, str, Deferred[Any]]] = []
        """Command, PAXOS_LEADS, and what ends it."""
        self.door = FrontDoor(
            host.clock,  # type: ignore[arg-type]
            NodeId(node),
            lambda: self.leads,
            service=SERVICE,
            listen=self._listen,
            run=self._run,
            **more,
        )
        self.door.startService()

    def _listen(self, where: Address) -> Any:
        if self.host.holder is not None:
            raise CannotListenError(where.host, where.port, OSError("taken"))
        self.host.holder = self
        return Port(self.host)

    def _run(self, command: str, environment: dict[str, str]) -> Deferred[Any]:
        done: Deferred[Any] = Deferred()
        self.commands.append((command, environment["PAXOS_LEADS"], done))
        return done

    def commands_run(self) -> list[tuple[str, str]]:
        return [(command, leads) for command, leads, _ in self.commands]

    def end_command(self, code: int = 0) -> None:
        """The latest command ends."""
        self.commands[-1][2].callback((b"", code))

    def lead(self, leads: bool) -> None:
        self.leads = leads
        self.host.clock.advance(LOOK_S)


def test_whoever_leads_listens_at_the_service_address() -> None:
    host = Host()
    one, two = Door(host, 1), Door(host, 2)
    host.clock.advance(1)
    assert host.holder is None
    one.lead(True)
    assert host.holder is one
    one.lead(False)
    two.lead(True)
    assert host.holder is two


def test_a_standby_that_finds_the_port_taken_tries_again() -> None:
    host = Host()
    one, two = Door(host, 1), Door(host, 2)
    one.lead(True)
    two.lead(True)  # elected, while the old leader has not noticed yet
    host.clock.advance(1)
    assert host.holder is one
    assert two.door.refused > 1
    one.lead(False)
    host.clock.advance(LOOK_S)
    assert host.holder is two
    two.lead(False)
    assert host.holder is None, "it goes back to standby"


def test_a_stopping_node_leaves_the_address() -> None:
    host = Host()
    one = Door(host, 1)
    one.lead(True)
    one.door.stopService()
    assert host.holder is None
    assert not host.clock.getDelayedCalls()


def test_the_operators_commands_run_in_order_and_one_at_a_time() -> None:
    host = Host()
    one = Door(host, 1, on_lead="ip addr add", on_follow="ip addr del")
    one.end_command()
    one.lead(True)
    assert one.commands_run()[1:] == [("ip addr add", "1")]
    one.lead(False)
    one.lead(True)
    one.lead(False)
    assert len(one.commands) == 2, "the first one still runs"
    one.end_command()
    assert one.commands_run()[2:] == [("ip addr del", "0")], "only the last matters"
    one.end_command(code=1)
    assert len(one.commands) == 3


class Shells(Clock):
    """A reactor that starts no process."""

    def spawnProcess(self, *words: Any) -> None:
        self.words = words


@pytest.mark.parametrize(
    ("end", "code"), [(ProcessDone(0), 0), (ProcessTerminated(3), 3), (ProcessTerminated(None, 9), -9)]
)
def test_a_command_has_ended_when_its_shell_has(end: Exception, code: int) -> None:
    """What it has started in the background may go on, and hold its output."""
    reactor = Shells()
    command = ShellCommand(reactor, "announce &", {"PAXOS_LEADS": "1"})
    assert reactor.words[1:] == ("/bin/sh", ["/bin/sh", "-c", "announce &"], {"PAXOS_LEADS": "1"})
    ended: list[Any] = []
    command.ended.addCallback(ended.append)
    command.childDataReceived(1, b"x" * SAID_BYTES)
    command.processExited(Failure(end))
    command.childDataReceived(2, b"done")
    reactor.advance(LOOK_S)
    assert ended == [(b"x" * (SAID_BYTES - 4) + b"done", code)]


def test_a_node_that_starts_takes_away_the_address_that_a_killed_run_has_left() -> None:
    one = Door(Host(), 1, on_lead="ip addr add", on_follow="ip addr del")
    assert one.commands_run() == [("ip addr del", "0")]


def test_a_stopping_node_waits_until_its_address_is_gone() -> None:
    host = Host()
    one = Door(host, 1, on_lead="ip addr add", on_follow="ip addr del")
    one.end_command()
    one.lead(True)
    ended: list[object] = []
    one.door.stopService().addCallback(ended.append)
    one.end_command()  # it was still being announced
    assert one.commands_run()[-1] == ("ip addr del", "0")
    assert not ended
    one.end_command()
    assert ended
    assert not host.clock.getDelayedCalls()


def test_a_stopping_node_does_not_wait_for_ever() -> None:
    host = Host()
    one = Door(host, 1, on_follow="sleep 1000")
    ended: list[object] = []
    one.door.stopService().addCallback(ended.append)
    host.clock.advance(COMMANDS_END_S)
    assert ended
    one.end_command()


def test_only_the_initial_leader_of_multi_paxos_may_skip_slots() -> None:
    members = (NodeId(1), NodeId(2), NodeId(3))
    check_skip_slots("multipaxos", members, NodeId(3))
    for engine, node, complaint in (("multipaxos", 1, "node 3"), ("epaxos", 3, "epaxos")):
        try:
            check_skip_slots(engine, members, NodeId(node))
        except SkipSlotsError as error:
            assert complaint in str(error)
        else:
            raise AssertionError(f"node {node} of {engine} may skip slots")
    assert parse_slots("1, 2,7") == {1, 2, 7}


def test_a_proposer_leaves_slots_out_until_it_is_deposed() -> None:  # [scenario 4]
    proposer = Proposer(NodeId(3), 3, alpha=16)
    proposer.skips = frozenset({0, 3, 4})  # type: ignore[arg-type]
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
    assert not proposer.skips
