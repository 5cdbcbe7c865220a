"""Measurement of the outage after a leader crash, using the same client logic for every system.

A few clients connect to the leader and send one request at a time. After a connection failure, timeout or error, a
client waits for `RETRY_DELAY_S` and then tries the next node, or follows the redirect. A client's gap is the longest
interval between two successful replies around the crash.
"""

import contextlib
import itertools
import threading
import time
from collections.abc import Callable, Sequence

from benchmarks.load import LoadError, Moved, Session

CLIENTS = 4
PATIENCE_S = 0.3
"""Request timeout. It is short because etcd followers silently drop requests that they forward to a dead leader."""
PAUSE_S = 0.01
BEFORE_S = 0.3
"""Time for the clients to reach a steady state before the leader is killed."""
AFTER = 20
"""Number of replies that each client must receive both before and after the crash."""
LIMIT_S = 30.0

Address = tuple[str, int]


class OutageError(Exception):
    """A client was not served within the time limit."""


def gap_s(answered_at: Sequence[float], died_at: float, ended_at: float) -> float:
    """Return the longest interval between consecutive replies that ends after `killed_at`.

    If no reply arrived after the crash, the interval extends to `ended_at`.
    """
    before = [moment for moment in answered_at if moment <= died_at]
    after = [moment for moment in answered_at if moment > died_at]
    points = [before[-1] if before else died_at, *after, *([] if after else [ended_at])]
    return max(later - earlier for earlier, later in itertools.pairwise(points))


class _Client(threading.Thread):
    """A client thread. Other threads may read `reply_times` while it runs."""

    def __init__(self, dial: Callable[[Address, float], Session], addresses: Sequence[Address], first: Address) -> None:
        super().__init__(daemon=True)
        self.answered_at: list[float] = []
        self.is_over = False
        self._dial = dial
        self._addresses = addresses
        self._address = first

    def run(self) -> None:
        while not self.is_over:
            try:
                self._talk()
            except Moved as news:
                self._address = news.address
            except (LoadError, OSError):
                place = self._addresses.index(self._address) if self._address in self._addresses else -1
                self._address = self._addresses[(place + 1) % len(self._addresses)]
            time.sleep(PAUSE_S)

    def _talk(self) -> None:
        with contextlib.closing(self._dial(self._address, PATIENCE_S)) as session:
            session.greet()
            while not self.is_over:
                session.ask(PATIENCE_S)
                self.answered_at.append(time.perf_counter())
            session.socket.sendall(session.farewell())


def run_outage(
    dial: Callable[[Address, float], Session],
    addresses: Sequence[Address],
    leader: Address,
    kill: Callable[[], None],
) -> float:
    """Kill the leader under load, and return the longest gap of any client in seconds.

    Args:
        dial: Opens a session, given an address and a timeout in seconds.
        addresses: The addresses of all nodes.
        leader: The address of the leader.
        kill: Kills the leader's process.

    Raises:
        OutageError: A client was not served within `RECOVERY_TIMEOUT_S`.
    """
    began_at = time.perf_counter()
    clients = [_Client(dial, addresses, leader) for _ in range(CLIENTS)]
    for client in clients:
        client.start()
    try:
        while not all(len(client.answered_at) > AFTER for client in clients):
            if time.perf_counter() > began_at + LIMIT_S:
                raise OutageError(f"not every client was served within {LIMIT_S:g} s, before anything was killed")
            time.sleep(BEFORE_S)
        # Gaps are measured from each client's last reply, so the duration of `kill` has little effect.
        died_at = time.perf_counter()
        kill()
        while not all(_is_back(client, died_at) for client in clients):
            if time.perf_counter() > died_at + LIMIT_S:
                raise OutageError(f"not every client was served again within {LIMIT_S:g} s")
            time.sleep(0.05)
    finally:
        for client in clients:
            client.is_over = True
        for client in clients:
            client.join(2 * PATIENCE_S)
    ended_at = time.perf_counter()
    return max(gap_s(client.answered_at, died_at, ended_at) for client in clients)


def _is_back(client: _Client, died_at: float) -> bool:
    return len(client.answered_at) > AFTER and client.answered_at[-AFTER] > died_at
