"""Reduced limits, with which a few hundred commands exercise code that real nodes reach only after millions."""

import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from types import ModuleType
from typing import Any, Final

import msgspec

from paxos_twisted.common.limits import Limits
from paxos_twisted_lab.simulator.devices.scheduler import WorkClock

REDUCED_LIMITS: Final = Limits(
    shards=8,
    shard_rows=8,
    shards_per_sweep=1,
    sessions_per_shard=64,
    session_window=256,
    log_retention_slots=40,
    decisions_buffered=100_000,
    chunk_bytes=400,
    truncate_rows=16,
    turn_budget_s=1024 * WorkClock.STEP_S,
    batch_cost=1024,
    inflight_cost=4096,
    min_transfer_bytes=100,
    throttled_cost_per_tick=0,  # At this scale, even one command per tick would be too much.
    snapshot_backoff_ms=50,
)
"""The default limits for simulations: small, but rarely reached."""

SMALL_CONSTANTS: Final = {
    # Engines
    "ALPHA_MAX": 32,
    "BUFFERED_BYTES_MAX": 100,
    "CAMPAIGN_LAG_SLOTS_MAX": 2,
    "JOIN_LAG_SLOTS_MAX": 8,
    "OUT_OF_ORDER_MAX": 1,
    "PENDING_VIEW_CHANGES_MAX": 1,
    "PROBES_MAX": 2,
    "VIEW_SNAPSHOT_INTERVAL": 2,
    "EPAXOS_FETCH_RANGES_MAX": 1,
    "EPAXOS_INFLIGHT_MAX": 2,
    "EPAXOS_INFLIGHT_PER_KEY_MAX": 1,
    "EPAXOS_OVERDUE_SCAN_MAX": 4,
    "RECOVERIES_PER_SCAN_MAX": 2,
    "SERVING_LAG_MAX": 4,
    "SWEEP_KEYS": 2,
    # Snapshots and learners
    "BATCH_BYTES_MAX": 100,
    "CHUNKS_IN_FLIGHT_MAX": 2,
    "CHUNKS_UNSAVED_MAX": 3,
    "LOW_SPACE_LOG_BYTES": 300,
    "MIN_CHUNKS_PER_BATCH": 1,
    "QUEUED_CHUNK_BYTES_MAX": 1,
    "TAIL_BYTES_MAX": 2000,
    "TAIL_REPLY_BYTES": 300,
    "TRUNCATE_BYTES": 100,
    # Requests and peers
    "BUSY_COMMANDS": 4,
    "CHEAP_RESERVE_BYTES": 200,
    "DECODED_COMMANDS_MAX": 4,
    "BOOT_HISTORY_MAX": 2,
    "LOW_SPACE_COMMAND_BYTES_MAX": 60,
    "PROPOSED_BYTES_MAX": 400,
    "RECENT_RUNS_MAX": 64,
    # The state machine
    "PACK_AFTER_SLOTS": 10,
    "RESULTS_PER_BARRIER": 20,
    "ROW_GROUP_BYTES_MAX": 40,
    "URGENT_BARRIER_SESSIONS": 2,
    "RECENT_READS_MAX": 2,
    # The disk
    "CHUNK_READS_MAX": 2,
}
"""Small values for the limits that are module constants instead of fields of `Limits`. See `override_constants`."""

SIMULATED_MODULES: Final = tuple(
    f"paxos_twisted.{name}"
    for name in (
        "consensus",
        "replica",
        "statemachine",
        "storage.recovery",
        "storage.transaction",
        "storage.truncation",
    )
)


def list_simulated_modules() -> list[ModuleType]:
    """Return the loaded production modules whose limits the simulator varies."""
    return [module for name, module in list(sys.modules.items()) if name.startswith(SIMULATED_MODULES)]


@contextmanager
def override_constants(values: Mapping[str, int]) -> Iterator[None]:
    """Replace constants in every simulated module that defines or imports them. This affects the whole process."""
    with ExitStack() as stack:
        for module in list_simulated_modules():
            for name in values.keys() & vars(module).keys():
                stack.callback(setattr, module, name, getattr(module, name))
                setattr(module, name, values[name])
        yield


def limit_turns(commands: int) -> dict[str, Any]:
    """Return the fields of `Limits` with which a simulated node applies about `commands` commands per turn."""
    return {"turn_budget_s": commands * WorkClock.STEP_S, "batch_cost": commands}


def make_reduced_limits(**overrides: Any) -> Limits:
    """Return `REDUCED_LIMITS` with the given fields replaced."""
    return msgspec.structs.replace(REDUCED_LIMITS, **overrides)
