# jobs.py
from paxos_twisted.api import Application, Record, Rejected, Table, Topic, command, query, replace


class Job(Record):
    payload: str
    attempt: int = 0
    is_claimed: bool = False


class Jobs(Application):
    """A queue whose jobs become visible again unless a worker finishes them in time."""

    def __init__(self) -> None:
        self.jobs = Table("jobs", int, Job)
        self.ready = Topic("ready", int)

    @command
    def submit(self, payload: str) -> int:
        job_id = self.ready.positions.stop  # Positions are never reused.
        self.jobs[job_id] = Job(payload)
        return self.ready.publish(job_id)

    @command
    def claim(self, seconds: int = 30) -> tuple[int, Job] | None:
        for job_id, job in self.jobs.items():
            if not job.is_claimed:
                self.jobs[job_id] = replace(job, attempt=job.attempt + 1, is_claimed=True)
                self.context.schedule(self.context.now_ms + 1000 * seconds, Jobs.release, job_id)
                return job_id, self.jobs[job_id]
        return None

    @command(grows=False)
    def finish(self, job_id: int, attempt: int) -> None:
        job = self.jobs.get(job_id)
        if job is None or not job.is_claimed or job.attempt != attempt:
            raise Rejected("expired", f"attempt {attempt} does not hold job {job_id}")
        del self.jobs[job_id]

    @command(internal=True)
    def release(self, job_id: int) -> None:
        if job_id in self.jobs:
            self.jobs[job_id] = replace(self.jobs[job_id], is_claimed=False)
            self.ready.publish(job_id)

    @query
    def count(self) -> int:
        return len(self.jobs)
