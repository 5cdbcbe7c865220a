"""Whole nodes in one process, on real sockets and real disks: they start, serve, stop, restart and fail as promised."""

import errno
import shutil
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
from twisted.internet.epollreactor import EPollReactor

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, BankOp, BankResult
from paxos_twisted.common.address import Address, Unresolved
from paxos_twisted.common.types import NO_NODE, ClientId, NodeId, Round, Slot
from paxos_twisted.config.config import Config, parse
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.multipaxos.messages import Learn, Prepare
from paxos_twisted.observability.recording_segment import Reels
from paxos_twisted.protocol.client import Answer, Members, NoLeader, ProtocolError, Redirect, Refused, Unknown
from paxos_twisted.protocol.command import Command, Seat
from paxos_twisted.protocol.frames import FrameReader, frame
from paxos_twisted.protocol.handshake import ClientWelcome, Rejected
from paxos_twisted.server.peers.faults import FaultError
from paxos_twisted.server.peers.link import Phase
from paxos_twisted.server.runtime_options import NO_EXTRAS, Extras
from paxos_twisted.server.service import NodeService, make_node
from paxos_twisted.server.web import trace_stream
from paxos_twisted.server.web.admin_api import Orders
from paxos_twisted.server.web.http import Refusal
from paxos_twisted.server.web.status import refresh, status
from paxos_twisted.storage.directory import first_state
from paxos_twisted.storage.errors import StoreNotEmpty
from paxos_twisted.transport import dial
from paxos_twisted_lab.local.ports import free_ports
from tests.relaxed_timeouts import STEADY
from tests.server.helpers import Pump, client_hello, encode

pytestmark = pytest.mark.integration

HOST = "127.0.0.1"

_frame = msgspec.msgpack.Decoder(
    Members | ClientWelcome | Rejected | Answer | Refused | Redirect | NoLeader | Unknown | ProtocolError
)


def configuration(folder: Path, more: str = STEADY) -> Config:
    ports = free_ports(3)
    lines = ["cluster: demo", "engine: multipaxos", "application: bank", "security: clear", more, "nodes:"]
    lines += [f"  - {{id: {i}, address: '{HOST}:{port}', data_dir: data-{i}}}" for i, port in enumerate(ports, 1)]
    return parse("\n".join(lines) + "\n", str(folder / "cluster.yml"))


class Cluster:
    """Three nodes on one reactor."""

    def __init__(self, reactor: EPollReactor, pump: Pump, folder: Path) -> None:
        self.reactor = reactor
        self.pump = pump
        self.config = configuration(folder)
        self.nodes: dict[int, NodeService] = {}
        self.failures: dict[int, str] = {}
        self.clients: list[Client] = []

    def make(self, node: int, first_start: bool = False, extras: Extras = NO_EXTRAS) -> NodeService:
        self.failures.pop(node, None)
        made = make_node(
            self.config, node, self.reactor, first_start=first_start, tune=False, environ={},
            on_failure=lambda reason: self.failures.update({node: reason}), extras=extras,
        )  # fmt: skip
        self.nodes[node] = made
        return made

    def start(self, *nodes: int, first_start: bool = False) -> None:
        for node in nodes:
            self.make(node, first_start).startService()

    def stop(self, *nodes: int) -> None:
        ends: list[object] = []
        for node in nodes:
            self.nodes.pop(node).stopService().addBoth(ends.append)
        self.pump(lambda: len(ends) == len(nodes))
        assert ends == [None] * len(nodes)

    def until_ready(self) -> None:
        """All agree on a leader, and all are linked to all who run."""
        self.pump(
            lambda: (
                self.leader
                and all(node.ready() is None for node in self.nodes.values())
                and all(
                    link.is_up
                    for node in self.nodes.values()
                    for peer, link in (node.parts.links.links if node.parts else {}).items()
                    if peer in self.nodes
                )
            )
        )

    @property
    def leader(self) -> int:
        """The node that all agree on, or 0."""
        leaders = {node.parts.driver.leader if node.parts else NO_NODE for node in self.nodes.values()}
        return leaders.pop() if len(leaders) == 1 and NO_NODE not in leaders else 0


@pytest.fixture
def cluster(reactor: EPollReactor, pump: Pump, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.setattr("paxos_twisted.server.peers.manager.LISTEN_S", 0)
    made = Cluster(reactor, pump, tmp_path)
    yield made
    for client in made.clients:
        client.close()
    made.stop(*made.nodes)


class Client:
    """A client with one connection."""

    def __init__(self, cluster: Cluster, node: int, client: int = 7) -> None:
        self.cluster = cluster
        self.client = client
        cluster.clients.append(self)
        self.frames: list[Any] = []
        self.reader = FrameReader(1 << 24)
        address = cluster.config.node(node).address
        self.sock = socket.create_connection((address.host, address.port))
        self.sock.sendall(frame(encode(client_hello(client=client))))
        self.sock.setblocking(False)

    def deposit(self, seq: int, amount: int = 10) -> None:
        self._send(seq, BankOp(DEPOSIT, 3, amount))

    def balance(self, seq: int) -> None:
        self._send(seq, BankOp(BALANCE, 3))

    def _send(self, seq: int, op: BankOp) -> None:
        self.sock.sendall(frame(encode(Command(ClientId(self.client), -1, seq, seq, op))))

    def next(self) -> Any:
        """Wait for the next frame. None: the node has closed the connection."""
        is_closed = False

        def is_there() -> bool:
            nonlocal is_closed
            if not self.frames and not is_closed:
                try:
                    data = self.sock.recv(1 << 16)
                except BlockingIOError:
                    return False
                except ConnectionResetError:
                    data = b""
                is_closed = not data
                self.frames.extend(map(_frame.decode, self.reader.feed(data)))
            return bool(self.frames or is_closed)

        self.cluster.pump(is_there)
        return self.frames.pop(0) if self.frames else None

    def result(self) -> BankResult:
        """Wait for the answer."""
        answer = self.next()
        assert isinstance(answer, Answer), answer
        return msgspec.convert(answer.result, BankResult)

    def close(self) -> None:
        self.sock.close()


def test_a_cluster_serves_survives_a_stop_and_keeps_its_money(cluster: Cluster) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    leader = cluster.leader
    client = Client(cluster, leader)
    assert isinstance(client.next(), ClientWelcome)
    for seq in range(1, 101):
        client.deposit(seq)
    assert [client.result().balance for _ in range(100)] == [10 * seq for seq in range(1, 101)]
    client.close()

    cluster.stop(leader)
    cluster.until_ready()
    assert cluster.leader not in (0, leader)
    client = Client(cluster, cluster.leader)
    client.next()
    client.deposit(100)  # a repetition: answered as before, done once
    balances = [client.result().balance]
    while balances[-1] < 1000:  # the new leader may have to decide the last runs again, and answers them here then
        balances.append(client.result().balance)
    assert balances[-1] == 1000
    client.balance(101)
    assert client.result().balance == 1000
    client.close()

    cluster.start(leader)
    cluster.until_ready()
    hashes: list[Any] = []

    def are_equal() -> bool:
        hashes.clear()
        for node in cluster.nodes.values():
            assert node.parts is not None
            node.parts.hasher.get().addCallback(hashes.append)
        cluster.pump(lambda: len(hashes) == 3)
        return len(set(hashes)) == 1 and hashes[0].slot >= 100

    cluster.pump(are_equal)
    assert not cluster.failures


def test_the_live_page_knows_what_a_client_has_given_up(cluster: Cluster) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    client, tape = Client(cluster, cluster.leader), cluster.nodes[cluster.leader].live.tape
    assert isinstance(client.next(), ClientWelcome)
    client.deposit(1)
    client.result()
    assert tape is not None
    tape.on_asked([Command(ClientId(7), -1, seq, seq, None) for seq in range(2, 5000)])  # nobody answers these
    assert len(tape.reel().waiting) == 1
    client.deposit(5000)
    client.result()
    assert tape.reel().waiting == []


def test_a_node_remembers_an_election_after_a_minute_of_full_load(cluster: Cluster) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    node = cluster.nodes[cluster.leader]
    assert node.parts is not None
    live, note = node.live, node.parts.links.on_send[0]

    def minute(seconds: int) -> tuple[set[str], int]:
        for _ in range(seconds):
            for slot in range(1000):
                note((NodeId(1),), learn(slot))
            live._second -= 1
            live.on_tick()
        body = live.reels(Mock(args={b"minute": [b"1"]}, getHeader=lambda name: None)).body
        assert isinstance(body, bytes)
        return {kind.name for reel in msgspec.json.decode(body, type=Reels).reels for kind in reel.kinds}, len(body)

    def learn(slot: int) -> Learn:
        return Learn(cluster.leader, Slot(slot), Round(1))

    live._samples.clear()  # however long the start has taken
    note((NodeId(1),), Prepare(cluster.leader, Slot(0), Round(1)))
    kinds, size = minute(58)
    assert kinds >= {"Prepare", "Learn"}
    assert size < 500_000
    assert "Prepare" not in minute(4)[0]


def test_a_follower_redirects_on_connecting_and_on_request(cluster: Cluster) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    follower = next(node for node in cluster.nodes if node != cluster.leader)
    client = Client(cluster, follower)
    assert isinstance(client.next(), ClientWelcome)
    address = cluster.config.addresses[cluster.leader]  # type: ignore[index]
    assert client.next() == Redirect(ClientId(7), 0, cluster.leader, address)  # type: ignore[arg-type]
    client.deposit(1)
    assert client.next() == Redirect(ClientId(7), 1, cluster.leader, address)  # type: ignore[arg-type]
    client.close()


def test_the_first_of_a_new_cluster_says_for_whom_it_waits(cluster: Cluster) -> None:
    cluster.start(1, first_start=True)
    cluster.pump(lambda: cluster.nodes[1].parts)
    why = "a new cluster begins when all its nodes are there: waiting for 2, 3"
    assert cluster.nodes[1].ready() == why
    client = Client(cluster, 1)
    assert isinstance(client.next(), ClientWelcome)
    assert isinstance(client.next(), NoLeader)
    client.deposit(1)
    answer = client.next()
    assert isinstance(answer, NoLeader)
    assert answer.text == why


def test_a_node_alone_says_that_a_majority_is_missing(cluster: Cluster) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    cluster.stop(1, 2, 3)
    cluster.start(1)
    cluster.pump(lambda: cluster.nodes[1].parts)
    client = Client(cluster, 1)
    assert isinstance(client.next(), ClientWelcome)
    assert isinstance(client.next(), NoLeader)
    client.deposit(1)
    assert isinstance(client.next(), NoLeader)
    assert cluster.nodes[1].ready() == "this node is connected with 0 of 2 others, and a majority of all is needed"
    client.close()


def test_starting_does_not_block_and_tells_why_it_is_not_ready(cluster: Cluster) -> None:
    cluster.start(1, first_start=True)
    assert cluster.nodes[1].ready() == "the node reads its log"
    assert cluster.nodes[1].port is None
    assert status(cluster.nodes[1])["ready"] is False


def test_a_node_may_be_stopped_while_it_starts(cluster: Cluster) -> None:
    cluster.start(1, first_start=True)
    cluster.stop(1)
    cluster.start(1)
    cluster.pump(lambda: cluster.nodes[1].parts)


def test_a_node_that_was_never_started_can_be_stopped(cluster: Cluster) -> None:
    cluster.make(1, first_start=True)
    cluster.stop(1)


def test_a_first_start_over_data_is_refused(cluster: Cluster) -> None:
    cluster.start(1, first_start=True)
    cluster.stop(1)
    with pytest.raises(StoreNotEmpty):
        cluster.make(1, first_start=True)


def test_a_start_without_data_is_refused(cluster: Cluster) -> None:
    cluster.start(1)
    cluster.pump(lambda: cluster.failures)
    assert "does not exist" in cluster.failures[1]


def test_a_port_in_use_is_named(cluster: Cluster) -> None:
    address = cluster.config.node(1).address
    with socket.create_server((HOST, address.port)):
        cluster.start(1, first_start=True)
        cluster.pump(lambda: cluster.failures)
    assert cluster.failures[1].startswith(f"cannot listen on {address}: ")


def test_a_log_that_cannot_be_applied_stops_the_node_before_it_listens(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("paxos_twisted.replica.driver.Driver.flush", lambda driver: 1 // 0)
    cluster.start(1, first_start=True)
    cluster.pump(lambda: cluster.failures)
    assert cluster.failures[1].startswith("something is wrong in here: ")
    assert cluster.nodes[1].port is None


def test_a_node_whose_memory_is_lost_is_refused_by_those_who_know_it(cluster: Cluster) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    victim = next(node for node in cluster.nodes if node != cluster.leader)
    cluster.stop(victim)
    folder = cluster.config.node(victim).data_dir
    folder.rename(folder.with_name("lost"))
    cluster.start(victim, first_start=True)
    cluster.pump(lambda: "may not take part" in (cluster.nodes[victim].ready() or ""))
    assert "another data directory than before" in str(cluster.nodes[victim].ready())
    assert cluster.nodes[victim].inputs.driver.leader == NO_NODE
    assert cluster.nodes[victim].inputs.driver.status()["role"] == "forgotten"
    cluster.stop(victim)
    cluster.start(victim)
    cluster.pump(lambda: "may not take part" in (cluster.nodes[victim].ready() or ""))


def test_a_copied_data_directory_waits_for_everybody_unless_the_operator_answers_for_it(cluster: Cluster) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    cluster.stop(1, 2, 3)
    folder = cluster.config.node(1).data_dir
    folder.rename(folder.with_name("moved"))  # the same file under another name is no copy
    shutil.copytree(folder.with_name("moved"), folder)
    cluster.start(1, 2)
    cluster.pump(lambda: "is a copy" in (cluster.nodes[1].ready() or "") and cluster.nodes[2].parts)
    cluster.pump(lambda: (cluster.nodes[1].ready() or "").endswith("waiting for 3"))
    cluster.stop(1)
    cluster.make(1, extras=Extras(is_newest_copy=True)).startService()
    cluster.until_ready()
    cluster.stop(1)
    cluster.start(1)
    cluster.until_ready()


def break_driver(cluster: Cluster, method: str) -> Callable[..., None]:
    def broken(*arguments: object) -> None:
        raise AssertionError(f"{method} is broken")

    setattr(cluster.nodes[cluster.leader].inputs.driver, method, broken)
    return broken


@pytest.mark.parametrize("method", ["on_message", "on_requests", "on_persisted", "on_tick", "on_link", "flush"])
def test_a_driver_that_raises_stops_its_node_and_no_other(cluster: Cluster, method: str) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    leader = cluster.leader
    client = Client(cluster, leader)
    client.next()
    victim = cluster.nodes[leader]
    driver = victim.inputs.driver
    if method == "on_persisted":  # the store was given this method as it was
        driver.engine.on_persisted = lambda write_no: 1 // 0  # type: ignore[method-assign]
    else:
        break_driver(cluster, method)
    if method == "on_link":
        cluster.stop(next(node for node in cluster.nodes if node != leader))
    elif method != "on_tick":
        client.deposit(1)
    cluster.pump(lambda: leader in cluster.failures)
    assert cluster.failures[leader].startswith("something is wrong in here: ")
    reply = client.next()
    if method == "on_persisted" and reply is not None:  # two other votes decided it before, and that is right
        reply = client.next()
    assert reply is None, "nothing may be said by a node that is wrong"
    assert victim.ready() == cluster.failures[leader]
    assert victim.port is None
    client.close()
    assert set(cluster.failures) == {leader}
    cluster.stop(leader)
    if method != "on_link":
        cluster.until_ready()


def test_a_disk_that_fails_stops_the_node(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    leader = cluster.leader

    def fail(transaction: object) -> None:
        raise OSError(5, "Input/output error")

    client = Client(cluster, leader)
    client.next()
    monkeypatch.setattr(cluster.nodes[leader].store, "_write", fail)  # from now on: it writes also without being asked
    client.deposit(1)
    cluster.pump(lambda: leader in cluster.failures)
    assert "Input/output error" in cluster.failures[leader]
    assert cluster.nodes[leader].port is None
    client.close()


def test_a_full_disk_is_told_to_the_engine_and_taken_back(cluster: Cluster) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    leader = cluster.leader
    node = cluster.nodes[leader]
    node._on_full(True)
    cluster.pump(lambda: node.inputs.driver.disk_state is DiskState.FULL)
    cluster.pump(lambda: cluster.leader not in (0, leader))
    node._on_full(False)
    cluster.pump(lambda: node.inputs.driver.disk_state is DiskState.GOOD)


# Members


def change_members(cluster: Cluster, *nodes: int) -> None:
    """Until all nodes that run have applied it."""
    drivers = {number: node.inputs.driver for number, node in cluster.nodes.items()}
    epoch = drivers[cluster.leader].state.epoch
    seats = tuple(
        Seat(one.id, str(one.address), "", drivers[one.id].participation.identity)
        for one in map(cluster.config.node, nodes)
    )
    cluster.nodes[cluster.leader].inputs.call(drivers[cluster.leader].seal, seats)
    cluster.pump(lambda: all(node.inputs.driver.state.epoch > epoch for node in cluster.nodes.values()))


def until(client: Client, kind: type[Any]) -> Any:
    """The next frame of this kind."""
    while not isinstance(found := client.next(), kind):
        assert found is not None, "the connection was closed"
    return found


def test_clients_stay_connected_while_members_change_and_hear_where_they_are(cluster: Cluster) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    stays = cluster.leader
    leaves = stays % 3 + 1
    client, idle = Client(cluster, stays), Client(cluster, leaves, client=8)
    until(client, ClientWelcome)
    until(idle, ClientWelcome)
    change_members(cluster, stays)
    cluster.pump(lambda: cluster.nodes[stays].ready() is None)
    for one in client, idle, Client(cluster, leaves, client=9):
        assert until(one, Members).addresses == (str(cluster.config.node(stays).address),)
    client.deposit(1)
    until(client, Answer)


def test_a_node_that_has_left_still_has_the_state_after_a_restart(cluster: Cluster) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    leader = cluster.leader
    client = Client(cluster, leader)
    client.deposit(1)
    until(client, Answer)
    change_members(cluster, leader % 3 + 1)
    before = first_state(cluster.nodes[leader].inputs.driver.state)
    cluster.stop(leader)
    cluster.start(leader)
    cluster.pump(lambda: cluster.nodes[leader].parts)
    assert first_state(cluster.nodes[leader].inputs.driver.state) == before


def test_a_node_whose_id_goes_to_another_data_directory_leaves_the_members_alone(cluster: Cluster) -> None:
    """It moves to another machine, and still runs on the old one."""
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    leader = cluster.nodes[cluster.leader]
    old = cluster.nodes[leader.node % 3 + 1]
    seats = tuple(
        Seat(one.node, f"{HOST}:1", "", "new")
        if one is old
        else Seat(one.node, str(one.config.node(one.node).address), "", one.inputs.driver.participation.identity)
        for one in cluster.nodes.values()
    )
    leader.inputs.call(leader.inputs.driver.seal, seats)
    cluster.pump(lambda: all(one.inputs.driver.state.epoch == 1 for one in cluster.nodes.values()))
    assert "a member with another data directory" in str(old.ready())
    assert old.parts is not None
    assert {link.phase for link in old.parts.links.links.values()} == {Phase.STOPPED}
    cluster.pump(lambda: leader.ready() is None)


def test_a_disk_that_fails_between_two_epochs_stops_the_node(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise OSError("broken")

    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    leader = cluster.leader
    monkeypatch.setattr("paxos_twisted.storage.checksum.Seal.seal_bridge", fail)
    cluster.nodes[leader].inputs.call(cluster.nodes[leader].inputs.driver.seal, ())
    cluster.pump(lambda: leader in cluster.failures)
    assert cluster.failures[leader] == "the disk failed: broken"


def test_a_command_behind_a_seal_is_asked_for_again_at_the_same_node(cluster: Cluster) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    client, driver = Client(cluster, cluster.leader), cluster.nodes[cluster.leader].inputs.driver
    client.next()  # the welcome
    client.deposit(1)
    assert client.result().balance == 10
    founders = driver.participation.standing.founders
    driver.seal(tuple(Seat(node, driver.addresses[node], "", identity) for node, identity in founders))
    driver.intake.propose()
    client.deposit(2)
    while type(reply := client.next()) is Members:
        pass
    assert (type(reply), reply.leader) == (Redirect, driver.node)
    client.deposit(2)
    assert client.result().balance == 20
    client.close()


@pytest.fixture
def threads(reactor: EPollReactor) -> Iterator[None]:
    """A reactor that is turned by hand does not start them."""
    reactor.getThreadPool().start()
    yield
    reactor.getThreadPool().stop()


@pytest.mark.usefixtures("threads")
def test_a_node_without_room_for_the_next_epoch_waits(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    tries: list[object] = []

    def full(*about: object) -> None:
        tries.append(about)
        raise OSError(errno.ENOSPC, "No space left on device")

    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    monkeypatch.setattr("paxos_twisted.server.reconfiguration.cross", lambda *_: None)
    with monkeypatch.context() as patch:
        patch.setattr("paxos_twisted.storage.database.begin_with", full)
        leader = cluster.nodes[cluster.leader]
        seat = Seat(
            leader.node, str(leader.config.node(leader.node).address), "", leader.inputs.driver.participation.identity
        )
        leader.inputs.call(leader.inputs.driver.seal, (seat,))
        cluster.pump(lambda: len(tries) > 3)
    cluster.pump(lambda: leader.inputs.driver.state.epoch == 1 and leader.ready() is None)
    assert not cluster.failures


# Orders and status


def orders(cluster: Cluster, node: int) -> Orders:
    service = cluster.nodes[node]
    return Orders(
        service.config, service.reactor, service.inputs, lambda: service.parts, service.events.happenings, service.audit
    )


def test_orders_are_obeyed(cluster: Cluster) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    leader = cluster.leader
    follower = next(node for node in cluster.nodes if node != leader)
    with pytest.raises(Refusal, match=f"node {follower} does not lead; node {leader} does"):
        orders(cluster, follower).handover({})
    assert orders(cluster, leader).handover({}) == {"resigned": leader}
    cluster.pump(lambda: cluster.leader not in (0, leader))

    leader = cluster.leader
    client = Client(cluster, leader)
    client.next()
    client.deposit(1)
    client.result()
    client.close()
    node = cluster.nodes[leader]
    slot = orders(cluster, leader).snapshot({})["slot"]
    cluster.pump(lambda: node.inputs.driver.snapshots.newest and node.inputs.driver.snapshots.newest.slot >= slot)

    with pytest.raises(FaultError, match="there is no node 9"):
        orders(cluster, leader).fault({"rules": ["9->1 loss=1"]})
    with pytest.raises(ValueError, match="takes no 'now'"):
        orders(cluster, leader).snapshot({"now": True})


def test_a_leader_that_is_ordered_to_be_cut_off_is_replaced(cluster: Cluster, tmp_path: Path) -> None:
    cluster.config = configuration(tmp_path, more="")  # silence is to be noticed
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    leader = cluster.leader
    node = cluster.nodes[leader]
    isolate = {"seed": 1, "rules": [f"{leader}<->* partition"]}
    assert orders(cluster, leader).fault(isolate) == {"rules": [f"{leader}<->* partition"], "seed": 1}
    others = [other for other in cluster.nodes.values() if other is not node]
    cluster.pump(lambda: all(other.inputs.leader not in (leader, NO_NODE) for other in others))
    orders(cluster, leader).fault({})
    cluster.until_ready()
    assert cluster.leader != leader


def test_a_node_tells_its_story_until_nobody_has_asked_for_a_while(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    parts = cluster.nodes[cluster.leader].parts
    assert parts is not None
    asking = orders(cluster, cluster.leader)
    with pytest.raises(ValueError, match="takes watch and told"):
        asking.watch({"told": "all"})
    begun = asking.watch({})
    client = Client(cluster, cluster.leader)
    client.next()
    client.deposit(1)
    client.result()
    client.close()
    story = asking.watch({"watch": begun.watch, "told": begun.told})
    assert {line.kind for line in story.lines} >= {"Accept", "decided"}
    monkeypatch.setattr(trace_stream, "SILENCE_S", 0.01)  # from the next question on
    again = asking.watch({"watch": "another", "told": 10**9})
    assert [line.text for line in again.lines][: len(story.lines)] == [line.text for line in story.lines]
    cluster.pump(lambda: len(parts.links.on_send) == 1)  # the tape of the live page
    assert (parts.driver.on_applied, cluster.nodes[cluster.leader].events.happenings.listener) == (None, None)
    assert asking.watch({}).watch != begun.watch
    cluster.pump(lambda: len(parts.links.on_send) == 1)  # the tape of the live page


def test_a_name_that_nobody_knows_is_the_reason_why_a_new_cluster_does_not_begin(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dial, "look_up", lambda host, tell: tell(Unresolved(f"{host} cannot be resolved")))
    nodes = [
        msgspec.structs.replace(node, address=Address("db3", 7103)) if node.id == 3 else node
        for node in cluster.config.nodes
    ]
    cluster.config = msgspec.structs.replace(cluster.config, nodes=tuple(nodes))
    cluster.start(1, 2, first_start=True)
    cluster.pump(lambda: "(node 3: db3 cannot be resolved)" in str(cluster.nodes[1].ready()))


def test_status_has_what_tools_read(cluster: Cluster) -> None:
    cluster.start(1, 2, 3, first_start=True)
    cluster.until_ready()
    found: list[dict[str, Any]] = []
    status(cluster.nodes[1]).addCallback(found.append)
    cluster.pump(lambda: found)
    (told,) = found
    assert set(told) >= {
        "cluster", "node", "version", "pid", "uptime_s", "engine", "application", "role", "leader", "leader_address",
        "round", "adu", "applied", "promised_round", "ready", "caught_up", "peers", "disk", "snapshot", "log",
        "sessions", "commands", "clients", "leader_changes", "state_hash", "faults", "findings",
    }  # fmt: skip
    assert set(told["peers"]["2"]) >= {"up", "suspected", "rtt_ms", "adu", "dropped"}
    assert told["peers"]["2"]["up"] is True
    assert told["ready"] is True
    assert told["state_hash"]["slot"] == told["applied"]
    assert len(msgspec.json.encode(told)) > 100
    refresh(cluster.nodes[1])
    assert cluster.nodes[1].metrics.peer_up == {"2": 1, "3": 1}
