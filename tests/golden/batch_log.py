"""A bank log with operation batches. Run this file with version 0.3.0 to print the digests that it must produce."""

import hashlib
import random
from collections.abc import Iterator

import msgspec

from paxos_twisted.apps.bank.limits import BANK_BALANCE_MAX
from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.common.limits import ROW_OVERHEAD_BYTES
from paxos_twisted.consensus.epaxos.interference import make_footprint_decoder
from paxos_twisted.protocol.command import Barrier, SettingsChange, UserChange, wrap_in_array
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks, replay
from paxos_twisted.statemachine.users import make_session_id


def generate_runs(*, is_ordered: bool) -> Iterator[list[object]]:
    """Yield batches and single commands, including duplicate, forbidden and invalid ones, until the quota is full."""
    rng = random.Random(0)
    yield [SettingsChange("", state_quota_bytes=30 * ROW_OVERHEAD_BYTES)]
    yield [UserChange("", 1, "set", "ann", ("account 1", "account 2"))]
    yield [UserChange("", 1, "quota", "ann", quota_bytes=2 * ROW_OVERHEAD_BYTES)]
    for number in range(2, 600):
        client, seq = make_session_id(rng.randrange(2), 7), number - rng.randrange(2)
        accounts, amounts = (0, 1, 1, 2, 2, number), (-1, 1, 5, 500)
        ops = [
            (rng.randrange(5), rng.choice(accounts), rng.choice(amounts), rng.choice(accounts))
            for _ in range(rng.randint(1, 4))
        ]
        ack = rng.choice((seq, seq, seq, 1))
        # A client may use a longer array header than necessary, which must not affect the checksum.
        columns = wrap_in_array(b"".join(map(msgspec.msgpack.encode, zip(*ops, strict=True))), 4)
        run = [(11, client, -1, seq, ack, msgspec.Raw(columns)), *[None] * (len(ops) - 1)]
        for _ in range(rng.randint(1, 2)):
            yield [*run] if number % 5 else [(1, client, -1, seq, ack, ops[0])]
        if not is_ordered and not number % 50:
            yield [Barrier()]


def compute_digest(*, is_ordered: bool) -> str:
    """Return a digest of every command's EPaxos access set, and of the snapshot after every run."""
    bank, digest = Bank(), hashlib.sha256()
    bank.accounts[0] = BANK_BALANCE_MAX
    state, decode_accesses = ReplicatedState(bank, 10**6, is_ordered=is_ordered), make_footprint_decoder(bank)
    for run in generate_runs(is_ordered=is_ordered):
        body = b"".join(map(msgspec.msgpack.encode, run))
        replay(state, state.applied + 1, len(run), body)
        digest.update(b"".join(iter_snapshot_chunks(state)))
        for access in decode_accesses(body, len(run)):
            keys = sorted(map(str, access.reads)), sorted(map(str, access.writes))
            digest.update(msgspec.msgpack.encode((keys, access.writes_any, access.writes_all)))
    assert state.is_full
    return digest.hexdigest()[:16]


if __name__ == "__main__":
    print(compute_digest(is_ordered=True), compute_digest(is_ordered=False))
