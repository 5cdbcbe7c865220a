"""Tests for the conditions under which linearizable reads wait, between the drivers of an in-memory cluster."""

from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any

from paxos_twisted.apps.bank.state_machine import BALANCE, BankOp
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.read_index import ReadIndex, ReadIndexReply
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.protocol.client import ANY_STALENESS, ReadRequest, Redirect, Reply
from paxos_twisted.replica.requests.proposal_queue import PIGGYBACK_TIMEOUT_MS
from paxos_twisted.replica.requests.reads import REFRESH_INTERVAL_MS
from tests.replica.test_driver import CLIENT, MEMBERS, make_run, start_cluster


class Reads:
    """A batch of reads that records its replies."""

    def __init__(self, count: int = 1, max_staleness_ms: int = 0) -> None:
        self.reads = [ReadRequest(CLIENT, seq, BankOp(BALANCE, 1)) for seq in range(count)]
        self.cost, self.max_staleness_ms = count, max_staleness_ms
        self.replies: list[Any] = []

    def send_results(self, results: Sequence[Any]) -> None:
        self.replies += results
        del self.reads[: len(results)]

    def redirect(self, make_redirect: Callable[[int, int], Reply]) -> None:
        self.replies += [make_redirect(read.client, read.seq) for read in self.reads]


class Follower:
    """A follower that has applied slot 0, and whose read indexes the test chooses."""

    def __init__(self) -> None:
        self.cluster, self.leader, _ = start_cluster()
        self.leader.on_requests(*make_run(1))
        self.cluster.run(100)
        self.driver = self.cluster.drivers[next(node for node in MEMBERS if node != self.leader.node)]

    def read(self, read_index: int | None) -> Reads:
        """Submit a read, and answer its request unless `read_index` is None."""
        self.driver.on_reads(reads := Reads())
        self.driver.flush()
        if read_index is not None:
            request = [message for *_, message in self.cluster.messages if isinstance(message, ReadIndex)][-1]
            self.driver.on_message(self.leader.node, ReadIndexReply(self.leader.node, request.request_id, read_index))
            self.driver.flush()
        return reads


def count_replies(*batches: Reads) -> list[int]:
    return [len(batch.replies) for batch in batches]


def test_later_read_index_releases_reads_that_wait_for_lost_slots() -> None:
    follower = Follower()
    first, second = follower.read(2), follower.read(1)
    assert count_replies(first, second) == [0, 0]
    assert count_replies(first, second, follower.read(0)) == [1, 1, 1]


def test_no_read_is_served_from_the_final_state_of_an_epoch() -> None:
    follower = Follower()
    reads = follower.read(1)
    follower.leader.propose_reconfiguration(())
    follower.cluster.run(2 * PIGGYBACK_TIMEOUT_MS)
    assert (follower.driver.state.applied, reads.replies) == (1, [])


def test_reads_at_every_stage_are_redirected_when_the_epoch_ends() -> None:
    follower = Follower()
    awaiting_apply, in_flight, queued = follower.read(1), follower.read(None), follower.read(None)
    follower.driver.on_reads(ready := Reads(max_staleness_ms=ANY_STALENESS))
    follower.driver.reads.abort_pending()
    for reads in awaiting_apply, in_flight, queued, ready:
        assert [type(reply) for reply in reads.replies] == [Redirect]
    assert follower.driver.admission_budget == LIMITS.inflight_cost


def test_large_results_are_sent_before_the_next_read_is_executed() -> None:
    driver = Follower().driver
    read = driver.state.read
    sent_counts = []
    metered = driver.state._metered = SimpleNamespace(extra_cost=0)

    def expensive_read(*args: Any) -> Any:
        metered.extra_cost += LIMITS.batch_cost
        sent_counts.append(len(reads.replies))
        return read(*args)

    driver.state.read = expensive_read
    driver.on_reads(reads := Reads(2, ANY_STALENESS))
    driver.flush()
    assert (sent_counts, driver.reads.pending_cost) == ([0, 1], 0)


def test_follower_that_cannot_apply_does_not_accumulate_read_indexes() -> None:
    follower = Follower()
    follower.driver.on_disk(DiskState.FULL)
    for seq in range(2, 100):
        follower.leader.on_requests(*make_run(seq))
        follower.cluster.run(TICK_MS)
    assert len(follower.driver.reads._awaiting_apply) <= 2
    follower.driver.on_disk(DiskState.GOOD)
    follower.cluster.run(1000)
    assert follower.driver.reads.is_fresh(2 * REFRESH_INTERVAL_MS)


def test_leader_without_a_quorum_does_not_accumulate_retransmitted_requests() -> None:
    follower = Follower()
    leader, node = follower.leader, follower.driver.node
    for _ in range(10):  # With a higher round, the request is not itself a confirmation.
        leader.on_message(node, ReadIndex(node, leader.engine.round + 1, 7))
    assert len(leader.reads._next_request.peer_requests) == 1


def test_suspend_counts_toward_the_staleness_of_a_read() -> None:
    follower = Follower()
    follower.cluster.run(2 * REFRESH_INTERVAL_MS)
    for suspended_ms, reply_count in (0, 1), (5000, 0):
        follower.cluster.suspended_ms = suspended_ms
        follower.driver.on_reads(reads := Reads(max_staleness_ms=1000))
        follower.driver.flush()
        assert len(reads.replies) == reply_count
