"""Scenarios in which user permissions and quotas change under load."""

from msgspec.structs import replace

from paxos_twisted_lab.simulator.faults.nemesis import FaultMix, Nemesis
from paxos_twisted_lab.simulator.scenario import PIPELINED, Harness, scenario
from paxos_twisted_lab.simulator.setup.reduced_limits import make_reduced_limits

USER_NAMES = ("ann", "bob", "cleo")
PERMISSIONS = ("all", "account 1", "account 2", "account *")


def permissions_change(harness: Harness) -> None:
    """Grant and revoke permissions and recreate users, during crashes and state transfers."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=30)
    rng = harness.rng
    end_ms = cluster.scheduler.now_ms + 2500
    cluster.add_clients(1, PIPELINED)
    for name in USER_NAMES:
        cluster.operator.change_users("set", name, ("all",))
        cluster.add_clients(1, PIPELINED, start_ms=50, name=name)

    def change_random_user() -> None:
        if cluster.scheduler.now_ms < end_ms:
            kind = rng.choice(("set", "set", "set", "delete", "revoke"))
            cluster.operator.change_users(
                kind, rng.choice(USER_NAMES), tuple(rng.sample(PERMISSIONS, rng.randrange(3)))
            )
            cluster.scheduler.after(rng.randrange(10, 150), change_random_user)

    def count_denials() -> int:
        return list(cluster.model.rejection_reasons.values()).count("forbidden")

    change_random_user()
    mix = dict.fromkeys(FaultMix.__struct_fields__, 0.0) | {"kill": 2.0, "partition": 1.0, "pause": 1.0, "members": 0.5}
    Nemesis(cluster, FaultMix(**mix), cluster.make_rng("nemesis"), 200, end_ms)
    cluster.run(2500)
    if not count_denials():  # No random change caused a denial, so force one.
        cluster.operator.change_users("set", "dora", ())
        cluster.add_clients(1, PIPELINED, name="dora")
        cluster.run_until(
            lambda: count_denials() > 0, 2 * cluster.liveness_timeout_ms(), "a user without permissions is rejected"
        )
    cluster.finish(2 * cluster.liveness_timeout_ms())
    harness.add_note(f"{count_denials()} requests were forbidden, {cluster.count_replies()} succeeded")


def quota_exceeded(harness: Harness) -> None:
    """Let users exhaust their quotas and overwrite each other's rows, during crashes and state transfers."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=30)
    profile = replace(PIPELINED, accounts=200, transfer_share=0.3)
    for name in USER_NAMES:
        cluster.operator.change_users("set", name, ("all",))
    cluster.run(500)
    for name in USER_NAMES:
        cluster.operator.change_users("quota", name, quota_bytes=harness.rng.randrange(300, 1500))
        cluster.add_clients(2, profile, name=name)
    mix = dict.fromkeys(FaultMix.__struct_fields__, 0.0) | {"kill": 2.0, "partition": 1.0, "pause": 1.0}
    Nemesis(cluster, FaultMix(**mix), cluster.make_rng("nemesis"), 400, cluster.scheduler.now_ms + 1000)
    cluster.run(1000)
    cluster.run_until(lambda: "quota" in cluster.model.rejection_reasons.values(), 20_000, "a user exceeds their quota")
    cluster.finish(2 * cluster.liveness_timeout_ms())


for engine in ("multipaxos", "epaxos", "primary-backup"):
    limits = make_reduced_limits(log_retention_slots=0, chunk_bytes=100, truncate_rows=4)
    scenario(f"permissions-change-{engine}", "exactly-once, state-equality", limits, engine=engine)(permissions_change)
    if engine == "epaxos":  # With a totally ordered log, quota accounting does not depend on faults.
        scenario("quota-exceeded", "state-equality", limits, engine=engine)(quota_exceeded)
