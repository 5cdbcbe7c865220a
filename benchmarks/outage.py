"""Measurement of the time without an acknowledged write after a leader fails.

One client writes to the leader until the fault. From then on, probes try to write through each surviving node, each on
a new connection. Probes overlap, so the result depends on neither a client's timeout nor its retry policy. It includes
up to one probe interval and a TLS handshake.
"""

import queue
import secrets
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, suppress
from itertools import pairwise

from benchmarks.compiled import pack_ragged
from benchmarks.load import REQUEST_TIMEOUT_S, LoadError, Session, run
from benchmarks.systems.system import Address, WireSystem

WARM_UP_PROBES = 10
"""Probes per follower before the fault, so that a JVM does not load its TLS code during the outage."""
STEADY_LOAD_S = 0.5
PROBE_INTERVAL_S = 0.01
PROBE_BACKOFF = 0.02
"""The probe interval during a long outage, as a fraction of its duration so far."""
PROBE_TIMEOUT_S = 0.5
RECOVERY_TIMEOUT_S = 60.0

Fault = Callable[[int], AbstractContextManager[None]]
"""Returns a context within which the process with the given ID has a fault."""


def measure_outage(system: WireSystem, fault: Fault, observe_s: float = 0.0) -> float:
    """Give the leader a fault, and return the longest outage in seconds. Restart that node afterward.

    Args:
        system: A running cluster.
        fault: The fault.
        observe_s: The measurement ends with the first write that is acknowledged this long after the fault. A leader
            that is still running may serve some writes before the outage begins, so the first one would prove nothing.

    Raises:
        LoadError: The leader changed before the fault, or the cluster did not recover.
    """
    leader, addresses = system.leader(), system.addresses()
    key = f"/probe-{secrets.token_hex(4)}"
    creation, bodies = (pack_ragged([encode(key, b"v")]) for encode in (system.encode_create, system.encode_write))
    acknowledged_at: queue.SimpleQueue[float] = queue.SimpleQueue()
    progress_at: list[float] = []  # The time of the fault, followed by those of the acknowledgments.
    finished = threading.Event()
    threads = ThreadPoolExecutor(system.nodes * int(PROBE_TIMEOUT_S / PROBE_INTERVAL_S))

    def probe(session: Session) -> None:
        with closing(session), suppress(LoadError, OSError):
            session.finish_handshake()
            session.round_trip(PROBE_TIMEOUT_S)
            if progress_at:
                acknowledged_at.put(time.monotonic())

    def start_probes(address: Address) -> None:
        # TLS handshakes do not overlap, which limits the CPU time that they take from the election.
        while not finished.is_set():
            with suppress(OSError):
                threads.submit(probe, system.dial(address, PROBE_TIMEOUT_S, bodies, 0))
            finished.wait(max(PROBE_INTERVAL_S, PROBE_BACKOFF * (time.monotonic() - progress_at[-1])))

    with threads, closing(system.dial(addresses.pop(leader), REQUEST_TIMEOUT_S, creation, 0)) as writer:
        writer.finish_handshake()
        writer.round_trip(REQUEST_TIMEOUT_S)
        writer.bodies = bodies
        for address in [*addresses.values()] * WARM_UP_PROBES:
            probe(system.dial(address, REQUEST_TIMEOUT_S, bodies, 0))
        run([writer], 1, STEADY_LOAD_S, REQUEST_TIMEOUT_S)
        if system.leader() != leader:
            raise LoadError("the leader changed before the fault")
        writer.round_trip(REQUEST_TIMEOUT_S)
        with ExitStack() as stack:
            stack.callback(system.restart, leader)
            stack.enter_context(fault(system.pid(leader)))
            failed_at = time.monotonic()
            progress_at.append(failed_at)
            for address in addresses.values():
                stack.callback(threads.submit(start_probes, address).result)
            stack.callback(finished.set)
            try:
                while progress_at[-1] <= failed_at + observe_s:
                    progress_at.append(acknowledged_at.get(timeout=RECOVERY_TIMEOUT_S))
            except queue.Empty:
                raise LoadError(f"no write succeeded for {RECOVERY_TIMEOUT_S:g} s after the fault") from None
    return max(later - earlier for earlier, later in pairwise(sorted(progress_at)))
