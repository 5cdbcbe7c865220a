"""A PySyncObj node: `python -m benchmarks.systems.pysyncobj_node DURABILITY DIRECTORY CONTROL SELF OTHER…`.

DURABILITY is `memory` (no journal, the PySyncObj default) or `synced` (a journal file that is fsynced before any
message that depends on it, as in the other systems).

PySyncObj has no client protocol, so a writer must itself be a node; pass `-` as SELF for a non-voting one. The load
loops therefore run inside the node, which exchanges requests and reports as JSON lines on the local port CONTROL.
"""

import select
import socket
import sys
import time
from pathlib import Path
from typing import Any

import msgspec
from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf
from pysyncobj.batteries import ReplDict
from pysyncobj.poller import POLL_EVENT_TYPE
from pysyncobj.transport import TCPTransport

MEMORY, SYNCED = "memory", "synced"
NO_VOTE = "-"

PERIOD_S = 0.005
"""Interval between AppendEntries messages. The default of 0.1 s adds that much latency to every command."""
TICK_S = 0.005
"""Maximum time for which one tick blocks on I/O."""
PATIENCE_S = 30.0

SPEAKING = frozenset({"append_entries", "next_node_idx"})
"""Message types that imply that the sender's journal is durable. The leader counts its own vote on sending."""


class Order(msgspec.Struct):
    """A request received on the control port."""

    kind: str
    """One of "leader", "load" or "outage"."""
    loops: int = 1
    keys: int = 1
    """Number of keys that a load cycles through. In an outage test, each loop uses its own key."""
    value_bytes: int = 16
    seconds: float = 0.0
    """Duration of a load, or the timeout of an outage test."""
    after: int = 0
    """Successes per loop that end an outage test, counted from the byte that signals the leader's crash."""


class Report(msgspec.Struct):
    """The reply to a control request."""

    leader: str | None = None
    """The leader's address as `host:port`."""
    seconds: float = 0.0
    rtts_s: list[float] = []
    moments: list[list[float]] = []
    """Reply times of each loop in an outage test, from `time.perf_counter`, which is consistent across processes."""
    trouble: str | None = None


class _Sync:
    """Hooks that fsync the journal before the transport sends a message that depends on it."""

    def __init__(self) -> None:
        self.journal: Any = None
        self.is_behind = False

    def transport(self, sync_obj: Any, self_node: Any, others: Any) -> Any:
        """Create the wrapped transport. This method is passed to PySyncObj as `transportClass`."""
        made = TCPTransport(sync_obj, self_node, others)
        send = made.send

        def synced_send(node: Any, message: Any) -> Any:
            if self.is_behind and message["type"] in SPEAKING:
                self.is_behind = False
                self.journal.flush()
            return send(node, message)

        made.send = synced_send
        return made

    def watch(self, journal: Any) -> None:
        """Wrap the journal so that each append marks it as dirty."""
        self.journal = journal
        add = journal.add

        def watched_add(*record: Any) -> None:
            self.is_behind = True
            add(*record)

        journal.add = watched_add


class Node:
    """A PySyncObj node with an embedded load generator."""

    def __init__(self, durability: str, directory: str, own: str, others: list[str]) -> None:
        more: dict[str, Any] = {} if durability == MEMORY else {"journalFile": str(Path(directory) / "journal")}
        if own != NO_VOTE:
            more["bindAddress"] = own  # The default is to bind to all interfaces.
        conf = SyncObjConf(autoTick=False, appendEntriesPeriod=PERIOD_S, connectionRetryTime=0.1, **more)
        self.values = ReplDict()
        sync = _Sync()
        transport = sync.transport if durability == SYNCED else TCPTransport
        name = None if own == NO_VOTE else own
        self.node: Any = SyncObj(name, others, conf, [self.values], transportClass=transport)
        if durability == SYNCED:
            sync.watch(self.node._SyncObj__raftLog)  # The journal has no public accessor.

    def serve(self, control: socket.socket) -> None:
        """Run the event loop and handle control requests until the process is killed."""
        waiting = False

        def note(descriptor: int, event: int) -> None:
            nonlocal waiting
            waiting = True

        self.node._poller.subscribe(control.fileno(), note, POLL_EVENT_TYPE.READ)
        while True:
            self.node.doTick(TICK_S)
            if waiting:
                waiting = False
                with control.accept()[0] as connection, connection.makefile("rwb") as file:
                    self._obey(connection, file)

    def _obey(self, connection: socket.socket, file: Any) -> None:
        """Handle the single request on a control connection."""
        order = msgspec.json.decode(file.readline(), type=Order)
        if order.kind == "leader":
            leader = self.node._getLeader()
            report = Report(leader=None if leader is None else leader.address)
        elif order.kind == "load":
            report = self._load(order)
        else:
            report = self._outage(order, connection)
        file.write(msgspec.json.encode(report) + b"\n")

    def _load(self, order: Order) -> Report:
        """Run a closed loop with `request.loops` commands in flight."""
        value, rtts, errors = "v" * order.value_bytes, list[float](), list[int]()
        open_requests = key = 0

        def submit() -> None:
            nonlocal open_requests, key
            open_requests += 1
            key = (key + 1) % order.keys
            sent_at = time.perf_counter()

            def answered(_: object, error: int) -> None:
                nonlocal open_requests
                open_requests -= 1
                now = time.perf_counter()
                if error != FAIL_REASON.SUCCESS:
                    errors.append(error)
                    return
                rtts.append(now - sent_at)
                if now < deadline:
                    submit()

            self.values.set(f"k{key:04d}", value, callback=answered)

        start = time.perf_counter()
        deadline = start + order.seconds
        for _ in range(order.loops):
            submit()
        while open_requests and not errors and time.perf_counter() < deadline + PATIENCE_S:
            self.node.doTick(TICK_S)
        seconds = time.perf_counter() - start
        if errors:
            return Report(trouble=f"PySyncObj refuses a command: reason {errors[0]}")
        if open_requests:
            return Report(trouble=f"PySyncObj has not answered {open_requests} commands")
        return Report(seconds=seconds, rtts_s=rtts)

    def _outage(self, order: Order, connection: socket.socket) -> Report:
        """Run loops that retry immediately, until all of them have recovered from the leader's crash."""
        moments: list[list[float]] = [[] for _ in range(order.loops)]

        def submit(loop: int) -> None:
            def answered(_: object, error: int) -> None:
                if error == FAIL_REASON.SUCCESS:
                    moments[loop].append(time.perf_counter())
                if not is_over:
                    submit(loop)

            self.values.set(f"k{loop:04d}", "v" * order.value_bytes, callback=answered)

        is_over = False
        for loop in range(order.loops):
            submit(loop)
        marked_at: float | None = None
        deadline = time.perf_counter() + order.seconds
        while not is_over:
            self.node.doTick(TICK_S)
            if marked_at is None and select.select([connection], [], [], 0)[0]:
                connection.recv(1)
                marked_at = time.perf_counter()
            is_back = marked_at is not None and all(
                len(served) > order.after and served[-order.after] > marked_at for served in moments
            )
            is_over = is_back or time.perf_counter() >= deadline
        return Report(moments=moments, trouble=None if is_back else "not every loop was served again")


def main() -> None:
    """Run the node until it is killed."""
    durability, directory, port, own, *others = sys.argv[1:]
    with socket.create_server(("127.0.0.1", int(port))) as control:
        Node(durability, directory, own, others).serve(control)


if __name__ == "__main__":
    main()
