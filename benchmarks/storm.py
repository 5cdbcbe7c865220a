"""Measurement of a reconnect storm: a node crashes, and all its clients connect to the same survivor at once.

Each client is a thread. It completes a mutual TLS handshake, a write and a read, and then stays connected. Meanwhile,
a bystander keeps writing on a connection that it already has to the survivor.
"""

import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from signal import SIGKILL
from typing import Final

from benchmarks.compiled import pack_ragged
from benchmarks.load import REQUEST_TIMEOUT_S, Dial, LoadError, Session, run
from benchmarks.results import Metrics
from benchmarks.systems.system import WireSystem
from paxos_twisted.common.process import raise_fd_limit

STORM_TIMEOUT_S: Final = 60.0
RETRY_DELAY_S: Final = (0.1, 0.2)
"""The range of a client's delay after a failed attempt. It does not back off, which is the worst case for a server."""
BYSTANDER_PAUSE_S: Final = 0.02
FDS_PER_CLIENT: Final = 2
"""A socket, and an epoll instance while a request is in flight."""
OTHER_FDS: Final = 100


def measure_storm(system: WireSystem, clients: int) -> Metrics:
    """Kill one follower, and connect `clients` clients to the other. Restart the killed node afterward.

    Raises:
        LoadError: A client was not served in time, the bystander failed, or this process may not open enough files.
    """
    fds = FDS_PER_CLIENT * clients + OTHER_FDS
    if raise_fd_limit(fds) < fds:
        raise LoadError(f"{clients:,} clients need {fds:,} file descriptors; raise `ulimit -Hn`")
    leader = system.leader()
    crashed, survivor = (node for node in system.addresses() if node != leader)
    bodies = pack_ragged([system.encode_write("/storm", b"v")])
    dial = partial(system.dial, system.addresses()[survivor], REQUEST_TIMEOUT_S, bodies, 0)
    finished = threading.Event()
    with ExitStack() as stack:
        bystander = stack.enter_context(closing(dial()))
        bystander.finish_handshake()
        system.send_signal(crashed, SIGKILL)
        stack.callback(system.restart, crashed)
        longest_write = stack.enter_context(ThreadPoolExecutor(1)).submit(_write_until, bystander, finished)
        stack.callback(finished.set)
        cpu_before_s = system.client_cpu_s()
        elapsed_s, attempts = connect_at_once(dial, clients, STORM_TIMEOUT_S)
        client_cpu_s = system.client_cpu_s() - cpu_before_s
    return {
        "elapsed_ms": elapsed_s * 1e3,
        "attempts": attempts / clients,
        "bystander_ms": longest_write.result() * 1e3,
        "client_s": client_cpu_s,
    }


def connect_at_once(dial: Dial, clients: int, timeout_s: float) -> tuple[float, int]:
    """Return the seconds until all clients were served, and their total number of attempts.

    Raises:
        LoadError: Some clients were not served within `timeout_s`.
    """
    started_at = 0.0
    sessions: list[Session] = []

    def start_clock() -> None:
        nonlocal started_at
        started_at = time.monotonic()

    # Without the barrier, the time that it takes to start the threads would pace the storm.
    barrier = threading.Barrier(clients, start_clock)

    def run_client(_: int) -> int:
        barrier.wait()
        attempts = 0
        while time.monotonic() - started_at < timeout_s:
            attempts += 1
            if _try_to_connect(dial, sessions.append):
                break
            time.sleep(random.uniform(*RETRY_DELAY_S))
        return attempts

    try:
        with ThreadPoolExecutor(clients) as threads:
            try:
                attempts = sum(threads.map(run_client, range(clients)))
            finally:
                barrier.abort()  # If a thread could not start, the others would wait for it forever.
            elapsed_s = time.monotonic() - started_at
    except RuntimeError as error:
        raise LoadError(f"cannot run {clients:,} threads: {error}") from error
    finally:
        for session in sessions:
            session.close()
    if len(sessions) < clients:
        raise LoadError(f"only {len(sessions):,} of {clients:,} clients were served within {timeout_s:g} s")
    return elapsed_s, attempts


def _try_to_connect(dial: Dial, keep: Callable[[Session], None]) -> bool:
    """Pass a new session to `keep` once it has been served. Return whether that succeeded."""
    with suppress(LoadError, OSError), ExitStack() as on_failure:
        session = on_failure.enter_context(closing(dial()))
        session.finish_handshake()
        on_failure.pop_all()
        keep(session)
        return True
    return False


def _write_until(session: Session, finished: threading.Event) -> float:
    """Write with short pauses, and return the longest latency in seconds.

    The compiled loop takes the times without the GIL, so the clients' threads do not inflate them.
    """
    longest_s = 0.0
    while not finished.wait(BYSTANDER_PAUSE_S):
        longest_s = max(longest_s, *run([session], 1, 0.0, REQUEST_TIMEOUT_S).rtts_s)
    return longest_s
