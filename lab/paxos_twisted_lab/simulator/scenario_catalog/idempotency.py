"""Scenarios in which independent clients retry and misuse the same idempotency keys."""

from itertools import count

from msgspec.structs import replace

from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp
from paxos_twisted_lab.simulator.faults.nemesis import FaultMix, Nemesis
from paxos_twisted_lab.simulator.scenario import LOAD, Harness, scenario
from paxos_twisted_lab.simulator.setup.reduced_limits import make_reduced_limits

RETAINED_KEYS = 12


def idempotency_keys(harness: Harness) -> None:
    """Send the same keys from several clients of two users, during crashes, state transfers and evictions."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=30)
    keys = cluster.model.idempotency
    rng = cluster.make_rng("idempotency keys")
    calls = count()
    keys.retained = RETAINED_KEYS

    def generate() -> tuple[BankOp, str]:
        """Choose a recent or an old invoice, and sometimes the wrong account. No deposit repeats a balance."""
        invoice = max(0, next(calls) // 4 - rng.randrange(4 * RETAINED_KEYS if rng.random() < 0.2 else 2))
        return BankOp(DEPOSIT, 2 * invoice + (rng.random() < 0.3), 1), f"invoice-{invoice}"

    cluster.operator.change_users("set", "ann", ("all",))
    cluster.run(300)
    for name, clients in ("", 4), ("ann", 2):
        for client in cluster.add_clients(clients, replace(LOAD, outstanding=2), name=name):
            client.generate_keyed = generate
    mix = dict.fromkeys(FaultMix.__struct_fields__, 0.0) | {"kill": 2.0, "partition": 1.0, "pause": 1.0, "members": 0.5}
    Nemesis(cluster, FaultMix(**mix), cluster.make_rng("nemesis"), 200, cluster.scheduler.now_ms + 1500)
    cluster.run(1500)
    cluster.heal_all()
    cluster.run_until(
        lambda: min(keys.replays, keys.conflicts, keys.evictions) > 0,
        2 * cluster.liveness_timeout_ms(),
        "keys are replayed, rejected and evicted",
    )
    cluster.finish(2 * cluster.liveness_timeout_ms())
    harness.add_note(f"{keys.replays} replays, {keys.conflicts} conflicts, {keys.evictions} keys reused after eviction")


for engine in ("multipaxos", "epaxos", "primary-backup"):
    limits = make_reduced_limits(log_retention_slots=0, idempotency_keys=RETAINED_KEYS)
    scenario(f"idempotency-keys-{engine}", "exactly-once, state-equality", limits, engine=engine)(idempotency_keys)
