"""Measurement of the time from a leader failure to the next acknowledged write.

One client writes to the leader until the fault. From then on, probes try to write through each surviving node, each on
a new connection. Probes overlap, so the result depends on neither a client's timeout nor its retry policy. It includes
up to one probe interval and a TLS handshake.
"""

import queue
import secrets
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from signal import Signals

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


def measure_outage(system: WireSystem, signal: Signals) -> float:
    """Send `signal` to the leader, and return the outage in seconds. Restart that node afterward.

    Raises:
        LoadError: The leader changed before the fault, or the cluster did not recover.
    """
    leader, addresses = system.leader(), system.addresses()
    key = f"/probe-{secrets.token_hex(4)}"
    creation, bodies = (pack_ragged([encode(key, b"v")]) for encode in (system.encode_create, system.encode_write))
    acknowledged_at: queue.SimpleQueue[float] = queue.SimpleQueue()
    failed_at = 0.0
    finished = threading.Event()
    threads = ThreadPoolExecutor(system.nodes * int(PROBE_TIMEOUT_S / PROBE_INTERVAL_S))

    def probe(session: Session) -> None:
        with closing(session), suppress(LoadError, OSError):
            session.finish_handshake()
            session.round_trip(PROBE_TIMEOUT_S)
            if failed_at:
                acknowledged_at.put(time.monotonic())

    def start_probes(address: Address) -> None:
        # TLS handshakes do not overlap, which limits the CPU time that they take from the election.
        while not finished.is_set():
            with suppress(OSError):
                threads.submit(probe, system.dial(address, PROBE_TIMEOUT_S, bodies, 0))
            finished.wait(max(PROBE_INTERVAL_S, PROBE_BACKOFF * (time.monotonic() - failed_at)))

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
        failed_at = time.monotonic()
        system.send_signal(leader, signal)
        probers = [threads.submit(start_probes, address) for address in addresses.values()]
        try:
            recovered_at = acknowledged_at.get(timeout=RECOVERY_TIMEOUT_S)
        except queue.Empty:
            raise LoadError(f"no write succeeded within {RECOVERY_TIMEOUT_S:g} s of the fault") from None
        finally:
            finished.set()
            for prober in probers:
                prober.result()
            system.restart(leader)
    return recovered_at - failed_at
