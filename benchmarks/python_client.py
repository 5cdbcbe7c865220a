"""A program that writes through a client library: `python -I python_client.py JOB`.

JOB is a `Job` in JSON. The program prints its elapsed time, CPU time and latencies as JSON. It imports nothing from
`benchmarks`, so that the interpreter of a baseline checkout can run it with that checkout's library.
"""

# ruff: noqa: PLC0415 - each run imports only the library that it measures, and a baseline's Python may lack `lazy`

import asyncio
import itertools
import json
import os
import socket
import ssl
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple


class Job(NamedTuple):
    """The parameters of a run."""

    library: str
    target: str
    """The path of `cluster.yml` for the native library, and otherwise the leader's address."""
    cert_dir: str
    writers: int
    keys: list[str]
    value_bytes: int
    seconds: float
    uses_lock: bool = False
    """Whether each writer takes and releases one shared lock instead of writing."""

    @property
    def tls_files(self) -> list[str]:
        """The CA certificate, the client's key and its certificate."""
        return [f"{self.cert_dir}/{name}" for name in ("ca.crt", "operator.key", "operator.crt")]


class Workload:
    """A source of timed writes. The measurement starts once every writer has connected and completed a write."""

    def __init__(self, job: Job) -> None:
        self._job = job
        self._items = itertools.cycle([(key, os.urandom(job.value_bytes)) for key in job.keys])
        self._connected = itertools.count(1)
        self._started = self._ended = (float("inf"), 0.0)
        self._rtts_s: list[float] = []

    def generate_writes(self) -> Iterator[tuple[str, bytes]]:
        """Yield the keys and values for one writer, which must complete each write before it takes the next."""
        yield next(self._items)
        if next(self._connected) == self._job.writers:
            self._started = time.perf_counter(), time.process_time()
        while (sent_at := time.perf_counter()) < self._started[0] + self._job.seconds or not self._rtts_s:
            yield next(self._items)
            if sent_at >= self._started[0]:
                self._rtts_s.append(time.perf_counter() - sent_at)
        self._ended = time.perf_counter(), time.process_time()

    def report(self) -> tuple[float, float, list[float]]:
        """Return the workload's duration, client CPU time and per-request latencies, all in seconds."""
        return self._ended[0] - self._started[0], self._ended[1] - self._started[1], self._rtts_s


async def _run_tasks(job: Job, workload: Workload, put: Callable[[str, bytes], Awaitable[object]]) -> None:
    async def write() -> None:
        for key, value in workload.generate_writes():
            await put(key, value)

    await asyncio.gather(*(write() for _ in range(job.writers)))


async def _run_asyncio(job: Job, workload: Workload) -> None:
    from paxos_twisted_client import connect

    if job.uses_lock:
        async with connect(job.target, "etcd") as store:
            await _run_tasks(job, workload, lambda key, _: _pass_through(store.lock(key)))
    else:
        async with connect(job.target) as kv:
            await _run_tasks(job, workload, kv.put)


async def _pass_through(lock: Any) -> None:
    async with lock:
        pass


def _run_threads(job: Job, workload: Workload) -> None:
    from paxos_twisted_client import connect

    def write() -> None:
        for key, value in workload.generate_writes():
            kv.put(key, value)

    with connect(job.target) as kv, ThreadPoolExecutor(job.writers) as threads:
        for writer in [threads.submit(write) for _ in range(job.writers)]:
            writer.result()


def _run_bank(job: Job, workload: Workload) -> None:
    from paxos_twisted_client import connect

    with connect(job.target, "bank") as bank:
        for _ in workload.generate_writes():
            bank.deposit(1, 1)


def _run_floor(job: Job, workload: Workload) -> None:
    host, port = job.target.split(":")
    tls = ssl.create_default_context(cafile=job.tls_files[0])
    with tls.wrap_socket(socket.create_connection((host, int(port))), server_hostname=host) as stream:
        for _, value in workload.generate_writes():
            stream.sendall(value)
            if not stream.recv():
                sys.exit("the node closed the connection")


async def _run_aetcd(job: Job, workload: Workload) -> None:
    import aetcd
    import grpc

    credentials = grpc.ssl_channel_credentials(*(Path(file).read_bytes() for file in job.tls_files))
    # aetcd has no TLS option, so replace the function that opens its channel.
    aetcd.rpc.insecure_channel = lambda _, options: grpc.aio.secure_channel(job.target, credentials, options)
    async with aetcd.Client() as client:
        if job.uses_lock:
            await _run_tasks(job, workload, lambda key, _: _pass_through(client.lock(key.encode())))
        else:
            await _run_tasks(job, workload, lambda key, value: client.put(key.encode(), value))


def _run_kazoo(job: Job, workload: Workload) -> None:
    from kazoo.client import KazooClient

    def write_next(writes: Iterator[tuple[str, bytes]], done: Future[None], previous: Any = None) -> None:
        if previous is not None and previous.exception:
            done.set_exception(previous.exception)
        elif item := next(writes, None):
            client.set_async(*item).rawlink(lambda result: write_next(writes, done, result))
        else:
            done.set_result(None)

    def contend() -> None:
        lock = client.Lock(job.keys[0])
        for _ in workload.generate_writes():
            with lock:
                pass

    ca, key, certificate = job.tls_files
    client = KazooClient(job.target, use_ssl=True, ca=ca, keyfile=key, certfile=certificate)
    client.start()
    if job.uses_lock:
        with ThreadPoolExecutor(job.writers) as threads:
            writers = [threads.submit(contend) for _ in range(job.writers)]
    else:
        writers = [Future[None]() for _ in range(job.writers)]
        for writer in writers:
            write_next(workload.generate_writes(), writer)
    for writer in writers:
        writer.result()
    client.stop()


def main() -> None:
    """Run the job on the command line."""
    job = Job(*json.loads(sys.argv[1]))
    workload = Workload(job)
    match job.library:
        case "asyncio":
            asyncio.run(_run_asyncio(job, workload))
        case "threads":
            _run_threads(job, workload)
        case "bank":
            _run_bank(job, workload)
        case "floor":
            _run_floor(job, workload)
        case "aetcd":
            asyncio.run(_run_aetcd(job, workload))
        case "kazoo":
            _run_kazoo(job, workload)
        case _:
            sys.exit(f"unknown library {job.library!r}")
    print(json.dumps(workload.report()))


if __name__ == "__main__":
    main()
