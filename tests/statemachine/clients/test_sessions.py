"""Tests for exactly-once execution with clients that retry, reorder, acknowledge and disappear [rules 22-26].

The reference model remembers every executed command and its result. Compared with it, the bounded session table must
never execute a command twice, must return the original result for a retry, and may reject only in the documented cases.
"""

from collections import Counter
from random import Random
from typing import Any
from zlib import crc32

import msgspec
import pytest

from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NO_SLOT, ClientId, Slot
from paxos_twisted.protocol.command import Command, Rejection
from paxos_twisted.statemachine.clients.sessions import PackedSession, Session, SessionManager
from paxos_twisted.statemachine.users import make_session_id

OP_CHECKSUM = crc32(msgspec.msgpack.encode("op"))


def make_command(client: int, seq: int, ack: int = 1, session_start: int = NO_SLOT) -> Command[str]:
    return Command(client=ClientId(client), session_start=session_start, seq=seq, ack=ack, op="op")


def apply(sessions: SessionManager, slot: int, cmd: Command[str]) -> Any:
    """Deduplicate a command as the state machine does. A new command's result names its slot."""
    outcome = sessions.find(cmd)
    if outcome is None:
        outcome = f"executed in slot {slot}"
        sessions.store(slot, cmd, outcome)
    return outcome


def get_cached_results(session: Session[str] | PackedSession) -> dict[int, str]:
    """Return a session's cached results without unpacking it."""
    results = msgspec.msgpack.decode(msgspec.msgpack.encode(session.results), type=dict[int, tuple[int, str]])
    return {seq: result for seq, (_, result) in results.items()}


def classify(outcome: Any) -> str:
    """Return the rejection reason, or "executed" for a result."""
    return outcome.reason if isinstance(outcome, Rejection) else "executed"


# Individual rules


def test_duplicate_returns_cached_result() -> None:
    sessions = SessionManager(str, 1000)
    first = apply(sessions, 0, make_command(7, 1))
    assert apply(sessions, 1, make_command(7, 1)) == first == "executed in slot 0"


def test_retry_returns_cached_rejection() -> None:
    sessions = SessionManager(str, 1000)
    for seq, index in enumerate(range(3), 1):
        sessions.store(Slot(seq), make_command(7, seq), index)
    assert [classify(sessions.find(make_command(7, seq))) for seq in (1, 2, 3)] == ["failed", "quota", "forbidden"]


def test_only_session_of_shard_is_kept_despite_size_limit() -> None:
    sessions, result = SessionManager(bytes, 1000), bytes(LIMITS.session_bytes + 1)
    sessions.store(Slot(0), make_command(LIMITS.shards, 1), result)
    sessions.expire(Slot(0))
    assert len(sessions) == 1


def test_sequence_numbers_are_per_client() -> None:
    sessions = SessionManager(str, 1000)
    apply(sessions, 0, make_command(7, 1))
    assert apply(sessions, 1, make_command(8, 1)) == "executed in slot 1"


def test_commands_of_one_client_may_be_decided_in_any_order() -> None:
    sessions = SessionManager(str, 1000)
    assert [apply(sessions, slot, make_command(7, seq)) for slot, seq in enumerate([3, 1, 2, 3, 1, 2])] == [
        "executed in slot 0",
        "executed in slot 1",
        "executed in slot 2",
        "executed in slot 0",
        "executed in slot 1",
        "executed in slot 2",
    ]


def test_acknowledged_result_is_discarded_and_retry_is_stale() -> None:
    sessions = SessionManager(str, 1000)
    apply(sessions, 0, make_command(7, 1))
    apply(sessions, 1, make_command(7, 2, ack=2))
    assert classify(apply(sessions, 2, make_command(7, 1))) == "stale"
    assert sessions.table.shards[7][7].results == {2: (OP_CHECKSUM, "executed in slot 1")}


def test_self_acknowledging_command_is_rejected() -> None:
    sessions = SessionManager(str, 1000)
    assert classify(apply(sessions, 0, make_command(7, 1, ack=2))) == "invalid"
    assert len(sessions) == 0


def test_lower_ack_does_not_undo_acknowledgment() -> None:
    sessions = SessionManager(str, 1000)
    apply(sessions, 0, make_command(7, 3, ack=3))
    apply(sessions, 1, make_command(7, 4, ack=1))
    assert sessions.table.shards[7][7].min_seq == 3
    assert classify(apply(sessions, 2, make_command(7, 2, ack=1))) == "stale"


@pytest.mark.parametrize(
    ("seq", "ack", "expected"),
    [
        pytest.param(LIMITS.session_window, 1, "executed", id="last seq in the window"),
        pytest.param(LIMITS.session_window + 1, 1, "window", id="first seq past the window"),
        pytest.param(LIMITS.session_window + 1, 2, "executed", id="acknowledgment advances the window"),
    ],
)
@pytest.mark.parametrize("opened", [False, True], ids=["opens the session", "in an open session"])
def test_session_window_is_enforced(seq: int, ack: int, expected: str, opened: bool) -> None:
    sessions = SessionManager(str, 1000)
    if opened:
        apply(sessions, 0, make_command(7, 1))
    assert classify(apply(sessions, 1, make_command(7, seq, ack))) == expected


@pytest.mark.parametrize("uses_generations", [False, True])
def test_expire_all_rejects_old_sessions_and_accepts_new_ones(uses_generations: bool) -> None:
    sessions = SessionManager(str, 1000, uses_generations=uses_generations)
    apply(sessions, 5, make_command(7, 1, session_start=3))
    sessions.expire_all(Slot(9))
    assert (len(sessions), sessions.generation) == (0, 10 if uses_generations else 0)
    assert classify(apply(sessions, 10, make_command(7, 1, session_start=3))) == "expired"
    assert classify(apply(sessions, 10, make_command(8, 1, session_start=sessions.generation or 9))) == "executed"


def test_rejected_command_creates_no_session() -> None:
    sessions = SessionManager(str, 1000)
    apply(sessions, 0, make_command(7, LIMITS.session_window + 1))
    assert len(sessions) == 0


@pytest.mark.parametrize(
    ("idle_slots", "is_open"),
    [
        pytest.param(1000, True, id="idle for exactly the TTL"),
        pytest.param(1001, False, id="idle for longer than the TTL"),
    ],
)
def test_session_expires_after_ttl(idle_slots: int, is_open: bool) -> None:
    sessions = SessionManager(str, 1000)
    slot = LIMITS.shards * LIMITS.shards // LIMITS.shards_per_sweep  # The slot at which shard 5 is swept.
    apply(sessions, slot - idle_slots, make_command(5, 1, session_start=3))
    sessions.expire(slot)
    assert len(sessions) == is_open


def test_expiry_sweeps_shards_in_turn() -> None:
    sessions = SessionManager(str, 1000)
    for client in range(LIMITS.shards):
        apply(sessions, 0, make_command(client, 1))
    for sweep in range(1, LIMITS.shards // LIMITS.shards_per_sweep):
        sessions.expire((LIMITS.shards + sweep) * LIMITS.shards)
        assert len(sessions) == LIMITS.shards - sweep * LIMITS.shards_per_sweep


class TestAfterExpiry:
    """Behavior after client 5, last active in slot 100, has expired."""

    @pytest.fixture
    def sessions(self) -> SessionManager:
        sessions = SessionManager(str, 1000)
        apply(sessions, 100, make_command(5, 1, session_start=99))
        sessions.expire(LIMITS.shards * LIMITS.shards)
        assert len(sessions) == 0
        return sessions

    def test_late_retry_is_always_rejected(self, sessions: SessionManager) -> None:  # [scenario expired-session]
        slot = 2 * LIMITS.shards * LIMITS.shards
        for _ in range(3):
            assert classify(apply(sessions, slot, make_command(5, 1, session_start=99))) == "expired"
            slot += 1
            apply(sessions, slot, make_command(5 + LIMITS.shards, 1, session_start=slot))
            slot += 1

    def test_session_starting_at_horizon_is_accepted(self, sessions: SessionManager) -> None:
        assert classify(apply(sessions, 2_000_000, make_command(5 + LIMITS.shards, 1, session_start=100))) == "executed"

    def test_other_shards_are_unaffected(self, sessions: SessionManager) -> None:
        assert classify(apply(sessions, 2_000_000, make_command(6, 1, session_start=0))) == "executed"


def test_packed_session_still_deduplicates() -> None:
    sessions = SessionManager(str, 1_000_000)
    apply(sessions, 0, make_command(5, 1))
    apply(sessions, 1, make_command(5, 2))
    view = sessions.table.freeze()
    before = list(view)
    sessions.expire(LIMITS.shards * LIMITS.shards // LIMITS.shards_per_sweep)  # Sweeps shard 5.
    assert isinstance(sessions.table.shards[5][5], PackedSession)
    view = sessions.table.freeze()
    assert list(view) == before
    assert apply(sessions, 200_000, make_command(5, 2)) == "executed in slot 1"
    assert apply(sessions, 200_001, make_command(5, 3, ack=3)) == "executed in slot 200001"
    assert sessions.table.shards[5][5] == Session(0, 200_001, 3, {3: (OP_CHECKSUM, "executed in slot 200001")})


def fill_shard(sessions: SessionManager) -> list[int]:
    """Fill shard 5 with sessions, starting at slot 0, and return their client IDs."""
    clients = [5 + LIMITS.shards * number for number in range(LIMITS.sessions_per_shard)]
    for slot, client in enumerate(clients):
        apply(sessions, slot, make_command(client, 1))
    return clients


def test_full_shard_evicts_least_recently_active_of_newer_half() -> None:
    sessions = SessionManager(str, 10**9)
    clients = fill_shard(sessions)
    newer_half = clients[LIMITS.sessions_per_shard // 2 :]
    apply(sessions, 1000, make_command(newer_half[0], 2))  # Make it the most recently active.
    new_client = 5 + LIMITS.shards * LIMITS.sessions_per_shard
    assert classify(apply(sessions, 1001, make_command(new_client, 1, session_start=1000))) == "executed"
    assert len(sessions) <= LIMITS.sessions_per_shard
    assert classify(apply(sessions, 1002, make_command(newer_half[1], 1))) == "expired"
    assert apply(sessions, 1003, make_command(clients[0], 1)) == "executed in slot 0"
    assert apply(sessions, 1004, make_command(newer_half[0], 1)) == f"executed in slot {LIMITS.sessions_per_shard // 2}"
    assert apply(sessions, 1005, make_command(new_client, 1, session_start=1000)) == "executed in slot 1001"


def test_session_flood_spares_old_and_active_sessions() -> None:
    sessions = SessionManager(str, 10**9)
    old_client, active_client = 5, 5 + LIMITS.shards
    apply(sessions, 0, make_command(old_client, 1))
    slot = 1
    for number in range(2, 20 * LIMITS.sessions_per_shard):
        apply(sessions, slot, make_command(5 + LIMITS.shards * number, 1, session_start=slot))
        # This client arrives after the shard is full.
        if number >= LIMITS.sessions_per_shard and number % 20 == 0:
            assert (
                classify(apply(sessions, slot + 1, make_command(active_client, number, ack=number, session_start=slot)))
                == "executed"
            )
        slot += 2
    assert apply(sessions, slot, make_command(old_client, 1)) == "executed in slot 0"
    assert len(sessions) <= LIMITS.sessions_per_shard


def test_user_with_most_sessions_is_evicted_first() -> None:
    sessions = SessionManager(str, 10**9)
    light_client = make_session_id(1, 5)
    for slot in range(5 * LIMITS.sessions_per_shard):
        new_client = light_client if slot == 100 else make_session_id(2, 5 + LIMITS.shards * slot)
        assert classify(apply(sessions, slot, make_command(new_client, 1, session_start=slot))) == "executed"
    assert len(sessions) <= LIMITS.sessions_per_shard
    assert apply(sessions, slot, make_command(light_client, 1)) == "executed in slot 100"


def test_user_with_most_result_bytes_is_evicted_first() -> None:
    sessions = SessionManager(bytes, 10**9)
    light_request, result = make_command(make_session_id(1, 0), 1), bytes(LIMITS.session_bytes // 20)
    sessions.store(0, light_request, result)
    for slot in range(1, 40):
        sessions.store(slot, make_command(make_session_id(2, LIMITS.shards * slot), 1), result)
    sessions.expire(40)
    assert (len(sessions), sessions.find(light_request)) == (20, result)


def test_multi_request_session_outlives_single_request_flood() -> None:
    sessions = SessionManager(str, 10**9)
    fill_shard(sessions)
    client, *flood_clients = [
        5 + LIMITS.shards * number for number in range(1000, 1000 + 50 * LIMITS.sessions_per_shard)
    ]
    for seq in (1, 2):
        apply(sessions, 1000 + seq, make_command(client, seq))
    for slot, flood_client in enumerate(flood_clients, 1003):
        apply(sessions, slot, make_command(flood_client, 1, session_start=slot))
    assert apply(sessions, 10**6, make_command(client, 2)) == "executed in slot 1002"


def test_result_size_limit_is_enforced_deterministically() -> None:
    """Replicas agree even if one has unpacked a session or was restored from a snapshot."""
    replica, other = SessionManager(str, 10**7), SessionManager(str, 10**7)
    sweep_slot = LIMITS.shards * LIMITS.shards
    size = LIMITS.session_bytes // 10
    clients = [5 + LIMITS.shards * number for number in range(15)]
    for slot, client in enumerate(clients):
        for target in (replica, other):
            target.store(slot, make_command(client, 1), "x" * (size if client != clients[0] else 10))
    replica.expire(sweep_slot - LIMITS.shards * LIMITS.shards // LIMITS.shards_per_sweep)
    other.expire(sweep_slot - LIMITS.shards * LIMITS.shards // LIMITS.shards_per_sweep)
    assert len(replica) == 10
    # The least recently active session survives because it is small.
    assert replica.find(make_command(clients[0], 1)) == "x" * 10
    view, restored = replica.table.freeze(), SessionManager(str, 10**7)
    for rows in view:
        restored.table.load(rows)
    for target in (replica, other, restored):
        target.store(sweep_slot - 1, make_command(clients[0] + 100 * LIMITS.shards, 1), "x")
        target.expire(sweep_slot)
    assert dict(replica.table.items()) == dict(other.table.items()) == dict(restored.table.items())


# Randomized comparison with the reference model


class ModelClient:
    """Well-behaved client that acknowledges only received replies and respects the window."""

    def __init__(self, client_id: int, session_start: int) -> None:
        self.client_id = client_id
        self.session_start = session_start
        self.next_seq = 1
        self.unanswered: set[int] = set()

    @property
    def ack(self) -> int:
        return min(self.unanswered, default=self.next_seq)


class SessionSimulation:
    """Simulation of one replica, well-behaved clients and a network that delays, duplicates and reorders.

    The limits are tiny, so that expiry, eviction and full windows occur constantly.
    """

    WINDOW, SHARD_CAPACITY, SHARDS, TTL_SLOTS = 4, 3, 2, 60
    LIMITS = Limits(session_window=WINDOW, sessions_per_shard=SHARD_CAPACITY, shards=SHARDS, shards_per_sweep=1)

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.sessions = SessionManager(str, self.TTL_SLOTS, limits=self.LIMITS)
        self.slot = NO_SLOT
        self.clients: list[ModelClient] = []
        self.sent: list[Command[str]] = []
        self.executed: dict[tuple[int, int], str] = {}  # The reference model.
        self.expired: set[int] = set()  # Clients that have been rejected as expired.
        self.acknowledged: dict[int, int] = {}  # Client -> highest ack among its executed commands.
        self.horizons: dict[int, int] = {}  # Shard -> latest activity of any evicted session.
        self.last_active: dict[int, int] = {}  # Live client -> latest slot.
        self.created: dict[int, int] = {}  # Client -> first slot.
        self.event_counts: Counter[str] = Counter()

    def run(self, steps: int) -> None:
        actions = [self.new_client, self.send, self.decide, self.skip_slots, self.restore_from_snapshot]
        for action in self.random.choices(actions, weights=[5, 40, 60, 1, 2], k=steps):
            action()
            self.check()

    def new_client(self) -> None:
        """Add a client whose session start may come from a lagging node."""
        self.clients.append(ModelClient(len(self.clients), max(self.slot - self.random.choice([0, 0, 5]), NO_SLOT)))

    def send(self) -> None:
        if self.clients:
            client = self.random.choice(self.clients[-7:])
            if client.next_seq < client.ack + self.WINDOW and client.client_id not in self.expired:
                client.unanswered.add(client.next_seq)
                self.sent.append(make_command(client.client_id, client.next_seq, client.ack, client.session_start))
                client.next_seq += 1

    def decide(self) -> None:
        """Decide a random sent command, and deliver the reply with probability 0.7."""
        if self.sent:
            cmd = self.random.choice(self.sent[-self.random.choice([3, 10, 10, 30, len(self.sent)]) :])
            self.next_slot()
            outcome = apply(self.sessions, self.slot, cmd)
            self.check_outcome(cmd, outcome)
            self.check_evictions(new_client=cmd.client)
            if self.random.random() < 0.7:
                self.clients[cmd.client].unanswered.discard(cmd.seq)

    def check_outcome(self, cmd: Command[str], outcome: Any) -> None:
        key = (int(cmd.client), cmd.seq)
        match classify(outcome):
            case "executed":
                assert outcome == self.executed.setdefault(key, outcome), (
                    "executed twice or returned a different result"
                )
                assert cmd.client not in self.expired, "executed after it was rejected as expired"
                is_new = outcome == f"executed in slot {self.slot}"
                self.event_counts["new" if is_new else "repeated"] += 1
                if is_new:
                    self.last_active[cmd.client] = self.slot
                    self.created.setdefault(cmd.client, self.slot)
                    self.acknowledged[cmd.client] = max(self.acknowledged.get(cmd.client, 1), cmd.ack)
            case "expired":
                assert cmd.client not in self.last_active, "rejected although its session is open"
                assert cmd.session_start < self.horizons[cmd.client % self.SHARDS], (
                    "a provably new session was rejected"
                )
                self.expired.add(cmd.client)
                self.event_counts["expired"] += 1
            case "stale":
                assert cmd.seq < self.acknowledged[cmd.client], "rejected although its reply was never acknowledged"
                assert key in self.executed
                self.event_counts["stale"] += 1
            case other:
                raise AssertionError(f"a well-behaved client was rejected: {other}")

    def skip_slots(self) -> None:
        for _ in range(self.random.randint(1, 2 * self.TTL_SLOTS)):
            self.next_slot()

    def restore_from_snapshot(self) -> None:  # [scenario session-in-snapshot]
        """Replace the replica with one restored from its snapshot."""
        view, horizons = self.sessions.table.freeze(), self.sessions.horizons
        self.sessions = SessionManager(str, self.TTL_SLOTS, limits=self.LIMITS)
        self.sessions.horizons.update(horizons)
        for rows in view:
            self.sessions.table.load(rows)

    def next_slot(self) -> None:
        self.slot += 1
        if self.slot % self.SHARDS == 0:
            self.sessions.expire(self.slot)
            self.check_evictions(new_client=None)

    def live_sessions(self) -> dict[int, Session[str] | PackedSession]:
        return dict(self.sessions.table.items())

    def check_evictions(self, new_client: int | None) -> None:
        """Check that each removed session had expired, or was the correct victim for a new session."""
        live = self.live_sessions()
        for client in [client for client in self.last_active if client not in live]:
            last_active = self.last_active.pop(client)
            shard = client % self.SHARDS
            if new_client is None:
                assert last_active < self.slot - self.TTL_SLOTS
            else:
                assert shard == new_client % self.SHARDS
                remaining = [other for other in self.last_active if other % self.SHARDS == shard]
                oldest = min({client, *remaining}, key=self.created.__getitem__)
                assert client != oldest
                assert last_active < min(self.last_active[other] for other in remaining if other != oldest)
                assert len(remaining) >= self.SHARD_CAPACITY, "evicted although the shard was not full"
                self.event_counts["evicted"] += 1
            self.horizons[shard] = max(self.horizons.get(shard, NO_SLOT), last_active)

    def check(self) -> None:
        """Check that the table matches the model and is within its limits."""
        live = self.live_sessions()
        assert {client: row.last_active for client, row in live.items()} == self.last_active
        assert len(self.sessions) == len(live)
        for shard in range(self.SHARDS):
            assert sum(client % self.SHARDS == shard for client in live) <= self.SHARD_CAPACITY
        for client, row in live.items():
            assert row.min_seq == self.acknowledged[client]
            results = get_cached_results(row)
            self.event_counts["packed" if isinstance(row, PackedSession) else "in use"] += 1
            assert all(row.min_seq <= seq < row.min_seq + self.WINDOW for seq in results)
            assert all(self.executed[client, seq] == result for seq, result in results.items())


@pytest.mark.parametrize("seed", [*range(5), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(5, 40))])
def test_sessions_match_reference_model(seed: int) -> None:
    simulation = SessionSimulation(seed)
    simulation.run(steps=4000)
    assert (
        min(simulation.event_counts[event] for event in ("new", "repeated", "stale", "expired", "evicted", "packed"))
        > 10
    ), simulation.event_counts
