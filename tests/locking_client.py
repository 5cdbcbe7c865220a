"""A lock holder that runs on the client library of any supported release. Usage: locking_client.py CONFIG OWN OTHER.

It holds the lock OWN and keeps one watch open, while a second such program holds the lock OTHER. For each line on
standard input, it checks that all three still hold, and prints "ok". A failed check ends the program.
"""

import sys
from collections import Counter

from paxos_twisted_client import LockTimeoutError, connect

PREFIX = "rounds/"


def main(config: str, own: str, other: str) -> None:
    with connect(config, "etcd", timeout=60) as store, store.lock(own, ttl=120) as lock:
        _, events = store.list_and_watch(PREFIX)
        seen: Counter[str] = Counter()
        print("ok", flush=True)
        for number, _ in enumerate(sys.stdin, 1):
            store.put(PREFIX + own, str(number), guard=lock)
            while seen[PREFIX + own] < number:
                event = next(events)
                seen[event.key] += 1
                assert int(event.value) == seen[event.key], f"the watch skipped or repeated an event before {event}"
            try:
                with store.lock(other, timeout=0):
                    sys.exit(f"the lock {other} has two holders")
            except LockTimeoutError:
                print("ok", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
