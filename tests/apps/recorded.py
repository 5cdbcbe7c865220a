"""One recorded log of each application, and a program that applies them under whatever Python runs it.

    python tests/apps/recorded.py              prints the digests of states and results as JSON; needs msgspec alone
    python tests/apps/recorded.py record       writes the logs anew, after operations have changed

The logs are hostile: letters of every class of Unicode, limits and what lies beyond, used numbers, and (by `Brittle`)
exceptions in the middle of the work.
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

ROOT: Final = Path(__file__).parents[2]
sys.path.insert(0, str(ROOT))  # this program runs under Pythons that have not installed us

import msgspec  # noqa: E402 - see above

from paxos_twisted.apps.auction import state_machine as auction  # noqa: E402
from paxos_twisted.apps.bank import state_machine as bank  # noqa: E402
from paxos_twisted.apps.chat import state_machine as chat  # noqa: E402
from paxos_twisted.apps.kv import state_machine as kv  # noqa: E402
from paxos_twisted.apps.registry import APPLICATIONS, WITH_PROGRAM  # noqa: E402
from paxos_twisted.common.types import ClientId, Slot  # noqa: E402
from paxos_twisted.protocol.command import Command, Series  # noqa: E402
from paxos_twisted.statemachine.replicated_state import ReplicatedState, digest_of, pieces_of  # noqa: E402

LOGS: Final = Path(__file__).parent / "recorded"
COMMANDS: Final = 1000
NOW_MS: Final = 1_700_000_000_000
NUMBERS: Final = (0, 1, -1, 5, 99, 10**15, 10**15 + 1, 2**53, 2**62, 2**63 - 1, -(2**63), 2**64 - 1)

NEW_LETTERS: Final = "\U0001fae8\U0001fae9\U0001fadf\u1c89\ua7cb\U0002ebf0\u0378\ue000\U000e0041"
"""Of Unicode 15 to 16, of none, and private: versions of Python do not agree what these are."""


class Brittle:
    """Lets an application raise behind every seventeenth operation of its log, once all is written."""

    def __init__(self, application: Any) -> None:
        self._apply = application.apply
        self._left = 17
        application.apply = self.apply

    def apply(self, op: Any, client: int) -> Any:
        """Execute it, and fail."""
        result = self._apply(op, client)
        self._left -= 1
        if not self._left:
            self._left = 17
            raise ValueError(f"a mistake at {op}")
        return result


def body(name: str) -> bytes:
    """A log: a list of runs, each the encoding of a list of commands."""
    return zlib.decompress((LOGS / f"{name}.log").read_bytes())


def replay(name: str) -> dict[str, str]:
    """Apply a log, and say what became of it."""
    application = APPLICATIONS[name].state_machine()
    if name != "bank":  # what it does is too fast to be undone; it cannot raise behind a write
        Brittle(application)
    state = ReplicatedState(application, 3000)
    results = hashlib.sha256()
    for run in msgspec.msgpack.decode(body(name), type=list[bytes]):
        for result in state.apply(Slot(state.applied + 1), state.decoder.decode(run)):
            results.update(msgspec.msgpack.encode(result))
    return {"state": digest_of(state.applied, list(pieces_of(state))), "results": results.hexdigest()}


# Recording


def letters() -> str:
    """Some of each class that this Python knows, and those about which versions of Python differ."""
    found: dict[str, list[str]] = {}
    for code in range(0x20000):
        letter = chr(code)
        found.setdefault(unicodedata.category(letter), []).append(letter)
    found.pop("Cs")  # surrogates cannot be sent
    return "".join("".join(some[:: max(len(some) // 4, 1)][:5]) for some in found.values()) + NEW_LETTERS


class Hostile:
    """Draws operations of one application."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self._letters = letters()
        self._names = [self.text(1, 8) for _ in range(25)]

    def text(self, least: int, most: int) -> str:
        return "".join(self.rng.choices(self._letters, k=self.rng.randint(least, most)))

    def name(self, most: int) -> str:
        choice = self.rng.random()
        return self.text(most, most) if choice < 0.05 else self.rng.choice(self._names)

    def number(self, least: int = -(2**63), most: int = 2**63 - 1) -> int:
        return min(max(self.rng.choice(NUMBERS), least), most)

    def bank(self) -> Any:
        return bank.BankOp(
            self.rng.choice((0, 1, 1, 1, 2, 3, 3, 4, -1)),
            self.rng.choice((1, 2, 3, 2**53 - 1)),
            self.number(most=2**64 - 1),
            self.rng.choice((0, 1, 2, 3)),
        )

    def kv(self) -> Any:
        key, value = self.name(400), self.rng.choice((b"", b"1", b"2", b"\xff\0", bytes(65537)))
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

    def chat(self) -> Any:
        room, number = self.name(64), self.rng.randrange(300)
        return self.rng.choice(
            (
                chat.Post(room, number.to_bytes(16, "big"), self.text(0, 9), self.text(0, 90), NOW_MS + number),
                chat.Post(room, number.to_bytes(16, "little"), self.text(0, 64), self.text(0, 9), NOW_MS),
                chat.History(room, self.rng.choice((-100, 0, 3, 2**60)), self.rng.choice((1, 100))),
                chat.Rooms(self.rng.choice(("", room))),
                chat.Remove(room),
            )
        )

    def auction(self) -> Any:
        name, at = self.name(64), NOW_MS + self.rng.randrange(10**6)
        return self.rng.choice(
            (
                auction.Start(name, self.rng.choice((0, 1, 45_000, 366 * 24 * 3600 * 1000)), at),
                auction.Start(name, 0, at),
                auction.Bid(name, self.text(0, 64), self.number(), at),
                auction.Bid(name, "ann", self.rng.randrange(10**6), at),
                auction.Status(name, self.rng.choice(("", "ann")), at),
                auction.Close(name, 0, at),
                auction.Auctions(self.rng.choice(("", name)), at),
                auction.Remove(name),
            )
        )


def commands(draw: Callable[[], Any], rng: random.Random) -> Iterator[Command[Any] | Series[Any] | None]:
    """Sessions that repeat themselves, use numbers again for something else, and acknowledge what they like."""
    sent: list[Command[Any]] = []
    seqs = dict.fromkeys(range(20), 0)
    for _ in range(COMMANDS):
        choice, client = rng.random(), rng.randrange(20)
        if sent and choice < 0.05:
            yield rng.choice(sent[-30:])
        elif sent and choice < 0.1:
            yield msgspec.structs.replace(rng.choice(sent[-30:]), op=draw())
        elif choice < 0.12:
            yield None
        else:
            seqs[client] += rng.choice((1, 1, 1, 2, 2000) if choice > 0.99 else (1,))
            seq = seqs[client]
            ack = rng.choice((1, seq, max(seq - 3, 1), seq + 1) if choice > 0.9 else (max(seq - 3, 1),))
            sent.append(Command(ClientId(client), rng.choice((-1, 10**6)), seq, ack, draw()))
            yield sent[-1]


def record() -> None:
    """Write all logs."""
    LOGS.mkdir(exist_ok=True)
    for name in WITH_PROGRAM:
        rng = random.Random(name)
        draw = getattr(Hostile(rng), name)
        log: list[Command[Any] | Series[Any] | None] = list(commands(draw, rng))
        if name == "bank":
            for seq in range(1, 30):
                ops = [draw() for _ in range(rng.randint(1, 20))]
                log += [Series(ClientId(50), -1, seq, seq, bank.BankSeries.of(ops)), *[None] * (len(ops) - 1)]
        runs = [msgspec.msgpack.encode(log[start : start + 50]) for start in range(0, len(log), 50)]
        (LOGS / f"{name}.log").write_bytes(zlib.compress(msgspec.msgpack.encode(runs), 9))


if __name__ == "__main__":
    if sys.argv[1:] == ["record"]:
        record()
    print(json.dumps({name: replay(name) for name in WITH_PROGRAM}))
