"""Who may take part: a few nodes that introduce themselves to each other, over links and disks that the test rules."""

import itertools
from collections.abc import Iterable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState, LinkState
from paxos_twisted.consensus.events import Event, Joined, PeerRefused, Shut, Waiting
from paxos_twisted.consensus.node_metadata import Introduction, PeerSeen, Standing, standing_in, what_is_missing
from paxos_twisted.consensus.records import Promised, Record
from paxos_twisted.protocol.command import Seat
from paxos_twisted.replica.join_guard import PATIENCE_MS, REPEAT_MS, Part, Participation
from paxos_twisted.replica.writes import Writes
from paxos_twisted.storage.checksum import Seal
from paxos_twisted.storage.database import connect, read_all
from paxos_twisted.storage.directory import DATABASE, begin, create, place_of

ONE, TWO, THREE = MEMBERS = (NodeId(1), NodeId(2), NodeId(3))


class Directory:
    """What outlives a process."""

    def __init__(self, identity: str) -> None:
        self.identity = identity
        self.standing = Standing()
        self.records = 0
        self.place = "here"

    def copy(self) -> "Directory":
        """What `cp -a` makes of it."""
        copy = Directory(self.identity)
        copy.standing, copy.records, copy.place = self.standing, self.records, "there"
        return copy


class Node:
    """One process."""

    def __init__(self, town: "Town", node: NodeId, goes_on: bool) -> None:
        self.town, self.node = town, node
        self.directory = town.directories[node]
        self.events: list[Event] = []
        self.told: list[tuple[NodeId, LinkState]] = []
        self.stopped = ""
        self.is_disk_stuck = False
        self._pending: list[tuple[int, Sequence[Record]]] = []
        self.writes = Writes(self, self.directory.records, lambda: None)
        self.part = Participation(
            node=node,
            others=tuple(other for other in MEMBERS if other != node),
            identity=self.directory.identity,
            place=self.directory.place,
            standing=self.directory.standing,
            writes=self.writes,
            network=self,
            on_link=lambda peer, state: self.told.append((peer, state)),
            on_event=self.events.append,
            stop=self.stop,
            word=lambda: f"word {next(town.words)}",
            goes_on=goes_on,
        )

    def stop(self, reason: str) -> None:
        self.stopped = reason

    def submit(self, write_no: int, records: Sequence[Record]) -> None:
        self._pending.append((write_no, records))

    def read_piece(self, *_: Any) -> None:
        raise AssertionError

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        self.town.messages += [(self, receiver, message) for receiver in receivers]

    def write(self, count: int) -> None:
        """The engine votes so often."""
        for _ in range(count):
            self.writes.submit([Promised(7)], 1)

    def sync(self) -> bool:
        """The disk gets what was submitted; whether there was anything."""
        self.writes.submit((), 0)
        if self.is_disk_stuck or not self._pending:
            return False
        pending, self._pending = self._pending, []
        for _, records in pending:
            for record in records:
                if isinstance(record, Standing):
                    self.directory.standing = record
                else:
                    self.directory.records += 1
        self.writes.on_persisted(pending[-1][0])
        for action in self.writes.due():
            action()
        return True


class Town:
    """Nodes, links and disks. Messages arrive at once, unless they are lost."""

    def __init__(self, *running: NodeId) -> None:
        self.directories = {node: Directory(f"disk {node}") for node in MEMBERS}
        self.nodes: dict[NodeId, Node] = {}
        self.messages: list[tuple[Node, NodeId, Any]] = []
        self.words = itertools.count()
        self.now_ms = 0
        self.start(*running)

    def start(self, *nodes: NodeId, goes_on: bool = False, is_disk_stuck: bool = False) -> None:
        for node in nodes:
            self.nodes[node] = Node(self, node, goes_on)
            self.nodes[node].is_disk_stuck = is_disk_stuck
            for other in self.nodes:
                if other != node:
                    self.nodes[node].part.on_link(other, LinkState.UP)
                    self.nodes[other].part.on_link(node, LinkState.UP)
        self.settle()

    def stop(self, *nodes: NodeId) -> None:
        for node in nodes:
            del self.nodes[node]
            for other in self.nodes.values():
                other.part.on_link(node, LinkState.LOST)
        self.settle()

    def cross(self, *nodes: NodeId, is_disk_stuck: bool = False) -> None:
        """These have applied a seal that names all, and go on in the next epoch."""
        seats = tuple(Seat(node, "", "", directory.identity) for node, directory in self.directories.items())
        for node in nodes:
            part = self.nodes[node].part
            standing = standing_in(part.standing.epoch + 1, seats, node, part.identity, part.standing, part.place)
            self.directories[node].standing = msgspec.structs.replace(part.go_on(standing), place=part.place)
        for node in nodes:
            del self.nodes[node]
        self.start(*nodes, goes_on=True, is_disk_stuck=is_disk_stuck)

    def settle(self) -> None:
        for _ in range(100):
            messages, self.messages = self.messages, []
            for sender, receiver, message in messages:
                is_there = self.nodes.get(sender.node) is sender and receiver in self.nodes
                if is_there and isinstance(message, Introduction):
                    self.nodes[receiver].part.on_introduction(message)
            is_written = [node.sync() for node in list(self.nodes.values())]
            if not messages and not any(is_written):
                return
        raise AssertionError("they talk for ever")

    def step(self) -> None:
        """All disks sync once, and what was sent until then arrives."""
        for node in list(self.nodes.values()):
            node.sync()
        messages, self.messages = self.messages, []
        for sender, receiver, message in messages:
            if self.nodes.get(sender.node) is sender:
                self.nodes[receiver].part.on_introduction(message)

    def wait(self, ms: int = 2 * REPEAT_MS) -> None:
        for _ in range(0, ms, REPEAT_MS // 2):
            self.now_ms += REPEAT_MS // 2
            for node in list(self.nodes.values()):
                node.part.on_tick(self.now_ms)
            self.settle()

    def members(self) -> list[NodeId]:
        """Who takes part."""
        return [number for number, node in sorted(self.nodes.items()) if node.part.takes_part]

    def friends(self, node: NodeId) -> list[NodeId]:
        """Whom messages of `node` reach."""
        self.messages.clear()
        self.nodes[node].part.send(tuple(other for other in MEMBERS if other != node), "a vote")
        reached = [receiver for _, receiver, _ in self.messages]
        self.messages.clear()
        return reached

    def events(self, node: NodeId, kind: type[Event]) -> list[Any]:
        return [event for event in self.nodes[node].events if isinstance(event, kind)]


def test_a_new_cluster_begins_when_all_its_nodes_are_there() -> None:
    town = Town(ONE, TWO)
    town.wait(PATIENCE_MS + 500)
    assert town.members() == []
    assert town.nodes[ONE].part.problem() == "a new cluster begins when all its nodes are there: waiting for 3"
    assert len(town.events(ONE, Waiting)) == 1, "it says so once"
    town.start(THREE)
    assert town.members() == [ONE, TWO, THREE]
    assert [town.friends(node) for node in MEMBERS] == [[TWO, THREE], [ONE, THREE], [ONE, TWO]]
    assert len(town.events(ONE, Joined)) == 1
    assert town.nodes[ONE].told == [(TWO, LinkState.UP), (THREE, LinkState.UP)]


def test_nodes_that_were_made_from_different_backups_begin_no_cluster() -> None:
    town = Town()
    for node, backup in ((ONE, "a"), (TWO, "a"), (THREE, "b")):
        town.directories[node].identity += f"+{backup}"
    town.start(*MEMBERS)
    assert town.members() == []
    assert town.nodes[ONE].part.problem() == (
        "node 1 does not serve: node 3 begins with another state: restore the same backup at all nodes"
    )
    town.stop(THREE)
    town.directories[THREE] = Directory("disk 3+a")
    town.start(THREE)
    assert town.members() == [ONE, TWO, THREE]


@pytest.mark.parametrize("moment", range(12))
@pytest.mark.parametrize("victims", [(ONE,), (ONE, TWO), MEMBERS], ids=["one", "two", "all"])
def test_a_crash_while_a_cluster_begins_does_no_harm(moment: int, victims: tuple[NodeId, ...]) -> None:
    town = Town()
    town.settle = lambda: None  # type: ignore[method-assign]
    town.start(*MEMBERS)
    for _ in range(moment):
        town.step()
    del town.settle
    town.stop(*victims)
    town.start(*victims)
    town.wait()
    assert town.members() == [ONE, TWO, THREE]


def test_who_missed_the_beginning_takes_part_when_a_member_says_that_there_was_one() -> None:
    """Node 3 had noted down with whom the cluster begins, and lost power just before it heard that it had begun."""
    town = Town()
    town.settle = lambda: None  # type: ignore[method-assign]
    town.start(*MEMBERS)
    while not town.directories[THREE].standing.founders:
        town.step()
    del town.settle
    town.nodes[THREE].is_disk_stuck = True
    town.settle()
    assert town.friends(ONE) == [TWO]
    assert not town.directories[THREE].standing.is_member
    town.stop(*MEMBERS)
    town.start(ONE, THREE)  # node 2 is lost for good
    town.wait()
    assert town.members() == [ONE, THREE]
    assert town.friends(ONE) == [THREE]
    assert town.friends(THREE) == [ONE]


def test_a_copy_from_before_the_beginning_needs_everybodys_word() -> None:
    """What the original has promised since, the only node that is up need not know."""
    town = Town()
    town.settle = lambda: None  # type: ignore[method-assign]
    town.start(*MEMBERS)
    while not town.directories[THREE].standing.founders:
        town.step()
    del town.settle
    copy = town.directories[THREE].copy()
    town.settle()
    town.stop(*MEMBERS)
    town.directories[THREE] = copy
    two = town.directories[TWO]
    two.standing = msgspec.structs.replace(two.standing, peers=())  # it stopped before it heard of node 3's start
    town.start(TWO, THREE)
    town.wait()
    assert town.members() == [TWO]
    town.start(ONE)
    assert town.nodes[THREE].part.part is Part.FORGOTTEN


def test_directories_that_one_hand_has_made_need_not_wait_for_all_nodes(tmp_path: Path) -> None:
    made = {node: (tmp_path / str(node), create(tmp_path / str(node), "demo", node)) for node in MEMBERS}
    begin(made, "demo")
    town = Town()
    for node, (path, identity) in made.items():
        directory = town.directories[node] = Directory(identity)
        with closing(connect(path / DATABASE)) as database:
            row = read_all(database, Seal("demo", node, identity)).standing
        assert row is not None
        directory.standing, directory.place = (
            Seal("demo", node, identity).unseal_standing(row),
            place_of(path / DATABASE),
        )
    town.start(ONE, TWO)
    assert town.members() == [ONE, TWO]
    assert town.friends(ONE) == [TWO]
    town.directories[THREE] = Directory("new 3")
    town.start(THREE)
    assert town.nodes[THREE].part.part is Part.FORGOTTEN


def test_nodes_that_restart_wait_for_no_majority_of_words() -> None:
    town = Town(*MEMBERS)
    town.stop(*MEMBERS)
    town.start(ONE, TWO)
    assert town.members() == [ONE, TWO]
    assert town.friends(ONE) == [TWO]


def test_two_that_have_lost_their_disks_are_no_cluster_beside_the_third() -> None:
    town = Town(*MEMBERS)
    town.stop(*MEMBERS)
    town.directories[ONE], town.directories[TWO] = Directory("new 1"), Directory("new 2")
    town.start(ONE, TWO)
    town.wait()
    assert town.members() == []
    town.start(THREE)
    town.wait()
    assert town.members() == [THREE]
    assert town.friends(THREE) == []
    assert "another data directory than before" in town.nodes[ONE].part.problem()
    assert len(town.events(ONE, Shut)) == 1
    town.stop(THREE)
    town.stop(ONE, TWO)
    town.start(ONE, TWO)
    assert [town.nodes[node].part.part for node in (ONE, TWO)] == [Part.FORGOTTEN] * 2, "that is durable"


def test_nodes_of_two_clusters_of_one_name_leave_each_other_alone() -> None:
    """Somebody has begun anew, and one node still has its old data directory. Nobody can say which cluster is right."""
    town, other = Town(*MEMBERS), Town()
    town.stop(*MEMBERS)
    other.directories = {node: Directory(f"other disk {node}") for node in MEMBERS}
    other.start(*MEMBERS)
    other.stop(*MEMBERS)
    town.directories[THREE] = other.directories[THREE]
    town.start(*MEMBERS)
    assert town.members() == [ONE, TWO, THREE]
    assert [town.friends(node) for node in MEMBERS] == [[TWO], [ONE], []]
    assert "has begun a cluster of this name with other data directories" in town.nodes[THREE].part.problems()[0]


def test_a_disk_that_is_lost_while_a_cluster_begins_keeps_it_from_beginning() -> None:
    town = Town(*MEMBERS)
    town.stop(*MEMBERS)
    for node in MEMBERS:
        town.directories[node].standing = Standing(founders=town.directories[node].standing.founders, place="here")
    town.directories[THREE] = Directory("new 3")
    town.start(*MEMBERS)
    town.wait()
    assert town.members() == []
    assert "node 3 comes with another data directory" in town.nodes[ONE].part.problem()
    assert "node 1 has begun a cluster of this name" in town.nodes[THREE].part.problem()
    assert town.nodes[THREE].part.part is Part.ASKING, "nothing was promised yet: others may begin anew with it"


def older_copy(town: Town, records: int = 20) -> Directory:
    """A copy of node 3's directory, after which it has started again and written more."""
    town.stop(THREE)
    copy = town.directories[THREE].copy()
    town.start(THREE)
    town.nodes[THREE].write(records)
    town.settle()
    town.stop(THREE)
    return copy


@pytest.mark.parametrize("records", [0, 20])
def test_an_older_copy_is_refused_for_good(records: int) -> None:
    town = Town(*MEMBERS)
    town.directories[THREE] = older_copy(town, records)
    town.start(THREE)
    assert town.members() == [ONE, TWO]
    assert "comes with an older data directory" in town.events(ONE, PeerRefused)[0].why
    assert town.nodes[THREE].stopped == "", "it goes on telling why"
    town.stop(ONE, TWO, THREE)
    town.start(THREE)
    assert town.nodes[THREE].part.part is Part.FORGOTTEN


def test_a_copy_is_not_let_in_by_one_who_was_away() -> None:
    town = Town(*MEMBERS)
    town.stop(TWO)
    town.directories[THREE] = older_copy(town)
    town.stop(ONE)
    town.start(TWO, THREE)
    town.wait()
    assert town.members() == [TWO]
    assert town.nodes[THREE].part.problem().endswith("all others have to say: waiting for 1")
    town.start(ONE)
    assert town.nodes[THREE].part.part is Part.FORGOTTEN
    assert town.members() == [ONE, TWO]


def test_members_that_stay_speak_in_the_next_epoch_without_a_write() -> None:
    town = Town(*MEMBERS)
    town.cross(*MEMBERS, is_disk_stuck=True)
    assert [town.friends(node) for node in MEMBERS] == [[TWO, THREE], [ONE, THREE], [ONE, TWO]]
    assert [node.writes.last_no for node in town.nodes.values()] == [0, 0, 0]


def test_a_member_that_stays_may_speak_after_one_introduction() -> None:
    town = Town(*MEMBERS)
    town.cross(*MEMBERS)
    one, two = (Node(town, node, goes_on=True) for node in (ONE, TWO))
    for node, other in ((one, TWO), (two, ONE)):
        node.part.on_link(other, LinkState.UP)
    assert not one.part.speaks_with(TWO)
    one.part.on_introduction(next(message for sender, _, message in town.messages if sender is two))
    assert one.part.speaks_with(TWO)


@pytest.mark.parametrize("has_voted", [False, True])
def test_only_the_first_note_of_a_node_that_brings_none_goes_with_its_first_vote(has_voted: bool) -> None:
    town = Town(*MEMBERS)
    town.cross(*MEMBERS)
    town.stop(*MEMBERS)
    for directory in town.directories.values():
        directory.standing = msgspec.structs.replace(directory.standing, peers=())
    town.start(ONE, goes_on=True, is_disk_stuck=True)
    one = town.nodes[ONE]
    assert one.part.awaits_first_peer
    one.write(int(has_voted))
    town.start(TWO, goes_on=True)
    assert (town.friends(ONE), one.part.awaits_first_peer) == ([] if has_voted else [TWO], False)
    one.write(1)
    one.is_disk_stuck = False
    one.sync()
    assert [seen.node for seen in one.directory.standing.peers] == [TWO]
    one.is_disk_stuck = True
    town.start(THREE, goes_on=True)
    assert town.friends(ONE) == [TWO]


def test_a_start_in_the_next_epoch_is_noted_down_first() -> None:
    town = Town(*MEMBERS)
    town.cross(*MEMBERS, is_disk_stuck=True)
    town.stop(THREE)
    town.start(THREE)
    assert town.friends(THREE) == []


def test_a_copy_from_before_the_seal_does_not_get_into_the_epoch_a_second_time() -> None:
    town = Town(*MEMBERS)
    before = town.directories[THREE].standing
    town.cross(*MEMBERS)
    town.nodes[ONE].write(1)  # the note goes with its first vote
    town.settle()
    town.stop(*MEMBERS)
    town.directories[THREE].standing = before
    town.start(THREE)
    town.cross(THREE)
    town.start(ONE)
    assert town.nodes[THREE].part.part is Part.FORGOTTEN


def test_a_node_that_was_shut_out_begins_anew_in_the_next_epoch() -> None:
    town = Town(*MEMBERS)
    before = town.directories[THREE].standing
    for _ in range(2):
        town.stop(THREE)
        town.directories[THREE].standing = before
        town.start(THREE)
    assert town.members() == [ONE, TWO]
    town.cross(*MEMBERS)
    assert town.friends(THREE) == [ONE, TWO]


def test_a_copy_says_that_it_is_one_in_the_next_epoch_too() -> None:
    town = Town(*MEMBERS)
    town.stop(*MEMBERS)
    seats = tuple(Seat(node, "", "", directory.identity) for node, directory in town.directories.items())
    town.directories[THREE] = copy = town.directories[THREE].copy()
    copy.standing = standing_in(1, seats, THREE, copy.identity, copy.standing, copy.place)
    town.start(THREE)
    assert town.nodes[THREE].part.problem().startswith("the data directory of node 3 is a copy")


def test_a_data_directory_that_was_moved_is_good_when_all_others_say_so() -> None:
    town = Town(*MEMBERS)
    town.stop(*MEMBERS)
    town.directories = {node: directory.copy() for node, directory in town.directories.items()}
    town.start(ONE, TWO)
    town.wait()
    assert town.members() == []
    town.start(THREE)
    assert town.members() == [ONE, TWO, THREE]
    town.stop(ONE)
    town.start(ONE)
    assert town.members() == [ONE, TWO, THREE], "from now on this is its place"


def test_who_has_taken_part_and_must_not_have_ends_its_process() -> None:
    """The whole disk was set back, which no file shows, and whoever was up had been away."""
    town = Town(*MEMBERS)
    town.stop(TWO)
    copy = older_copy(town)
    copy.place = "here"
    town.directories[THREE] = copy
    town.stop(ONE)
    town.start(TWO, THREE)
    assert town.members() == [TWO, THREE], "nobody can know"
    town.nodes[THREE].write(100)
    town.stop(THREE)
    town.start(THREE)
    town.start(ONE)
    assert town.members() == [ONE, TWO], "it has more records than before, but not the same past"
    assert "does not remember its start number 2" in town.nodes[THREE].stopped


def test_an_introduction_that_was_held_up_condemns_nobody() -> None:
    town = Town(ONE, TWO)
    town.nodes[ONE].part.on_link(TWO, LinkState.UP)
    old = next(message for _, receiver, message in town.messages if receiver == TWO)
    town.settle()
    town.start(THREE)
    town.stop(ONE)
    town.start(ONE)
    town.nodes[TWO].part.on_introduction(old)
    town.settle()
    town.wait()
    assert town.members() == [ONE, TWO, THREE]
    assert town.friends(ONE) == [TWO, THREE]
    assert town.friends(TWO) == [ONE, THREE]


def test_a_last_word_of_a_process_that_had_forgotten_does_not_stick_to_the_next_one() -> None:
    """An older copy was started by mistake, and then the right directory; the copy's word comes late, or twice."""
    town = Town(*MEMBERS)
    copy = older_copy(town)
    right, town.directories[THREE] = town.directories[THREE], copy
    town.start(THREE)
    assert town.nodes[THREE].part.part is Part.FORGOTTEN
    town.nodes[THREE].part.on_link(ONE, LinkState.UP)
    late = next(message for _, receiver, message in town.messages if receiver == ONE)
    assert late.is_forgotten
    town.stop(THREE)
    town.directories[THREE] = right
    town.start(THREE)
    assert town.friends(ONE) == [TWO, THREE]
    town.nodes[ONE].part.on_introduction(late)
    town.wait()
    assert town.friends(ONE) == [TWO, THREE]
    assert town.friends(THREE) == [ONE, TWO]


def test_news_of_progress_that_overtake_an_introduction_condemn_nobody() -> None:
    """Node 1 had accepted node 3's last start on a full disk, so it does not remember that after a crash."""
    town = Town(*MEMBERS)
    town.stop(THREE)
    town.nodes[ONE].is_disk_stuck = True
    town.nodes[ONE].part.on_disk(DiskState.FULL)
    town.start(THREE)
    assert town.friends(THREE) == [ONE, TWO]
    three = town.nodes[THREE]
    three.part.on_link(ONE, LinkState.UP)
    late = next(message for _, receiver, message in town.messages if receiver == ONE)
    three.write(20)
    town.settle()
    town.stop(ONE)
    settle, town.settle = town.settle, lambda: None  # type: ignore[method-assign]
    town.start(ONE)
    town.nodes[ONE].sync()
    town.nodes[ONE].part.on_progress(THREE, three.writes.durable_record)
    town.nodes[ONE].part.on_introduction(late)
    settle()
    del town.settle
    town.wait()
    assert town.members() == [ONE, TWO, THREE]


def test_nobody_speaks_before_the_disk_knows_with_whom() -> None:
    town = Town(*MEMBERS)
    town.stop(THREE)
    town.nodes[ONE].is_disk_stuck = True
    town.start(THREE)
    assert town.friends(THREE) == [TWO]
    assert town.friends(ONE) == [TWO]
    town.nodes[ONE].is_disk_stuck = False
    town.settle()
    assert town.friends(THREE) == [ONE, TWO]


def test_on_full_disks_nodes_find_each_other_all_the_same() -> None:
    town = Town(*MEMBERS)
    town.stop(*MEMBERS)
    town.settle = lambda: None  # type: ignore[method-assign]
    town.start(*MEMBERS)
    del town.settle
    for node in town.nodes.values():
        node.is_disk_stuck = True
        node.part.on_disk(DiskState.FULL)
    town.settle()
    town.wait()
    assert [town.friends(node) for node in MEMBERS] == [[TWO, THREE], [ONE, THREE], [ONE, TWO]]
    for node in town.nodes.values():
        node.is_disk_stuck = False
        node.part.on_disk(DiskState.GOOD)
    town.wait()
    assert [town.friends(node) for node in MEMBERS] == [[TWO, THREE], [ONE, THREE], [ONE, TWO]]


def introduction(lives: Iterable[str], progress: int) -> Introduction:
    lives = tuple(lives)
    return Introduction(
        sender=TWO, identity="disk", founders=(), is_member=True, process="p", number=1, lives=lives,
        life_no=len(lives), progress=progress, takes_part=True,
    )  # fmt: skip


@pytest.mark.parametrize(
    ("lives", "progress", "missing"),
    [
        pytest.param("abc", 100, "", id="the same"),
        pytest.param("abcde", 170, "", id="further on"),
        pytest.param("abc", 99, "", id="in the same life, and newer news have overtaken this"),
        pytest.param("abcde", 99, "it had written 100 records", id="with fewer records"),
        pytest.param("ab", 170, "it had started 3 times", id="from before its last start"),
        pytest.param("abxyz", 170, "it does not remember its start number 3", id="from then, and started since"),
    ],
)
def test_a_peer_comes_back(lives: str, progress: int, missing: str) -> None:
    found = what_is_missing(PeerSeen(TWO, 3, "c", 100), introduction(lives, progress))
    assert found.startswith(missing)
    assert bool(found) == bool(missing)
