"""Protocol tests written as text, in the style of etcd/raft's interaction tests.

A script in `scripts/` consists of comments (`#`), commands (`$`) and the expected output of each command. The commands
are the `do_` methods of `Interpreter`. Nodes are given as `2` or `1,3`, and options as `name=value`. The prefix `quiet`
hides the output of a command that only sets the scene. Heartbeats are delivered like other messages, but never shown.

To fill in or update the output, run the following command, and review the diff::

    python -m tests.consensus.script_runner [FILE ...]
"""

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

from paxos_twisted.common.limits import Limits
from paxos_twisted.consensus import epaxos, multipaxos, primary_backup, records
from paxos_twisted.consensus.engine import DiskState, ReturnedBatch
from paxos_twisted.consensus.events import StepDownCause
from paxos_twisted.consensus.primary_backup.messages import ViewLogMessage
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.observability.traces.trace_templates import ROUTINE_MESSAGES, describe_message, format_slots
from paxos_twisted.protocol.command import NOOP, split_run
from tests.consensus.epaxos.helpers import EPaxosCluster
from tests.consensus.harness import EngineCluster, Envelope, Observer, Snapshot

SCRIPTS = sorted(Path(__file__).with_name("scripts").glob("*/*.txt"))

SETTINGS_TYPES = {
    "multipaxos": multipaxos.Settings,
    "epaxos": epaxos.Settings,
    "primary-backup": primary_backup.Settings,
}


def unwrap(message: Any) -> Any:
    """Return the Multi-Paxos message inside a message of the view log, or else the message itself."""
    return message.message if isinstance(message, ViewLogMessage) else message


def get_kind(message: Any) -> str:
    return type(unwrap(message)).__name__


class Transcript(Observer):
    """The activity of all nodes as lines of text."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.names = {NOOP: "no-op"}
        """The name of each encoded command."""

    def on_write(self, node: int, record: records.Record | Snapshot) -> None:
        self.lines.append(f"{node} writes {self._describe_record(record)}")

    def on_send(self, node: int, receivers: Sequence[int], message: Any) -> None:
        message = unwrap(message)
        if isinstance(message, ROUTINE_MESSAGES):
            return
        if isinstance(message, Snapshot):
            text = f"sends its snapshot at slot {message.slot}"
        else:
            text = describe_message(message, self._name_commands(message))
        self.lines.append(f"{node} -> {','.join(map(str, sorted(receivers)))} {get_kind(message)}: {text}")

    def on_apply(self, node: int, command: bytes) -> None:
        self.lines.append(f"{node} applies {self.names[command]}")

    def on_return(self, node: int, returned: ReturnedBatch) -> None:
        outcome = "outcome unknown" if returned.proposed else "not proposed"
        self.lines.append(f"{node} returns {self._name_commands(returned.batch)}: {returned.reason}, {outcome}")

    def _name_commands(self, carrier: Any) -> str:
        body = getattr(carrier, "values", None) or getattr(carrier, "body", None)
        commands = split_run(body, carrier.count) if body else ()
        return " ".join(self.names.get(command, "a view") for command in commands)

    def _describe_record(self, record: Any) -> str:
        commands = self._name_commands(record)
        match record:
            case records.ViewLogRecord():
                return f"{self._describe_record(record.record)} (view log)"
            case records.PromiseRecord():
                text = f"round {record.rnd}"
            case records.VoteRecord():
                text = f"{commands} in {format_slots(record.slot, record.count)}, round {record.rnd}"
            case records.DecisionRecord():
                text = f"{commands} in {format_slots(record.slot, record.count)}"
            case records.AppendRecord():
                text = f"{commands} in {format_slots(record.slot, record.count)}, view {record.view_number}"
            case records.AduRecord():
                text = f"decided up to slot {record.adu}"
            case records.ViewEnteredRecord() | records.ViewSnapshotRecord():
                text = f"view {record.view_number}, members {list(record.members)}"
            case records.InstanceRecord():
                status = ("unknown", "pre-accepted", "accepted", "committed")[record.status]
                value = " as a no-op" if record.is_noop else ""
                text = f"{record.replica}.{record.slot} is {status}{value}, ballot {record.bal}"
            case records.CommitBatchRecord():
                text = ", ".join(f"{replica}.{slot}" for replica, slot, *_ in record.commits)
            case records.DepsPromiseRecord():
                text = f"at least {list(record.deps)}"
            case _:
                text = f"up to slot {record.slot}"
        return f"{type(record).__name__}: {text}"


class Interpreter:
    """Executor of the commands of one script."""

    cluster: EngineCluster

    def __init__(self) -> None:
        self.transcript = Transcript()
        self._held: list[Envelope] = []

    def execute(self, line: str) -> list[str]:
        """Run one command and return its output."""
        name, *words = line.removeprefix("quiet ").split()
        options = dict(word.split("=") for word in words if "=" in word)
        self.transcript.lines = []
        getattr(self, f"do_{name}")(*(word for word in words if "=" not in word), **options)
        return [] if line.startswith("quiet ") else self.transcript.lines

    def do_cluster(self, engine: str, nodes: str = "3", **options: Any) -> None:
        """Start and connect the nodes. The options override the engine's default `Settings` and `Limits`."""
        settings_type = SETTINGS_TYPES[engine]
        limits = {name: options.pop(name) for name in Limits.__struct_fields__ if name in options}
        assert options.keys() <= set(settings_type.__struct_fields__), f"unknown setting in {list(options)}"
        settings = msgspec.convert(options | {"limits": limits}, settings_type, strict=False)
        if engine == "epaxos":
            self.cluster = EPaxosCluster(int(nodes), settings=settings)
        else:
            self.cluster = EngineCluster(engine, int(nodes), settings)
        self.cluster.observer = self.transcript

    def do_propose(self, node: str, *names: str) -> None:
        """Propose a batch of commands such as `x1`. Commands with the same first letter interfere."""
        commands = [self.cluster.make_command(ord(name[0])) for name in names]
        self.transcript.names.update(zip(commands, names, strict=True))
        self.cluster.submit(int(node), *commands)

    def do_prefer(self, leader: str, followers: str) -> None:
        """Tell the leader that these followers have waiting clients, so that it shares its votes with them."""
        self.cluster[int(leader)].prefer_receivers(tuple(self._parse_nodes(followers)), may_share_votes=True)

    def do_resign(self, leader: str) -> None:
        """Make the leader step down, as `paxosctl move-leader` does."""
        self.cluster[int(leader)].resign(StepDownCause.REQUESTED)
        self.cluster.drain(int(leader))

    def do_deliver(self, kinds: str = "", src: str = "", dst: str = "") -> None:
        """Deliver the matching messages that are in flight now. There must be at least one."""
        for delivered, index in enumerate(self._select_messages(kinds, src, dst)):
            self.cluster.deliver(index - delivered)

    def do_drop(self, kinds: str = "", src: str = "", dst: str = "") -> None:
        """Drop the matching messages that are in flight now. There must be at least one."""
        for index in reversed(self._select_messages(kinds, src, dst)):
            del self.cluster.in_flight[index]

    def do_hold(self, kinds: str = "", src: str = "", dst: str = "") -> None:
        """Delay the matching messages that are in flight now, until `release`. There must be at least one."""
        self._held += [self.cluster.in_flight[index] for index in self._select_messages(kinds, src, dst)]
        self.do_drop(kinds, src, dst)

    def do_release(self) -> None:
        """Put the held messages back in flight."""
        self.cluster.in_flight += self._held
        self._held.clear()

    def do_sync(self, nodes: str) -> None:
        """Complete the writes that are pending now. Each node must have at least one."""
        for node in self._parse_nodes(nodes):
            count = len(self.cluster.hosts[node].pending_writes)
            assert count, f"node {node} has no pending write"
            for _ in range(count):
                self.cluster.sync(node)

    def do_tick(self, nodes: str = "", ms: str = str(TICK_MS)) -> None:
        """Advance the nodes' clocks without delivering or syncing anything."""
        for _ in range(0, int(ms), TICK_MS):
            self.cluster.tick(*self._parse_nodes(nodes))

    def do_run(self, nodes: str = "", ms: str = "0", drop: str = "") -> None:
        """Sync and deliver everything while the nodes' clocks advance, losing new messages of the kinds in `drop`."""
        self.cluster.should_drop = lambda _, message: get_kind(message) in drop.split(",")
        self.cluster.deliver_all()
        for _ in range(0, int(ms), TICK_MS):
            self.do_tick(nodes)
            self.cluster.deliver_all()
        self.cluster.should_drop = None

    def do_crash(self, nodes: str) -> None:
        """Kill the nodes, which lose their pending writes."""
        for node in self._parse_nodes(nodes):
            self.cluster.crash(node)

    def do_corrupt(self, node: str, kind: str) -> None:
        """Corrupt the oldest record of a kind, or the `Snapshot`, on a node's disk. The node notices when it starts."""
        host = self.cluster.hosts[int(node)]
        if kind == "Snapshot":
            host.snapshot = Snapshot()
        else:
            host.corrupt([type(record).__name__ for record in host.records].index(kind))

    def do_fill(self, nodes: str) -> None:
        """Report to the nodes that their disks are full."""
        for node in self._parse_nodes(nodes):
            self.cluster[node].on_disk(DiskState.FULL)
            self.cluster.drain(node)

    def do_hang(self, nodes: str) -> None:
        """Make the nodes' disks hang, so that `run` no longer completes their writes."""
        for node in self._parse_nodes(nodes):
            self.cluster.hosts[node].is_disk_stuck = True

    def do_start(self, nodes: str) -> None:
        """Start the nodes from their disks."""
        for node in self._parse_nodes(nodes):
            self.cluster.start(node)

    def do_isolate(self, nodes: str) -> None:
        """Lose all messages to and from each of the nodes, until `heal`."""
        for node in self._parse_nodes(nodes):
            self.cluster.isolate(node)

    def do_heal(self) -> None:
        """Reconnect all nodes."""
        self.cluster.heal()

    def do_snapshot(self, nodes: str) -> None:
        """Write a snapshot. Each node compacts its log once the snapshot is synced."""
        for node in self._parse_nodes(nodes):
            self.cluster.take_snapshot(node)

    def do_offer(self, node: str, receivers: str) -> None:
        """Send a snapshot, as a node does in reply to a request that may have been delayed."""
        self.cluster.send_snapshot(int(node), self._parse_nodes(receivers))

    def do_expect(self, nodes: str, *names: str) -> None:
        """Assert that each node has applied exactly these commands. Rewriting a script cannot change this."""
        for node in self._parse_nodes(nodes):
            applied = tuple(self.transcript.names[command] for command in self.cluster.hosts[node].applied)
            assert applied == names, f"node {node} has applied {applied}"

    def _parse_nodes(self, nodes: str) -> list[int]:
        return [int(node) for node in nodes.split(",")] if nodes else self.cluster.ids

    def _select_messages(self, kinds: str, src: str, dst: str) -> list[int]:
        indexes = [
            index
            for index, envelope in enumerate(self.cluster.in_flight)
            if (not kinds or get_kind(envelope.message) in kinds.split(","))
            and envelope.src in self._parse_nodes(src)
            and envelope.dst in self._parse_nodes(dst)
        ]
        assert indexes, "no such message is in flight"
        return indexes


def run_script(text: str) -> str:
    """Run a script, and return it with the actual output in place of the expected output."""
    interpreter, lines = Interpreter(), []
    for number, line in enumerate(text.splitlines(), 1):
        if not line[:1].isdigit():
            lines.append(line)
        try:
            if line.startswith("$ "):
                lines += interpreter.execute(line[2:])
            else:
                assert not line or line[0] in "#123456789", "expected a comment, a command or output"
        except Exception as error:
            error.add_note("\n".join([f"The script failed at line {number}:", *lines, *interpreter.transcript.lines]))
            raise
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    for path in map(Path, sys.argv[1:] or SCRIPTS):
        path.write_text(run_script(path.read_text()))
