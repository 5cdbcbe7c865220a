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

from benchmarks.load import LoadError, RedirectError, Session

CLIENT_COUNT = 4
REQUEST_TIMEOUT_S = 0.3
"""Request timeout. It is short because etcd followers silently drop requests that they forward to a dead leader."""
RETRY_DELAY_S = 0.01
WARM_UP_S = 0.3
"""Time for the clients to reach a steady state before the leader is killed."""
REPLIES_REQUIRED = 20
"""Number of replies that each client must receive both before and after the crash."""
RECOVERY_TIMEOUT_S = 30.0

Address = tuple[str, int]


class OutageError(Exception):
    """A client was not served within the time limit."""


def find_longest_gap(reply_times: Sequence[float], killed_at: float, ended_at: float) -> float:
    """Return the longest interval between consecutive replies that ends after `killed_at`.

    If no reply arrived after the crash, the interval extends to `ended_at`.
    """
    before = [timestamp for timestamp in reply_times if timestamp <= killed_at]
    after = [timestamp for timestamp in reply_times if timestamp > killed_at]
    points = [before[-1] if before else killed_at, *after, *([] if after else [ended_at])]
    return max(later - earlier for earlier, later in itertools.pairwise(points))


class _Client(threading.Thread):
    """A client thread. Other threads may read `reply_times` while it runs."""

    def __init__(
        self, dial: Callable[[Address, float], Session], addresses: Sequence[Address], initial_address: Address
    ) -> None:
        super().__init__(daemon=True)
        self.reply_times: list[float] = []
        self.should_stop = False
        self._dial = dial
        self._addresses = addresses
        self._address = initial_address

    def run(self) -> None:
        while not self.should_stop:
            try:
                self._run_session()
            except RedirectError as redirect:
                self._address = redirect.address
            except (LoadError, OSError):
                index = self._addresses.index(self._address) if self._address in self._addresses else -1
                self._address = self._addresses[(index + 1) % len(self._addresses)]
            time.sleep(RETRY_DELAY_S)

    def _run_session(self) -> None:
        with contextlib.closing(self._dial(self._address, REQUEST_TIMEOUT_S)) as session:
            session.finish_handshake()
            while not self.should_stop:
                session.round_trip(REQUEST_TIMEOUT_S)
                self.reply_times.append(time.perf_counter())
            session.socket.sendall(session.encode_close())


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
    started_at = time.perf_counter()
    clients = [_Client(dial, addresses, leader) for _ in range(CLIENT_COUNT)]
    for client in clients:
        client.start()
    try:
        while not all(len(client.reply_times) > REPLIES_REQUIRED for client in clients):
            if time.perf_counter() > started_at + RECOVERY_TIMEOUT_S:
                raise OutageError(f"not all clients were served within {RECOVERY_TIMEOUT_S:g} s during warm-up")
            time.sleep(WARM_UP_S)
        # Gaps are measured from each client's last reply, so the duration of `kill` has little effect.
        killed_at = time.perf_counter()
        kill()
        while not all(_has_recovered(client, killed_at) for client in clients):
            if time.perf_counter() > killed_at + RECOVERY_TIMEOUT_S:
                raise OutageError(f"not all clients recovered within {RECOVERY_TIMEOUT_S:g} s")
            time.sleep(0.05)
    finally:
        for client in clients:
            client.should_stop = True
        for client in clients:
            client.join(2 * REQUEST_TIMEOUT_S)
    ended_at = time.perf_counter()
    return max(find_longest_gap(client.reply_times, killed_at, ended_at) for client in clients)


def _has_recovered(client: _Client, killed_at: float) -> bool:
    return len(client.reply_times) > REPLIES_REQUIRED and client.reply_times[-REPLIES_REQUIRED] > killed_at
