"""The evidence for every statement in the introductions and explanations of the lessons and games.

A change of the protocol can make a lesson describe something that no longer happens, although its tasks can still be
completed. Each function below therefore follows one lesson, and pairs the lesson's statements with conditions on the
run. `yield` waits for the next task. The conditions must hold whichever of the permitted buttons the player presses.

A game can be won in many ways, so its explanation says only what can happen. Its stored solution shows that it can.
"""

from collections.abc import Iterator
from itertools import combinations
from typing import Final

from paxos_twisted.consensus.epaxos.proposal import ProposalStep
from paxos_twisted.consensus.primary_backup.settings import Settings
from paxos_twisted.observability.recording.instance_recorder import RecordedInstance
from tests.lab.webui.lesson_run import Facts, LessonRun

FIRST: Final = "deposit 10"
SECOND: Final = "deposit 20"


def quorum(run: LessonRun) -> Iterator[None]:
    run.says("Three servers, called nodes and drawn as circles", len(run.nodes) == 3)
    run.says("each keep a copy of a bank account", run.recording.application == "bank")
    run.says("One node leads", len(run.with_role("leader")) == 1)
    run.teaches("Any node may crash", "you will see each message")
    leader = run.leader
    yield
    (call,) = run.recording.calls
    run.says("The small square is your client", run.recording.clients == 1)
    voters = run.voters(0, before_ms=call.ended_ms or 0)
    run.says("only after a quorum, at least two of the three nodes, had voted", len(voters) >= 2)
    yield
    run.says("The two remaining nodes still form a quorum", len(run.running) == 2 and run.voters(1) == run.running)
    run.says("the request succeeds", run.balances == [10, 30])
    run.teaches("2f + 1 nodes")
    yield
    run.says("There is no reply", run.balances[2] is None)
    run.says("the last node has stopped leading", run.running == {leader} and not run.with_role("leader"))
    run.teaches("For all it knows", "If it continued alone")
    yield
    run.says("There is a quorum again", len(run.running) == 2 and run.voters(2) == run.running)
    run.says("the waiting request completes", run.balances[2] == 60)
    run.teaches("Any two majorities", "Two groups can therefore never")


def catch_up(run: LessonRun) -> Iterator[None]:
    run.teaches("A node may be down", "the messages are labeled")
    yield
    (crashed,) = run.with_role("down")
    run.says("A quorum voted for both deposits", run.voters(0) == run.voters(1) == run.running)
    run.says("slots 0 and 1 are decided", run.engine(run.leader).adu == 1)
    run.says(
        "The crashed node missed both, and its log is empty", all(vote.node != crashed for vote in run.recording.votes)
    )
    yield
    run.says("sent a CatchUpRequest to another node", {src for src, _ in run.routes("CatchUpRequest")} == {crashed})
    run.says("received both decisions", run.engine(crashed).adu == 1)
    run.reasons("because a decision is final")
    run.says("It did not have to vote", crashed not in run.voters(0) | run.voters(1))
    yield
    run.says("held an election", run.events("becomes leader"))
    run.says("form a quorum again", len(run.running) == 2 and run.voters(2) == run.running)
    run.says("The balance is 60, so none of the deposits of 10, 20 and 30", run.balances == [10, 30, 60])


def failover(run: LessonRun) -> Iterator[None]:
    first_rnd = run.rnd(run.leader)
    run.says("Three clients send deposits continuously", run.recording.clients == 3 < len(run.recording.calls))
    run.says("they are not drawn", all(message.family != "heartbeat" for message in run.recording.messages))
    run.says("here 300 ms", {timer.timeout_ms for timer in run.recording.timers if timer.peer} == {300})
    run.says("It ends in the node's ID", first_rnd % 10 == run.leader)
    run.teaches("Each bar above the messages", "The timeline at the bottom", "A gap in it")
    yield
    second_leader = run.leader
    crash_outage_ms = run.outage_ms
    run.says("The outage lasted less than 100 ms", crash_outage_ms < 100)
    run.says("closes the connections of a crashed process", run.events("connection refused"))
    run.says("did not wait for a timeout", not run.events("timeout"))
    run.says("now leads in a higher round", run.rnd(second_leader) > first_rnd)
    yield
    (pause,) = run.events("is paused")
    suspicions = run.events(rf"suspects node {second_leader} \(timeout\)")
    run.says("its connections stay open", not run.events("cannot connect"))
    run.says("This outage was much longer", run.outage_ms > 3 * crash_outage_ms)
    run.reasons("Nobody can tell a paused node from a slow one")
    run.says("the followers suspected the leader", {event.node for event in suspicions} == run.running)
    run.says("only after about 300 ms", all(250 <= event.t - pause.t <= 350 for event in suspicions))
    yield
    run.says("It saw the higher round", run.events(f"Node {second_leader} steps down .*higher round seen"))
    run.says("became a follower", second_leader in run.with_role("follower"))
    run.teaches("A shorter timeout", "But it would also depose")


def two_phases(run: LessonRun) -> Iterator[None]:
    run.teaches("A leader may crash", "The answer is the Paxos algorithm")
    run.says("You control the network: the messages of both phases wait", run.lesson.cluster.manual_delivery)
    old_leader = run.leader
    yield
    (voter,) = run.voters(0) - {old_leader}
    run.says("one of its two Accepts", len(run.delivered("Accept")) == len(run.held("Accept")) == 1)
    run.says("The leader and one other acceptor have voted", run.voters(0) == {old_leader, voter})
    run.says("That is a quorum, so the value is chosen", run.chosen(0) == {FIRST})
    run.says("The leader does not know this yet", run.engine(old_leader).adu == -1)
    run.says("the Learn has not arrived", run.held("Learn") and not run.delivered("Learn"))
    yield
    run.says(
        "Only one of the two remaining acceptors", len(run.running) == 2 and run.running & run.voters(0) == {voter}
    )
    run.teaches("The next leader must find it")
    run.says("has won the pre-vote, and has started phase 1", run.delivered("PreVoteReply") and run.held("Prepare"))
    yield
    rnd = run.rnd(run.leader)
    reports = run.reported_votes(run.leader, 0)
    run.says("Both acceptors promised the new round", {run.rnd(node) for node in run.running} == {rnd})
    run.says("one reported its vote", [node for node in reports if reports[node]] == [voter])
    run.teaches("Because quorums intersect")
    run.says("proposed the same deposit again", run.proposals(0)[rnd] == FIRST)
    yield
    run.says("Phase 2 is complete, and the client has its reply", run.balances == [10] and not run.game.held)
    run.says("in two rounds, but with one value", list(run.proposals(0).values()) == [FIRST, FIRST])
    run.teaches("Without phase 1")


def competing_proposers(run: LessonRun) -> Iterator[None]:
    network = run.game.cluster.network
    run.teaches("Elections usually leave one leader")
    run.says("In this lesson, there are no heartbeats and no pre-votes, and you", run.lesson.cluster.manual_elections)
    start_ms = run.recording.end_ms
    run.teaches("Nodes 3 and 1 will compete")
    run.says(
        "They cannot reach each other, so both need the vote of node 2",
        {link for link in network.links if network.is_cut(*link)} == {(1, 3), (3, 1)},
    )
    run.says("Node 3 has already completed phase 1", run.leader == 3)
    yield
    run.says("Both nodes now believe that they lead", run.with_role("leader") == {1, 3})
    run.says("Node 3 has voted for the deposit of 10", run.voters(0) == {3} and [*run.proposals(0).values()] == [FIRST])
    run.says("has not heard of that vote, so it may propose anything", run.reported_votes(1, 0) == {1: None, 2: None})
    yield
    low, high = run.proposals(0)
    run.says("Node 1 has voted for the deposit of 20", run.proposals(0)[high] == SECOND and run.voters(0, high) == {1})
    run.says("two values have one vote each", run.voters(0, low) == {3})
    run.says("Node 2 rejected the Accept", run.routes("Reject") == {(2, 3)})
    run.says("it has promised a higher round to node 1", run.rnd(2) == high)
    yield
    run.says("Now node 1 was rejected", run.routes("Reject") == {(2, 1)})
    run.says("still nothing is chosen", not run.chosen(0))
    run.teaches("The two could take turns", "Paxos therefore needs a single leader")
    yield
    chosen_rnd = run.rnd(3)
    run.says("Nodes 2 and 3 have voted for the deposit of 10 in the same round", run.voters(0, chosen_rnd) == {2, 3})
    run.says("so it is chosen", run.chosen(0) == {FIRST})
    run.says("Node 1 still holds its vote", run.engine(1).acceptor.votes.find(0).vrnd == high)
    yield
    run.says(
        "Node 1 saw two votes: its own for 20, and a later one for 10",
        run.reported_votes(1, 0) == {1: high, 2: chosen_rnd},
    )
    run.says("it has proposed the deposit of 10", run.rnd(1) > chosen_rnd and run.proposals(0)[run.rnd(1)] == FIRST)
    run.reasons("A proposer must adopt the value with the highest vrnd")
    run.teaches("Every later round")
    # The introduction says that there are neither pre-votes nor heartbeats, which would restart the timers.
    assert all(message.kind != "PreVote" for message in run.recording.messages if message.sent_ms > start_ms)
    assert all(timer.time_ms - timer.silence_ms <= start_ms + 10 for timer in run.recording.timers)


def exactly_once(run: LessonRun) -> Iterator[None]:
    run.teaches("A client that gets no reply")
    get_receivers = run.watch_requests()
    yield
    run.says("A quorum has voted for the deposit", run.chosen(0) == {FIRST})
    run.says("the client has no reply", run.balances == [None])
    run.says("It retries the same request", get_receivers(10) & run.running and len(run.recording.calls) == 1)
    yield
    run.says("recovered the deposit in phase 1", any(run.reported_votes(run.leader, 0).values()))
    run.says("also received the retry", run.leader in get_receivers(10))
    run.says("It applied slot 0 first", run.engine(run.leader).adu == 0 and run.balances == [10])
    run.says("instead of proposing it for a second slot", not run.proposals(1))
    yield
    run.says("The balance is 30: the deposits of 10 and 20 were each applied once", run.balances == [10, 30])
    run.says("gets the stored result instead of being applied", run.chosen(1) == {SECOND} and not run.proposals(2))
    run.teaches("That makes retries idempotent")


def deposed_leader(run: LessonRun) -> Iterator[None]:
    run.teaches("A process can pause", "A leader that resumes")
    old_leader = run.leader
    old_rnd = run.rnd(old_leader)
    yield
    run.says("Its two Accepts are still in flight", [message.src for message in run.held("Accept")] == [old_leader] * 2)
    run.says("The followers stopped receiving heartbeats", {e.node for e in run.events("timeout")} == run.running)
    run.says("one of them has started phase 1", len({message.src for message in run.held("Prepare")}) == 1)
    yield
    new_rnd = run.rnd(run.leader)
    run.says("A new leader is elected in a higher round", run.leader != old_leader and new_rnd > old_rnd)
    run.says("A quorum of acceptors has promised", [run.rnd(node) for node in run.running] == [new_rnd] * 2)
    yield
    ((_, acceptor),) = run.routes("Accept")
    run.says("The acceptor rejected the proposal", run.routes("Reject") == {(acceptor, old_leader)})
    run.says("its round is lower than the promised round, rnd", acceptor not in run.voters(0, old_rnd))
    yield
    run.reasons("Safety does not depend on having only one leader: a stale leader needs a quorum of votes")
    run.says("saw the higher round and stepped down", run.events(f"Node {old_leader} steps down .*higher round seen"))
    run.says("every quorum includes an acceptor that has promised to reject it", run.voters(0, old_rnd) == {old_leader})


def log_gap(run: LessonRun) -> Iterator[None]:
    old_leader = run.leader
    run.teaches("Replicas apply slots in order")
    run.says("Here it is 4", run.engine(old_leader).settings.alpha == 4)
    yield
    run.says("Only the leader has voted in slot 0", run.voters(0) == {old_leader})
    run.says("A quorum has voted in slot 1, so the second deposit is chosen", run.chosen(1) == {SECOND})
    yield
    leader = run.leader
    run.says("found a vote for slot 1", any(run.reported_votes(leader, 1).values()))
    run.says("but none for slot 0", not any(run.reported_votes(leader, 0).values()))
    run.says("Slot 1 cannot be applied", run.engine(leader).adu == -1)
    run.teaches("The menu in the phase 1 panel")
    run.says("has proposed a no-op for the gap", run.proposals(0)[run.rnd(leader)] == "no-op")
    yield
    first_call, second_call = run.recording.calls
    run.says("Client 2's deposit was applied first", run.balances == [30, 20])
    run.says("client 1's retry took slot 2", run.chosen(2) == {FIRST})
    run.says(
        "This is linearizable, because neither request was answered before the other was sent",
        max(first_call.started_ms, second_call.started_ms) < min(first_call.ended_ms or 0, second_call.ended_ms or 0),
    )
    run.says("Slot 1 appears once for each round", list(run.proposals(1).values()) == [SECOND, SECOND])
    run.says("it is one slot, and its deposit was applied once", run.balances[0] == 10 + 20)


def stable_storage(run: LessonRun) -> Iterator[None]:
    run.teaches("Paxos assumes", "After a disk replacement")
    yield
    (wiped,) = {event.node for event in run.events("gets an empty disk")}
    rejections = run.events(f"rejects a peer: node {wiped} ")
    run.says("The other nodes rejected it", {event.node for event in rejections} == run.nodes - {wiped})
    run.says("because it has lost its votes", run.events(f"node {wiped} has a different data directory"))
    run.says("it is now fenced", run.with_role("fenced") == {wiped})
    run.teaches("If it were the only node")
    assert all(f"peer: node {wiped} " in event.text for event in run.events(r"\blost\b")), (
        "an event blames a healthy node"
    )
    yield
    run.says(
        "Two nodes are running, but only one may vote", len(run.running) == 2 and run.with_role("fenced") == {wiped}
    )
    run.says("so there is no quorum", not run.with_role("leader"))
    run.reasons("because a late reply is better than a lost deposit")
    run.says("The request waits", run.balances == [10, None])
    yield
    run.says("Two nodes with intact storage form a quorum again", run.voters(1) == run.nodes - {wiped})
    run.says("the request completes", run.balances == [10, 30])
    old_rnd = run.rnd(run.leader)
    yield
    run.says("The node loaded a snapshot", run.events(f"Node {wiped} reports: loaded snapshot"))
    run.says("a quorum decided a reconfiguration", {e.node for e in run.events("enters the new epoch")} == run.nodes)
    run.says("It may vote again", not run.with_role("fenced") and wiped in run.engine(wiped).members)
    run.says("needed no phase 1", run.events("becomes leader") and not run.delivered("Prepare"))
    assert not run.events("promises"), "an event claims that there was a phase 1"
    assert run.engine(run.leader).round < old_rnd, "the definition of an epoch says that rounds start over"


def split_brain(run: LessonRun) -> Iterator[None]:
    old_primary = run.leader
    run.teaches("Paxos is not the only way")
    run.reasons("In simple primary-backup replication, the first backup takes over")
    run.says("without consulting a quorum", run.engine(old_primary).settings.mode == "no-partitions")
    yield
    (new_primary,) = run.with_role("leader") - {old_primary}
    run.says("A backup suspected the primary and took over", run.events(f"{new_primary} suspects node {old_primary}"))
    run.says("The old primary suspects the backups", len(run.events(f"Node {old_primary} suspects")) == 2)
    run.says("Two active primaries", run.with_role("leader") == {old_primary, new_primary})
    yield
    run.says("Both requests succeed, but one replica has a balance of 10 and the other 20", run.balances == [10, 20])
    run.teaches("The correct balance is 30")
    yield
    run.says("The balance is 50 instead of 60: the deposit of 10 is lost", run.balances[2] == 50)
    run.says("although its client had a reply", run.balances[0] == 10)
    run.says("The old primary has diverged", run.with_role("diverged") == {old_primary})
    run.says("no longer replicates", old_primary not in run.voters(1))
    run.teaches("A backup cannot tell")
    run.says("requires one by default, also for primary-backup", Settings().mode != "no-partitions")


def get_last_tallies(run: LessonRun) -> dict[int, RecordedInstance]:
    """Return each command leader's instance of the latest task, at the time of its last PreAccept reply."""
    return {node: instance for node in run.nodes for instance in run.instances(node) if instance.tally}


def is_executed_after_dependencies(order: list[RecordedInstance]) -> bool:
    """Return whether no instance depends on one that was executed later, except within a cycle."""
    return all(
        earlier.deps[later.replica] < later.slot or earlier.component == later.component
        for earlier, later in combinations(order, 2)
    )


def leaderless(run: LessonRun) -> Iterator[None]:
    run.teaches("A single leader is a bottleneck", "It orders only commands that interfere")
    run.says("has no distinguished leader", run.with_role("leader") == run.nodes)
    yield
    instances = get_last_tallies(run)
    tallies = [instance.tally for instance in instances.values() if instance.tally]
    first_call, second_call = run.recording.calls
    run.says("Nodes 1 and 5 acted as command leaders", instances.keys() == {1, 5})
    run.says("concurrently", first_call.started_ms == second_call.started_ms)
    run.says("in instances 1.0 and 5.0", all(instance.slot == 0 for instance in instances.values()))
    run.says(
        "The deposits do not interfere, so a fast quorum left their deps and seq unchanged",
        all(len(set(tally.replies.values())) == 1 for tally in tallies),
    )
    run.says("the fast path", all(tally.step == ProposalStep.COMMIT_FAST for tally in tallies))
    run.says("after one exchange of messages", not run.delivered("Accept"))
    assert {tally.fast_quorum for tally in tallies} == {3}, "the definition of a fast quorum says three of five"
    yield
    instances = get_last_tallies(run)
    run.says(
        "These deposits interfere, because each returns the balance", sorted(run.balances[2:]) in ([30, 70], [40, 70])
    )
    run.says(
        "reported it as a dependency of the other",
        any(
            deps[instances[other].replica] == instances[other].slot
            for node, other in ((1, 5), (5, 1))
            if (tally := instances[node].tally) and tally.step == ProposalStep.ACCEPT
            for deps, _ in tally.replies.values()
        ),
    )
    run.says("needed a second exchange: the slow path", run.delivered("AcceptReply"))
    run.teaches("Click an instance")
    yield
    seen = {tuple(dict.fromkeys(instance.leader for instance in run.instances(node))) for node in run.nodes}
    executed = {node: [instance for instance in run.instances(node) if instance.component] for node in run.nodes}
    orders = {tuple((instance.leader, instance.slot) for instance in instances) for instances in executed.values()}
    run.says("All five deposits interfere", max(balance or 0 for balance in run.balances) == sum(range(30, 100, 10)))
    run.says("the nodes saw them in different orders", len(seen) > 1)
    run.says("Every node still derives the same execution order", len(orders) == 1 and len(executed[1]) >= 5)
    run.says("dependencies execute first", is_executed_after_dependencies(executed[1]))
    run.says(
        "seq orders the instances of a cycle",
        all(a.seq <= b.seq for a, b in zip(executed[1], executed[1][1:], strict=False) if a.component == b.component),
    )
    yield
    run.says("No election was needed", not run.delivered("Prepare") and not run.events("leader"))
    run.says(
        "The remaining replicas keep serving, and any of them can lead",
        run.with_role("leader") == run.running and run.balances[-1],
    )


def check_rule_of_game(run: LessonRun, rule: str, behavior: str) -> None:
    """Check the introduction that most games share. The test of each rule shows what disabling it does."""
    assert run.lesson.rule == rule
    run.teaches("Disabled rule", behavior)
    run.says("You control the network: each message waits", run.lesson.cluster.manual_delivery)


def no_quorum(run: LessonRun) -> Iterator[None]:
    check_rule_of_game(run, "phase1-minority", "Here its own promise is enough")
    yield
    rnd = run.rnd(run.leader)
    run.says("does not learn of their votes", run.reported_votes(run.leader, 0) == {run.leader: None})
    run.says("does not keep them from voting", all(run.rnd(node) < rnd for node in run.running - {run.leader}))
    run.says("although a quorum chooses another", run.chosen(0) == {FIRST} and run.proposals(0)[rnd] == SECOND)


def ignored_votes(run: LessonRun) -> Iterator[None]:
    check_rule_of_game(run, "phase1-binds-nothing", "Here it may propose any value")
    yield
    (vrnd,) = filter(None, run.reported_votes(run.leader, 0).values())
    run.says("Phase 1 reveals every deposit that may be chosen", run.chosen(0) == {run.proposals(0)[vrnd]} == {FIRST})
    run.says("can propose another one for the same slot", run.proposals(0)[run.rnd(run.leader)] == SECOND)


def broken_promise(run: LessonRun) -> Iterator[None]:
    check_rule_of_game(run, "accept-below-promise", "Here it accepts them")
    yield
    accept = run.delivered("Accept")[-1]
    reports = run.reported_votes(run.leader, 0)
    run.says("relies on the promises that it has received", accept.dst in reports)
    run.says("votes for an older round anyway", accept.dst in run.voters(0, accept.rnd))
    run.says("a deposit which phase 1 did not report", FIRST in run.chosen(0) and not any(reports.values()))


def volatile_votes(run: LessonRun) -> Iterator[None]:
    check_rule_of_game(run, "restart-loses-votes", "Here it starts without them")
    yield
    restarted = {event.node for event in run.events("starts")}
    reports = run.reported_votes(run.leader, 0)
    run.says("intersect only in acceptors that have restarted", run.voters(0) & reports.keys() == restarted)
    run.says("have lost their votes", not any(reports.values()))
    run.says("phase 1 can miss the chosen value", run.chosen(0) == {FIRST})


def wrong_vote(run: LessonRun) -> Iterator[None]:
    check_rule_of_game(run, "any-vrnd", "Here it picks the last")
    run.teaches("takes three successive leaders")
    yield
    first, second, third = run.proposals(0)
    run.says("a deposit that was never chosen", run.proposals(0)[first] not in run.chosen(0))
    run.says("a vote in a higher round is for the chosen one", run.chosen(0) == {run.proposals(0)[second]})
    run.says("A leader that sees both", set(run.reported_votes(third % 10, 0).values()) == {first, second})
    run.says("can pick the wrong one", run.proposals(0)[third] == run.proposals(0)[first])


def no_deduplication(run: LessonRun) -> Iterator[None]:
    check_rule_of_game(run, "no-session-table", "Here they execute every retry")
    get_receivers = run.watch_requests()
    yield
    run.says("retries after it has lost its leader", run.with_role("down") | {run.leader} <= get_receivers(10))
    run.says("can be decided in two slots", run.chosen(0) == run.chosen(1) == {FIRST})
    run.says("Without a session table, it is then applied twice", run.game.violation == "A deposit was applied twice.")
    assert run.game.disputed_slot is None, "the screen would show only one of the two slots"


def all_rules(run: LessonRun) -> Iterator[None]:
    run.says("This is the unmodified engine", not run.lesson.rule)
    run.says("you control the network", run.lesson.cluster.manual_delivery)
    run.teaches("Try to get", "Paxos guarantees agreement")
    yield


FACTS: Final[dict[str, Facts]] = {
    "01-quorum": quorum,
    "02-catch-up": catch_up,
    "03-failover": failover,
    "04-two-phases": two_phases,
    "05-competing-proposers": competing_proposers,
    "06-exactly-once": exactly_once,
    "07-deposed-leader": deposed_leader,
    "08-log-gap": log_gap,
    "09-stable-storage": stable_storage,
    "10-split-brain": split_brain,
    "11-leaderless": leaderless,
    "1-no-quorum": no_quorum,
    "2-ignored-votes": ignored_votes,
    "3-broken-promise": broken_promise,
    "4-volatile-votes": volatile_votes,
    "5-wrong-vote": wrong_vote,
    "6-no-deduplication": no_deduplication,
    "7-all-rules": all_rules,
}
