"""A PySyncObj node: `python -m benchmarks.systems.pysyncobj_node DIRECTORY CONTROL SELF OTHER…`.

The journal is fsynced before any message that depends on it, as in the other systems.

PySyncObj has no client protocol, so a writer must itself be a node; pass `-` as SELF for a non-voting one. The load
loops therefore run inside the node, which exchanges requests and reports as JSON lines on the local port CONTROL.
"""

import os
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

NON_VOTING = "-"

APPEND_PERIOD_S = 0.005
"""Interval between AppendEntries messages. The default of 0.1 s adds that much latency to every command."""
TICK_S = 0.005
"""Maximum time for which one tick blocks on I/O."""
TIMEOUT_S = 30.0

DURABLE_MESSAGE_TYPES = frozenset({"append_entries", "next_node_idx"})
"""Message types that imply that the sender's journal is durable. The leader counts its own vote on sending."""


class ControlRequest(msgspec.Struct):
    """A request received on the control port."""

    kind: str
    """Either "leader" or "load"."""
    loops: int = 1
    keys: int = 1
    """Number of keys that a load cycles through."""
    value_bytes: int = 16
    seconds: float = 0.0


class Report(msgspec.Struct):
    """The reply to a control request."""

    leader: str | None = None
    """The leader's address as `host:port`."""
    seconds: float = 0.0
    rtts_s: list[float] = []
    error: str | None = None


class _JournalSyncer:
    """Hooks that fsync the journal before the transport sends a message that depends on it."""

    def __init__(self) -> None:
        self.journal: Any = None
        self.is_dirty = False

    def create_transport(self, sync_obj: Any, self_node: Any, peers: Any) -> Any:
        """Create the wrapped transport. This method is passed to PySyncObj as `transportClass`."""
        tcp_transport = TCPTransport(sync_obj, self_node, peers)
        send = tcp_transport.send

        def synced_send(node: Any, message: Any) -> Any:
            if self.is_dirty and message["type"] in DURABLE_MESSAGE_TYPES:
                self.is_dirty = False
                self.journal.flush()
            return send(node, message)

        tcp_transport.send = synced_send
        return tcp_transport

    def watch(self, journal: Any) -> None:
        """Wrap the journal so that each append marks it as dirty."""
        self.journal = journal
        add = journal.add

        def watched_add(*record: Any) -> None:
            self.is_dirty = True
            add(*record)

        journal.add = watched_add


class Node:
    """A PySyncObj node with an embedded load generator."""

    def __init__(self, directory: str, address: str, peers: list[str]) -> None:
        options: dict[str, Any] = {"journalFile": str(Path(directory) / "journal")}
        if address != NON_VOTING:
            options["bindAddress"] = address  # The default is to bind to all interfaces.
        conf = SyncObjConf(autoTick=False, appendEntriesPeriod=APPEND_PERIOD_S, connectionRetryTime=0.1, **options)
        self.values = ReplDict()
        sync = _JournalSyncer()
        name = None if address == NON_VOTING else address
        self.node: Any = SyncObj(name, peers, conf, [self.values], transportClass=sync.create_transport)
        sync.watch(self.node._SyncObj__raftLog)  # The journal has no public accessor.

    def serve(self, control: socket.socket) -> None:
        """Run the event loop and handle control requests until the process is killed."""
        has_connection = False

        def on_readable(descriptor: int, event: int) -> None:
            nonlocal has_connection
            has_connection = True

        self.node._poller.subscribe(control.fileno(), on_readable, POLL_EVENT_TYPE.READ)
        while True:
            self.node.doTick(TICK_S)
            if has_connection:
                has_connection = False
                with control.accept()[0] as connection, connection.makefile("rwb") as file:
                    self._handle_request(file)

    def _handle_request(self, file: Any) -> None:
        """Handle the single request on a control connection."""
        request = msgspec.json.decode(file.readline(), type=ControlRequest)
        if request.kind == "leader":
            leader = self.node._getLeader()
            report = Report(leader=None if leader is None else leader.address)
        else:
            report = self._run_load(request)
        file.write(msgspec.json.encode(report) + b"\n")

    def _run_load(self, request: ControlRequest) -> Report:
        """Run a closed loop with `request.loops` commands in flight."""
        values = [os.urandom(request.value_bytes) for _ in range(request.keys)]
        rtts, errors = list[float](), list[int]()
        in_flight = key = 0

        def submit() -> None:
            nonlocal in_flight, key
            in_flight += 1
            key = (key + 1) % request.keys
            sent_at = time.perf_counter()

            def on_reply(_: object, error: int) -> None:
                nonlocal in_flight
                in_flight -= 1
                now = time.perf_counter()
                if error != FAIL_REASON.SUCCESS:
                    errors.append(error)
                    return
                rtts.append(now - sent_at)
                if now < deadline:
                    submit()

            self.values.set(f"k{key:04d}", values[key], callback=on_reply)

        start = time.perf_counter()
        deadline = start + request.seconds
        for _ in range(request.loops):
            submit()
        while in_flight and not errors and time.perf_counter() < deadline + TIMEOUT_S:
            self.node.doTick(TICK_S)
        seconds = time.perf_counter() - start
        if errors:
            return Report(error=f"PySyncObj rejected a command: reason {errors[0]}")
        if in_flight:
            return Report(error=f"{in_flight} PySyncObj commands timed out")
        return Report(seconds=seconds, rtts_s=rtts)


def main() -> None:
    """Run the node until it is killed."""
    directory, port, address, *peers = sys.argv[1:]
    with socket.create_server(("127.0.0.1", int(port))) as control:
        Node(directory, address, peers).serve(control)


if __name__ == "__main__":
    main()
