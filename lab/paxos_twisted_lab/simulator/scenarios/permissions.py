"""Users whose rights and room change while they work. [paxos_twisted.statemachine.users]"""

from msgspec.structs import replace

from paxos_twisted_lab.simulator.nemesis import Mix, Nemesis
from paxos_twisted_lab.simulator.reduced_limits import small
from paxos_twisted_lab.simulator.scenario import PIPELINED, Stage, scenario

NAMES = ("ann", "bob", "cleo")
RIGHTS = ("all", "account 1", "account 2", "account *")


def rights_change(stage: Stage) -> None:
    """Users get rights, lose them, are removed and let in again, while nodes crash and fetch snapshots."""
    cluster = stage.make(3, snapshot_every=30)
    rng, end_ms = stage.rng, cluster.scheduler.now_ms + 2500
    cluster.add_clients(1, PIPELINED)
    for name in NAMES:
        cluster.operator.change_users("set", name, ("all",))
        cluster.add_clients(1, PIPELINED, start_ms=50, name=name)

    def change() -> None:
        if cluster.scheduler.now_ms < end_ms:
            kind = rng.choice(("set", "set", "set", "remove", "log-out"))
            cluster.operator.change_users(kind, rng.choice(NAMES), tuple(rng.sample(RIGHTS, rng.randrange(3))))
            cluster.scheduler.after(rng.randrange(10, 150), change)

    def refusals() -> int:
        return list(cluster.model.refused_reasons.values()).count("forbidden")

    change()
    mix = dict.fromkeys(Mix.__struct_fields__, 0.0) | {"kill": 2.0, "partition": 1.0, "freeze": 1.0, "members": 0.5}
    Nemesis(cluster, Mix(**mix), cluster.stream("nemesis"), 200, end_ms)
    cluster.run(2500)
    if not refusals():  # so far chance has left everybody the rights that he needed
        cluster.operator.change_users("set", "dora", ())
        cluster.add_clients(1, PIPELINED, name="dora")
        cluster.run_until(lambda: refusals() > 0, 2 * cluster.liveness_ms(), "a user without rights is refused")
    cluster.finish(2 * cluster.liveness_ms())
    stage.tell(f"{refusals()} requests were forbidden, {cluster.answered()} were answered")


def room_runs_out(stage: Stage) -> None:
    """Users fill their parts of the state and take over each other's rows, while nodes crash and fetch snapshots."""
    cluster = stage.make(3, snapshot_every=30)
    habits = replace(PIPELINED, accounts=200, transfer_share=0.3)
    for name in NAMES:
        cluster.operator.change_users("set", name, ("all",))
    cluster.run(500)
    for name in NAMES:
        cluster.operator.change_users("limit", name, bytes_max=stage.rng.randrange(300, 1500))
        cluster.add_clients(2, habits, name=name)
    mix = dict.fromkeys(Mix.__struct_fields__, 0.0) | {"kill": 2.0, "partition": 1.0, "freeze": 1.0}
    Nemesis(cluster, Mix(**mix), cluster.stream("nemesis"), 400, cluster.scheduler.now_ms + 1000)
    cluster.run(1000)
    cluster.run_until(lambda: "quota" in cluster.model.refused_reasons.values(), 20_000, "somebody has no room left")
    cluster.finish(2 * cluster.liveness_ms())


for engine in ("multipaxos", "epaxos", "primary-backup"):
    limits = small(slots_kept=0, piece_bytes=100, truncate_rows=4)
    scenario(35, f"rights-change-{engine}", "XO, EQ", limits, engine=engine)(rights_change)
    if engine == "epaxos":  # where all commands have one order, nothing depends on faults
        scenario(35, "room-runs-out", "EQ", limits, engine=engine)(room_runs_out)
