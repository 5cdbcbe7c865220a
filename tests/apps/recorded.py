"""Recorded command logs for each application, and what an earlier release computed from them.

Usage::

    python -m tests.apps.recorded           Print the outcomes as JSON.
    python -m tests.apps.recorded record    Write the logs that are missing.

`recorded/outcomes.json` is that output from version 0.6.0 on Python 3.11. To add an application, copy this file and
its directory into that release's source tree, and run it there. It must therefore keep the syntax of Python 3.11.

The logs contain characters from every Unicode category, boundary values and reused sequence numbers. During replay,
`ExceptionInjector` also makes some operations fail.
"""

import hashlib
import json
import random
import sys
import unicodedata
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

import msgspec

from paxos_twisted.apps.auction import operations as auction
from paxos_twisted.apps.bank import state_machine as bank
from paxos_twisted.apps.chat import operations as chat
from paxos_twisted.apps.etcd.generator import EtcdOpGenerator
from paxos_twisted.apps.generator import WorkloadProfile
from paxos_twisted.apps.kv import state_machine as kv
from paxos_twisted.apps.registry import APPLICATIONS, BUILTIN_APPS, find_application
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.protocol.command import Command
from paxos_twisted.statemachine.applications.methods import get_interface
from paxos_twisted.statemachine.applications.versions import get_installed_versions
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from tests.apps.helpers import stamp

RECORDED_APPS: Final = (*BUILTIN_APPS, "etcd")
LOG_DIR: Final = Path(__file__).parent / "recorded"
CUSTOM_APP: Final = "depot"
CUSTOM_FILES: Final = {
    CUSTOM_APP: LOG_DIR / f"{CUSTOM_APP}.py",
    **{name: Path(__file__).parents[2] / f"examples/{name}.py" for name in ("counter", "jobs", "simple_bank")},
}
COMMAND_COUNT: Final = 1000
NOW_MS: Final = 1_700_000_000_000
BOUNDARY_VALUES: Final = (0, 1, -1, 5, 99, 10**15, 10**15 + 1, 2**53, 2**62, 2**63 - 1, -(2**63), 2**64 - 1)

VERSION_DEPENDENT_CHARS: Final = "\U0001fae8\U0001fae9\U0001fadf\u1c89\ua7cb\U0002ebf0\u0378\ue000\U000e0041"
"""Recent, unassigned and private-use characters, which Python versions may classify differently."""


class ExceptionInjector:
    """A wrapper that makes every 17th `apply` call raise after it has modified the state."""

    def __init__(self, application: Any) -> None:
        self._apply = application.apply
        self._countdown = 17
        application.apply = self.apply

    def apply(self, op: Any, client: int) -> Any:
        result = self._apply(op, client)
        self._countdown -= 1
        if not self._countdown:
            self._countdown = 17
            raise ValueError(f"injected failure in {op}")
        return result


def read_log(name: str) -> bytes:
    """Return an application's log: an encoded list of runs, each an encoded list of commands."""
    return zlib.decompress((LOG_DIR / f"{name}.log").read_bytes())


def load_custom(path: Path) -> Any:
    """Return the state machine of a custom application, without leaving it registered."""
    with patch.dict(APPLICATIONS):
        return find_application(str(path)).state_machine()


def identify(path: Path) -> dict[str, str]:
    """Return what a cluster stores to recognize a custom application."""
    other = sys.modules.pop(path.stem, None)  # Other tests load copies of the examples under the same names.
    try:
        with patch.object(sys, "path", [*sys.path]):
            version = get_installed_versions(load_custom(path)).newest
    finally:
        sys.modules.pop(path.stem, None)
        if other is not None:
            sys.modules[path.stem] = other
    return {"fingerprint": version.fingerprint, "schema": version.schema}


def hash_state(state: ReplicatedState) -> str:
    builder = state.begin_snapshot()
    while builder.next_chunk() is not None:
        pass
    return builder.digest()


def replay(name: str) -> dict[str, str]:
    """Apply an application's log and return digests of the final state and of all results."""
    application = load_custom(CUSTOM_FILES[name]) if name in CUSTOM_FILES else APPLICATIONS[name].state_machine()
    ExceptionInjector(application)
    state = ReplicatedState(application, 3000)
    results = hashlib.sha256()
    for run in msgspec.msgpack.decode(read_log(name), type=list[bytes]):
        for result in state.apply(Slot(state.applied + 1), state.decoder.decode(run)):
            results.update(msgspec.msgpack.encode(result))
    return {
        "state": hash_state(state),
        "results": results.hexdigest(),
    }


# Recording


def sample_characters() -> str:
    """Return a few characters from each Unicode category, plus `VERSION_DEPENDENT_CHARS`."""
    by_category: dict[str, list[str]] = {}
    for code in range(0x20000):
        char = chr(code)
        by_category.setdefault(unicodedata.category(char), []).append(char)
    by_category.pop("Cs")  # Surrogates cannot be encoded.
    return (
        "".join("".join(chars[:: max(len(chars) // 4, 1)][:5]) for chars in by_category.values())
        + VERSION_DEPENDENT_CHARS
    )


class EdgeCaseGenerator:
    """A generator of edge-case operations, with one method named after each application."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self._alphabet = sample_characters()
        self._names = [self.random_text(1, 8) for _ in range(25)]

    def random_text(self, minimum: int, maximum: int) -> str:
        return "".join(self.rng.choices(self._alphabet, k=self.rng.randint(minimum, maximum)))

    def random_name(self, maximum: int) -> str:
        choice = self.rng.random()
        return self.random_text(maximum, maximum) if choice < 0.05 else self.rng.choice(self._names)

    def random_number(self, minimum: int = -(2**63), maximum: int = 2**63 - 1) -> int:
        return min(max(self.rng.choice(BOUNDARY_VALUES), minimum), maximum)

    def bank(self) -> Any:
        return bank.BankOp(
            self.rng.choice((0, 1, 1, 1, 2, 3, 3, 4, -1)),
            self.rng.choice((1, 2, 3, 2**53 - 1)),
            self.random_number(maximum=2**64 - 1),
            self.rng.choice((0, 1, 2, 3)),
        )

    def kv(self) -> Any:
        key, value = self.random_name(400), self.rng.choice((b"", b"1", b"2", b"\xff\0", bytes(65537)))
        return self.rng.choice(
            (
                kv.Get(key),
                kv.Put(key, value[:5]),
                kv.Put(key, value[:5]),
                kv.Put(self.rng.choice(("", key)), value) if self.rng.random() < 0.05 else kv.Delete(key),
                kv.CompareAndSet(key, self.rng.choice((None, b"1", b"")), value[:5]),
                kv.List(key[: self.rng.randint(0, 2)], self.rng.choice(("", key)), self.rng.choice((1, 7, 1000))),
            )
        )

    def etcd(self) -> Any:
        op = EtcdOpGenerator().generate(self.rng.random, WorkloadProfile(transfer_share=0.4), 0)
        numbers = [name for name, value in msgspec.structs.asdict(op).items() if type(value) is int]
        return msgspec.structs.replace(
            op, **{name: self.random_number() for name in numbers if self.rng.random() < 0.1}
        )

    def chat(self) -> Any:
        room, number = self.random_name(64), self.rng.randrange(300)
        return self.rng.choice(
            (
                chat.Post(room, number.to_bytes(16, "big"), self.random_text(0, 9), self.random_text(0, 90)),
                chat.Post(room, number.to_bytes(16, "little"), self.random_text(0, 64), self.random_text(0, 9)),
                chat.History(room, self.rng.choice((-100, 0, 3, 2**60)), self.rng.choice((1, 100))),
                chat.Rooms(self.rng.choice(("", room))),
                chat.Remove(room),
            )
        )

    def auction(self) -> Any:
        name = self.random_name(64)
        return self.rng.choice(
            (
                auction.Start(name, self.rng.choice((0, 1, 45_000, 366 * 24 * 3600 * 1000))),
                auction.Start(name, 0),
                auction.Bid(name, self.random_text(0, 64), self.random_number()),
                auction.Bid(name, "ann", self.rng.randrange(10**6)),
                auction.Status(name, self.rng.choice(("", "ann"))),
                auction.Close(name),
                auction.Auctions(self.rng.choice(("", name))),
                auction.Remove(name),
            )
        )

    def depot(self) -> Any:
        cls = type(load_custom(CUSTOM_FILES[CUSTOM_APP]).application)
        name = self.random_name(64)
        method, *arguments = self.rng.choice(
            (
                (cls.stock, name, self.rng.randint(-300, 1000)),
                (cls.stock, name, self.random_number(-1000, 1000), "used"),
                (cls.appraise, name, self.rng.choice(("mean", "root", "ratio"))),
                (cls.extremes,),
            )
        )
        return get_interface(cls).find(method).make_op(arguments, {})


def generate_commands(make_op: Callable[[], Any], rng: random.Random) -> Iterator[Command[Any] | None]:
    """Yield commands that include duplicates, reused sequence numbers, no-ops and arbitrary acknowledgments."""
    sent: list[Command[Any]] = []
    seqs = dict.fromkeys(range(20), 0)
    for _ in range(COMMAND_COUNT):
        choice, client = rng.random(), rng.randrange(20)
        if sent and choice < 0.05:
            yield rng.choice(sent[-30:])
        elif sent and choice < 0.1:
            yield msgspec.structs.replace(rng.choice(sent[-30:]), op=make_op())
        elif choice < 0.12:
            yield None
        else:
            seqs[client] += rng.choice((1, 1, 1, 2, 2000) if choice > 0.99 else (1,))
            seq = seqs[client]
            ack = rng.choice((1, seq, max(seq - 3, 1), seq + 1) if choice > 0.9 else (max(seq - 3, 1),))
            sent.append(Command(ClientId(client), rng.choice((-1, 10**6)), seq, ack, make_op()))
            yield sent[-1]


def record() -> None:
    """Write the log of every application that has none."""
    for name in (*RECORDED_APPS, CUSTOM_APP):
        if (LOG_DIR / f"{name}.log").exists():
            continue
        rng = random.Random(name)
        make_op = getattr(EdgeCaseGenerator(rng), name)
        log: list[Command[Any] | None] = list(generate_commands(make_op, rng))
        if name in ("chat", "auction", CUSTOM_APP):
            times = (NOW_MS + 500 * slot + rng.randrange(10_000) for slot in range(len(log)))
            log = [command and stamp(command, time_ms) for command, time_ms in zip(log, times, strict=True)]
        runs = [msgspec.msgpack.encode(log[start : start + 50]) for start in range(0, len(log), 50)]
        (LOG_DIR / f"{name}.log").write_bytes(zlib.compress(msgspec.msgpack.encode(runs), 9))


if __name__ == "__main__":
    if sys.argv[1:] == ["record"]:
        record()
    outcomes = {
        "digests": {name: replay(name) for name in (*RECORDED_APPS, CUSTOM_APP)},
        "versions": {name: identify(path) for name, path in CUSTOM_FILES.items()},
    }
    print(json.dumps(outcomes, indent=2))
