"""The `kafka` workload: append-only logs with consumer offsets [Maelstrom, doc/workloads.md].

Unless it is grading, the checker reports only anomalies that Maelstrom also reports. In particular:

- Offsets may be sparse, polls may be stale, and committed offsets are not checked.
- Every error is indeterminate, whatever its code, and ends the client's session.
- A poll and the commit of its offsets are one operation, so a poll proves nothing unless its commit succeeds.
- `list_committed_offsets` assigns keys to the client. Ordering guarantees for the other keys end there.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from random import Random
from typing import Any, ClassVar, Final, NamedTuple

from paxos_twisted.common.sanitize import quote_value
from paxos_twisted_lab.maelstrom.history import Call, InvalidHistoryError, Json
from paxos_twisted_lab.maelstrom.keys import ACTIVE_KEYS, KeyPool, batch_keys
from paxos_twisted_lab.maelstrom.services import SERVICES
from paxos_twisted_lab.maelstrom.workloads import DEFAULT_OPTIONS, QueueWorkload, Reply, WorkloadOptions

REASSIGN_PROBABILITY: Final = 0.05

NO_OFFSET: Final = (0, -1)
"""Placeholders that programs commonly list for a key without a committed offset."""


class SendReply(Reply):
    """The body of `send_ok`."""

    offset: int


class PollReply(Reply):
    """The body of `poll_ok`."""

    msgs: dict[str, list[tuple[int, Any]] | None]


class OffsetsReply(Reply):
    """The body of `list_committed_offsets_ok`."""

    offsets: dict[str, int]


class Entry(NamedTuple):
    """A message's position in a log, according to one send or poll."""

    key: str
    offset: int
    value: Any
    call: Call


class Kafka(QueueWorkload):
    """A workload in which every client both produces and consumes messages."""

    name = "kafka"
    description = "replicate append-only logs"
    reply_fields: ClassVar = {
        "send": "offset",
        "poll": "msgs",
        "commit_offsets": "",
        "list_committed_offsets": "offsets",
    }
    reply_schemas: ClassVar = {
        "send": SendReply,
        "poll": PollReply,
        "commit_offsets": Reply,
        "list_committed_offsets": OffsetsReply,
    }
    follow_up_types = ("commit_offsets",)
    nemeses = ("none", "delay")
    services = SERVICES

    def __init__(self, rng: Random, options: WorkloadOptions = DEFAULT_OPTIONS) -> None:
        super().__init__(rng, options)
        self._keys = KeyPool(rng)
        self._positions: defaultdict[int, dict[str, int]] = defaultdict(dict)
        """The next offset to poll, by client and assigned key."""
        self._uncommitted: dict[int, dict[str, int]] = {}
        """The offsets that each client must commit with its next request."""
        self._acknowledged: defaultdict[str, list[int]] = defaultdict(list)
        """The offsets of successful sends, by key."""
        self._is_draining = False

    def generate(self, client: int) -> Json:
        """Return the commit for the client's last poll, or else a send, a poll or a new assignment."""
        if offsets := self._uncommitted.pop(client, None):
            return {"type": "commit_offsets", "offsets": offsets}
        positions = self._positions[client]
        if self._is_draining:
            keys = [key for key, sent in self._acknowledged.items() if max(sent) >= positions.get(key, 0)]
            self.rng.shuffle(keys)
            return {"type": "poll", "offsets": {key: positions.get(key, 0) for key in keys[:ACTIVE_KEYS]}}
        if self.rng.random() < 0.5:
            key, value = self._keys.generate_write()
            return {"type": "send", "key": str(key), "msg": value}
        keys = list(map(str, self._keys.active))
        if self.rng.random() < (0.5 if positions.keys().isdisjoint(keys) else REASSIGN_PROBABILITY):
            return {"type": "list_committed_offsets", "keys": self.rng.sample(keys, self.rng.randint(1, len(keys)))}
        return {"type": "poll", "offsets": dict(positions)}

    def on_complete(self, call: Call) -> None:
        """Advance the client's positions. As in Maelstrom, a newly assigned key starts at offset 0."""
        positions = self._positions[call.client]
        if not call.is_ok:
            if not self._is_draining:
                positions.clear()
        elif call.kind == "list_committed_offsets":
            self._positions[call.client] = {key: positions.get(key, 0) for key in call.body["keys"]}
        for key, offset, _, _ in _list_entries(call):
            if call.kind == "send":
                self._acknowledged[key].append(offset)
            else:
                positions[key] = max(positions.get(key, 0), offset + 1)
                offsets = self._uncommitted.setdefault(call.client, {})
                offsets[key] = max(offsets.get(key, 0), offset)

    def is_update(self, call: Call) -> bool:
        return call.kind == "send"

    def rewind(self) -> None:
        self._is_draining = True
        self._positions.clear()

    def resume(self) -> None:
        self._is_draining = False
        self._positions.clear()

    def measure_backlog(self, client: int) -> int:
        """Count two requests, a poll and a commit, for each unread message, and one for a pending commit."""
        positions = self._positions[client]
        unread = sum(offset >= positions.get(key, 0) for key, sent in self._acknowledged.items() for offset in sent)
        return 2 * unread + (client in self._uncommitted)

    def check(self, calls: Sequence[Call]) -> None:
        """Check that all clients agree on the logs, and that each client moves through them in order."""
        sessions = list(_split_sessions(calls))
        sent = {(call.body["key"], call.body["msg"]) for call in calls if call.kind == "send"}
        logs = _build_logs([entry for session in sessions for call in session for entry in _list_entries(call)], sent)
        for session in sessions:
            _check_sends(session)
            _check_polls(session, logs)
        if self.options.is_grading:
            _check_listed_offsets(calls, calls, tolerated=(None, *NO_OFFSET))

    def generate_final_reads(self, calls: Sequence[Call]) -> list[Json]:
        """When grading, list the offset of every key that has an acknowledged commit."""
        if not self.options.is_grading:
            return []
        commits = [call for call in calls if call.kind == "commit_offsets" and call.is_ok]
        batches = batch_keys(key for call in commits for key in call.body["offsets"])
        return [{"type": "list_committed_offsets", "keys": keys} for keys in batches]

    def check_final_reads(self, calls: Sequence[Call], final_reads: Sequence[Call]) -> None:
        """Check that every node lists a committed offset for each key."""
        _check_listed_offsets(calls, final_reads, tolerated=())

    def check_drained(self, calls: Sequence[Call], nodes: Sequence[str] = ()) -> None:
        entries = [entry for call in calls for entry in _list_entries(call)]
        polled = [entry for entry in entries if entry.call.kind == "poll"]
        seen = {(entry.key, entry.value) for entry in polled if type(entry.value) is int}
        for entry in entries:
            if entry.call.kind == "send" and (entry.key, entry.value) not in seen:
                text = f"{entry.value} was acknowledged at offset {entry.offset}, but no poll returned it"
                later = [other for other in polled if other.key == entry.key and other.offset > entry.offset]
                raise _make_error("lost write" if later else "unseen write", text, entry, *later[-1:])
        for node in nodes if self.options.is_grading else ():
            returned = {(entry.key, entry.offset) for entry in polled if entry.call.node == node}
            for entry in entries:
                if entry.call.kind == "send" and (entry.key, entry.offset) not in returned:
                    text = f"{entry.value} was acknowledged at offset {entry.offset}, but {node} never returned it"
                    raise _make_error("unreplicated write", text, entry)


def _check_listed_offsets(calls: Sequence[Call], reads: Sequence[Call], tolerated: Sequence[int | None]) -> None:
    """Check that each offset that `reads` list is committed in `calls` or tolerated. None stands for an omitted key.

    Any commit will do, because clients also commit lower offsets, and a program may keep the highest or the latest.
    """
    commits: defaultdict[str, dict[int, Call]] = defaultdict(dict)
    for call in calls:
        if call.kind == "commit_offsets":
            for key, offset in call.body["offsets"].items():
                commits[key][offset] = call
    for read in reads:
        if read.kind == "list_committed_offsets" and read.reply is not None and read.is_ok:
            for key in read.body["keys"]:
                offset = read.reply["offsets"].get(key)
                if offset not in commits[key] and offset not in tolerated:
                    listed = "none, despite a commit" if offset is None else f"{offset}, which no client committed"
                    text = f"wrong committed offset in log {quote_value(key)}: {read.node} listed {listed}"
                    earlier = [call for call in commits[key].values() if call.is_ok and call.start_ns <= read.start_ns]
                    raise InvalidHistoryError(text, [*earlier[-1:], read])


def _list_entries(call: Call) -> list[Entry]:
    if call.reply is not None and call.is_ok:
        if call.kind == "send":
            return [Entry(call.body["key"], call.reply["offset"], call.body["msg"], call)]
        if call.kind == "poll":
            logs = call.reply["msgs"].items()
            return [Entry(key, offset, value, call) for key, pairs in logs for offset, value in pairs or ()]
    return []


def _split_sessions(calls: Sequence[Call]) -> Iterator[list[Call]]:
    """Yield each client's runs of successful requests, without the polls whose commit failed or is pending."""
    sessions: defaultdict[int, list[Call]] = defaultdict(list)
    uncommitted: dict[int, Call] = {}
    for call in calls:
        poll = uncommitted.pop(call.client, None)
        if not call.is_ok:
            yield sessions.pop(call.client, [])
        elif call.kind == "poll" and _list_entries(call):
            uncommitted[call.client] = call
        else:
            sessions[call.client].append(poll or call)
    yield from sessions.values()


def _build_logs(entries: Sequence[Entry], sent: set[tuple[str, int]]) -> dict[str, list[Entry]]:
    """Return each key's entries in offset order, and check that offsets and sent values correspond one to one."""
    by_offset: dict[tuple[str, int], Entry] = {}
    by_value: dict[tuple[str, int], Entry] = {}
    for entry in sorted(entries, key=lambda entry: (entry.call.kind != "send", entry.call.start_ns)):
        key, offset, value, _ = entry
        if type(value) is not int or (key, value) not in sent:
            raise _make_error("unexpected message", f"no client sent {quote_value(value)}", entry)
        if (first := by_offset.setdefault((key, offset), entry)).value != value:
            raise _make_error("inconsistent offsets", f"offset {offset} holds {first.value} and {value}", first, entry)
        if (first := by_value.setdefault((key, value), entry)).offset != offset:
            raise _make_error("duplicate", f"{value} is at offsets {first.offset} and {offset}", first, entry)
    logs = defaultdict(list)
    for (key, _offset), entry in sorted(by_offset.items()):
        logs[key].append(entry)
    return logs


def _check_sends(session: Sequence[Call]) -> None:
    latest: dict[str, Entry] = {}
    for call in session:
        if call.kind == "list_committed_offsets":
            latest = {key: entry for key, entry in latest.items() if key in call.body["keys"]}
        elif call.kind == "send":
            [entry] = _list_entries(call)
            if previous := latest.get(entry.key):
                _check_increasing(previous, entry)
            latest[entry.key] = entry


def _check_polls(session: Sequence[Call], logs: dict[str, list[Entry]]) -> None:
    latest: dict[str, Entry] = {}
    for call in session:
        if call.kind == "list_committed_offsets":
            latest = {key: entry for key, entry in latest.items() if key in call.body["keys"]}
        elif call.kind == "poll" and call.reply is not None:
            for key, pairs in call.reply["msgs"].items():
                # Maelstrom does not compare polls across an empty list of messages, or across a rewind.
                if key in latest and (not pairs or call.body["offsets"].get(key) != latest[key].offset + 1):
                    del latest[key]
            for entry in _list_entries(call):
                if previous := latest.get(entry.key):
                    _check_increasing(previous, entry)
                    _check_adjacent(previous, entry, logs[entry.key])
                latest[entry.key] = entry


def _check_increasing(previous: Entry, entry: Entry) -> None:
    if entry.offset <= previous.offset:
        text = f"c{entry.call.client} received offset {entry.offset} after offset {previous.offset}"
        raise _make_error(f"nonmonotonic {entry.call.kind}", text, previous, entry)


def _check_adjacent(previous: Entry, entry: Entry, log: Sequence[Entry]) -> None:
    expected = log[bisect_right(log, previous.offset, key=lambda other: other.offset)]
    if expected.offset != entry.offset:
        text = (
            f"c{entry.call.client} received offset {previous.offset} and then {entry.offset}, "
            f"but offset {expected.offset} holds {expected.value}"
        )
        raise _make_error("poll skip", text, expected, previous, entry)


def _make_error(anomaly: str, text: str, *entries: Entry) -> InvalidHistoryError:
    calls = list({id(entry.call): entry.call for entry in entries}.values())
    return InvalidHistoryError(f"{anomaly} in log {quote_value(entries[0].key)}: {text}", calls, [entries[0].value])
