"""The listing of decided slots for `POST /admin/log`."""

from collections.abc import Iterator
from typing import Any, Final
from zlib import crc32

from paxos_twisted.admin.schemas import LogEntry, LogPage
from paxos_twisted.common.types import NO_CLIENT, Slot
from paxos_twisted.consensus.base.base_replica import LogReplica
from paxos_twisted.observability.traces.trace_formatter import AnyCommand, describe_command
from paxos_twisted.protocol.command import split_run
from paxos_twisted.replica.driver import Driver
from paxos_twisted.statemachine.metadata import ApplicationMetadata

PAGE_ENTRIES_MAX: Final = 1000
PAGE_BYTES_MAX: Final = 1 << 20
"""Size of the decoded runs at which a page ends, so that a request does not stall the reactor."""

FIELD_CHARACTERS_MAX: Final = 256
"""Length at which a field is cut. Keys often differ only at their end, so this is much more than a trace shows."""


def list_log(driver: Driver, first: Slot, stop: Slot) -> LogPage:
    """Return one page of the applied slots from `first` to before `stop`, skipping those that are compacted."""
    state = driver.state
    stop = min(stop, state.applied + 1)
    entries: list[LogEntry] = []
    size = 0
    for run in _iter_runs(driver, first):
        if run.slot >= stop or size >= PAGE_BYTES_MAX or len(entries) == PAGE_ENTRIES_MAX:
            break
        size += len(run.body)
        commands = state.decode_run(run.slot, run.count, run.body)
        encoded = split_run(run.body, run.count)
        slots = range(max(first, run.slot), min(stop, run.slot + run.count))[: PAGE_ENTRIES_MAX - len(entries)]
        for slot in slots:
            index = slot - run.slot
            entries.append(_make_entry(state.application, slot, commands[index], crc32(encoded[index])))
    return LogPage(driver.tail.log_id, entries)


def _iter_runs(driver: Driver, first: Slot) -> Iterator[Any]:
    """Yield the retained runs from the one that contains `first`. Only an engine's log survives restarts."""
    engine = driver.engine
    if isinstance(engine, LogReplica):
        slot = max(first, engine.first_log_slot)
        while (run := engine.runs.find(slot)) is not None:
            yield run
            slot = run.slot + run.count
    else:
        yield from driver.tail.get_runs_after(max(first, driver.tail.first_slot) - 1) or ()


def _make_entry(application: ApplicationMetadata, slot: Slot, command: AnyCommand, checksum: int) -> LogEntry:
    if command is None:
        return LogEntry(slot, describe_command(application, command), checksum)
    if command.client == NO_CLIENT:
        return LogEntry(slot, f"internal: {type(command).__name__}", checksum)
    description = describe_command(application, command, FIELD_CHARACTERS_MAX)
    return LogEntry(slot, description, checksum, f"{command.client:016x}", command.seq)
