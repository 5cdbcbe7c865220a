# test_jobs.py
import pytest
from jobs import Job, Jobs

from paxos_twisted_client import RejectedError
from paxos_twisted_lab import testing


def test_claim_expires_after_a_failover() -> None:
    with testing.cluster(Jobs) as cluster:
        job_id = cluster.call(Jobs.submit, "resize")
        assert cluster.call(Jobs.claim, seconds=600) == (job_id, Job("resize", 1, True))
        cluster.kill_leader()
        cluster.advance(seconds=599)
        assert cluster.call(Jobs.claim) is None
        cluster.advance(seconds=2)
        assert cluster.call(Jobs.claim) == (job_id, Job("resize", 2, True))
        with pytest.raises(RejectedError, match="attempt 1 does not hold"):
            cluster.call(Jobs.finish, job_id, attempt=1)
