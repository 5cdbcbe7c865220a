"""`paxoscluster judge`: right programs pass, wrong ones are found, and misbehaviour is told in a sentence."""

import asyncio
import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from random import Random
from typing import Any

import pytest

from paxos_twisted.admin.consistency_check import Verdict
from paxos_twisted_lab.maelstrom import harness, network, node_process
from paxos_twisted_lab.maelstrom.cases import Task, attempt
from paxos_twisted_lab.maelstrom.history import Call, Wrong
from paxos_twisted_lab.maelstrom.lin_kv import LinKv
from paxos_twisted_lab.maelstrom.network import Misbehaved
from paxos_twisted_lab.maelstrom.node_process import command_of
from paxos_twisted_lab.maelstrom.services import Store
from paxos_twisted_lab.maelstrom.workloads import Broadcast, Counter, Echo, UniqueIds, Workload
from tests.cluster_tools import run
from tests.lab.webui.browser import CHROMIUM, Browser

EXAMPLES = Path(__file__).parents[3] / "examples" / "maelstrom"
PROGRAMS = Path(__file__).parent / "programs"


# What clients were told.


def call(number: int, begun: int, ended: int | None, asked: dict[str, Any], told: dict[str, Any] | None) -> Call:
    """Request `number`, of a client of its own."""
    return Call(number, 1, f"n{number}", asked, begun, ended, told, f"n{number}")


def write(number: int, begun: int, ended: int | None, value: int) -> Call:
    told = {"type": "write_ok"} if ended else None
    return call(number, begun, ended, {"type": "write", "key": 0, "value": value}, told)


def read(number: int, begun: int, ended: int, value: Any) -> Call:
    return call(number, begun, ended, {"type": "read", "key": 0}, {"type": "read_ok", "value": value})


def cas(number: int, begun: int, ended: int, old: int, new: int, code: int = 0) -> Call:
    told = {"type": "error", "code": code} if code else {"type": "cas_ok"}
    return call(number, begun, ended, {"type": "cas", "key": 0, "from": old, "to": new}, told)


def numbers(workload: Workload, calls: list[Call]) -> list[int]:
    """The requests that are shown to contradict each other; none if all is well."""
    try:
        workload.judge(calls)
    except Wrong as wrong:
        return [one.client for one in wrong.calls]
    return []


NOISE = [write(1, 1, 2, 5), read(2, 3, 4, 5), cas(3, 5, 6, 5, 6), read(4, 7, 8, 6), cas(5, 9, 10, 5, 7, code=22)]


@pytest.mark.parametrize(
    ("calls", "shown"),
    [
        pytest.param([], [], id="all is well"),
        pytest.param([write(6, 20, 21, 8), read(7, 22, 23, 6)], [6, 7], id="a stale read"),
        pytest.param([cas(6, 20, 22, 6, 8), cas(7, 21, 23, 6, 9)], [6, 7], id="a lost update"),
        pytest.param([write(6, 20, None, 8), read(7, 30, 31, 6), read(8, 32, 33, 8)], [], id="a late write"),
        pytest.param([read(6, 20, 21, None)], [1, 6], id="a lost key"),
        pytest.param([write(6, 20, 21, 8), cas(7, 22, 23, 8, 9, code=22)], [6, 7], id="refused without a reason"),
        pytest.param([read(6, 20, 21, 99)], [6], id="a value from nowhere"),
        pytest.param(
            [write(6, 20, 24, 8), write(7, 21, 23, 9), read(8, 30, 33, 8), read(9, 31, 34, 9)],
            [6, 7, 8, 9],
            id="two readers, and the writes that they disagree on",
        ),
        pytest.param(
            [write(6, 20, 23, 8), write(7, 21, 24, 9), read(8, 30, 31, 8), cas(9, 32, 33, 8, 10, code=22)],
            [6, 7, 8, 9],
            id="a stale read, and the write that a cas has seen",
        ),
        pytest.param([cas(6, 20, 21, 6, 8, code=11), read(7, 22, 23, 8)], [6, 7], id="done though refused"),
        pytest.param([cas(6, 20, 21, 1, 2, code=11), read(7, 22, 23, 6.0)], [], id="a refusal; a number with a point"),
    ],
)
def test_the_shortest_contradiction_of_a_store(calls: list[Call], shown: list[int]) -> None:
    assert numbers(LinKv(Random(1)), [*NOISE, *calls]) == shown


def stale_store(seed: int) -> list[Call]:
    """Four clients ask two nodes at random times. The second node often misses what the first one has done."""
    rng = Random(seed)
    moments = []
    for client in range(4):
        ended = 0
        for _ in range(10):
            begun = ended + rng.randint(1, 1000)
            done = begun + rng.randint(1, 2000)
            ended = done + rng.randint(1, 2000)
            moments.append((done, begun, ended, client % 2))
    held, calls = [1, 1], [write(1, -2, -1, 1)]
    for number, (_, begun, ended, node) in enumerate(sorted(moments), 2):
        if rng.random() < 0.7:
            held[node] = held[0]
        kind, old = rng.choice((read, write, cas)), rng.choice(held)
        if kind is read:
            calls.append(read(number, begun, ended, held[node]))
        elif kind is cas and old != held[node]:
            calls.append(cas(number, begun, ended, old, number, code=22))
        else:
            calls.append(cas(number, begun, ended, old, number) if kind is cas else write(number, begun, ended, number))
            held[node] = number
    return sorted(calls, key=lambda one: one.begun_ns)


def test_most_stories_are_short() -> None:
    """Not all can be: some contradictions need many requests that were open at the same time."""
    lengths = [len(numbers(LinKv(Random(1)), stale_store(seed))) for seed in range(30)]
    assert sum(1 <= length <= 5 for length in lengths) >= 27


def test_a_missing_key_may_be_called_different() -> None:
    assert numbers(LinKv(Random(1)), [cas(1, 1, 2, 5, 6, code=22)]) == []


def test_names_are_given_out_once() -> None:
    asked = {"type": "generate"}
    told = [{"type": "generate_ok", "id": name} for name in ("a", ["a"], {"a": 1}, "a")]
    calls = [call(number, number, number, asked, one) for number, one in enumerate(told)]
    assert numbers(UniqueIds(Random(1)), calls) == [0, 3]


def test_the_last_reads_have_what_was_confirmed_and_maybe_more() -> None:
    told = {"type": "broadcast_ok"}
    calls = [call(1, 1, 2, {"type": "broadcast", "message": 7}, told)]
    calls.append(call(2, 3, None, {"type": "broadcast", "message": 8}, None))
    workload = Broadcast(Random(1))
    for messages, is_right in (([7], True), ([8, 7], True), ([8], False)):
        last = [call(3, 9, 9, {"type": "read"}, {"type": "read_ok", "messages": messages})]
        if is_right:
            workload.judge_last(calls, last)
        else:
            with pytest.raises(Wrong, match="n3 never comes to know 7"):
                workload.judge_last(calls, last)
    invented = call(3, 9, 9, {"type": "read"}, {"type": "read_ok", "messages": [9]})
    assert numbers(workload, [*calls, invented]) == [3]


@pytest.mark.parametrize(("value", "is_right"), [(5, True), (3, True), (2, False), ("5", False)])
def test_a_counter_may_count_what_nobody_has_confirmed(value: Any, is_right: bool) -> None:
    calls = [call(1, 1, 2, {"type": "add", "delta": 5}, {"type": "add_ok"})]
    calls.append(call(2, 3, None, {"type": "add", "delta": -2}, None))
    last = [call(3, 9, 9, {"type": "read"}, {"type": "read_ok", "value": value})]
    if is_right:
        Counter(Random(1)).judge_last(calls, last)
    else:
        with pytest.raises(Wrong, match="3 to 5 would be right"):
            Counter(Random(1)).judge_last(calls, last)


def test_a_sequential_store_tells_old_values_but_nobody_goes_back_in_time() -> None:
    store = Store(Random(1), is_sequential=True)
    seen = []
    for value in range(100):
        store.answer("n1", {"type": "write", "key": 0, "value": value})
        seen.append(store.answer("n2", {"type": "read", "key": 0}).get("value", -1))
        assert store.answer("n1", {"type": "read", "key": 0})["value"] == value, "one sees what one has written"
    assert seen == sorted(seen)
    assert seen != list(range(100))


# Programs.


BEGIN = """\
import json, sys, time
message = json.loads(sys.stdin.readline())
def say(**body):
    print(json.dumps({"src": message["dest"], "dest": message["src"], "body": body}), flush=True)
"""


OK = "say(type='init_ok', in_reply_to=1)\n"
ECHO = f"{OK}for line in sys.stdin: message = json.loads(line); b = message['body']; "


@pytest.mark.integration
@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("print('Hello')", r"has written a line that is no message: Hello \(.*Only messages may"),
        ("message['src'] = 'n9'\nsay(type='news')", 'writes "n9" into a message, but nobody is called that'),
        ("say(type='init_ok')", "without in_reply_to"),
        ("say(type='init_ok', in_reply_to=5)", "has made no request 5"),
        ("say(type='welcome', in_reply_to=1)", "init_ok was expected"),
        (OK + "{}['a']", r"n\d has ended, with exit code 1. Its last words: KeyError: 'a'"),
        (OK + "import os; os.abort()", r"n\d was killed by SIGABRT"),
        ("time.sleep(99)", "n1 does not answer init within 2 s"),
        ("while True: sys.stdout.write('x' * 65536)", "has written a line of more than 4 MB"),
        ("while True: say(type='news')", "without in_reply_to"),
        ("message['src'] = 'n1'\nwhile True: say(type='news')", "floods the network|does not read its standard input"),
        ("while True: sys.stderr.write('x' * 65536)", "n1 does not answer init within 2 s"),
        ("x = []\nwhile True: x.append(b'x' * 10**7)", "uses more than 100 MB of memory"),
        (ECHO + "say(type='echo_ok', in_reply_to=b['msg_id'], echo='x' * 3_000_000)", "with more than 2 MB in a few"),
        (OK + "for line in sys.stdin: pass", "After the start, no request is answered for 2 s"),
    ],
)
def test_a_program_that_misbehaves_is_told_what_it_does(
    text: str, said: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(harness, "START_S", 2.0 if "2 s" in said else 60.0)
    monkeypatch.setattr(harness, "SERVED_S", 2.0)
    monkeypatch.setattr(harness, "ANSWERS_BYTES_MAX", 2 * 2**20)
    monkeypatch.setattr(network, "MESSAGES_MAX", 500)
    monkeypatch.setattr(node_process, "MEMORY_BYTES_MAX", 100 * 2**20)
    file = tmp_path / "node.py"
    file.write_text(BEGIN + text)
    outcome = asyncio.run(attempt("calm", [sys.executable, str(file)], Task(Echo, (), 3, 1), tmp_path))
    assert outcome.verdict is Verdict.VIOLATION
    assert re.search(said, outcome.text), outcome.text


def test_what_cannot_be_started(tmp_path: Path) -> None:
    file = tmp_path / "node.py"
    file.write_text("print(1)\n")
    with pytest.raises(Misbehaved, match="is not executable; type chmod"):
        command_of(str(file))
    file.write_text("#!/usr/bin/env python3\n")
    assert command_of(str(file)) == ["/usr/bin/env", "python3", str(file)], "copies lose their rights"
    with pytest.raises(Misbehaved, match="is a folder"):
        command_of(str(tmp_path))


@pytest.mark.integration
def test_right_and_wrong_stores_in_three_languages(tmp_path: Path) -> None:
    """As a teacher does it: all submissions in one call."""
    programs = {f"{sys.executable} {EXAMPLES / 'engine.py'} multipaxos": True, str(EXAMPLES / "stale_read.py"): False}
    if shutil.which("node"):
        programs[str(EXAMPLES / "two_leaders.mjs")] = False
    if subprocess.run(["perl", "-MJSON::PP", "-e1"], check=False, capture_output=True).returncode == 0:
        programs[str(PROGRAMS / "lost_update.pl")] = False
    about = ("-w", "lin-kv", "--trial", "cut", "--jobs", 4, "--json", "--dir", tmp_path)
    done = run("paxoscluster", "judge", *programs, *about)
    assert done.returncode == 3, done.stderr
    submissions = json.loads(done.stdout)["submissions"]
    assert {one["program"]: one["verdict"] == "ok" for one in submissions} == programs, done.stdout
    for one in submissions:
        [trial] = one["trials"]
        assert one["points"] == (not trial["history"]) == (not trial["messages"]) == programs[one["program"]]
        assert len({told["body"]["key"] for told in trial["history"]}) <= 1, "the story is about one key"
        assert (trial["film"] is None) == programs[one["program"]]
    if CHROMIUM is not None:
        film = next(trial["film"] for one in submissions for trial in one["trials"] if trial["film"])
        with Browser(tmp_path / "browser") as browser:
            browser.open(f"file://{film}")
            assert "explains all answers" in browser.wait("document.querySelector('h1')?.innerText")
            assert "is told" in browser.run("document.querySelector('.story').innerText")


@pytest.mark.integration
def test_our_engines_are_right_programs() -> None:
    programs = [f"{sys.executable} {EXAMPLES / 'engine.py'} {engine}" for engine in ("epaxos", "primary-backup")]
    done = run("paxoscluster", "judge", *programs, "-w", "lin-kv", "--trial", "calm", "--jobs", 2)
    assert done.returncode == 0, done.stdout


def test_who_is_started_again_is_first_told_who_it_is() -> None:
    async def play() -> list[str]:
        heard: list[str] = []
        net = network.Network(Random(1), lambda: 0, heard.append)
        net.nodes, net.dead = frozenset(["n1", "n2"]), {"n1"}
        net.receivers["n1"] = lambda message, _: heard.append(message.body["type"])
        for src, kind in (("n2", "copy"), ("c1", "read"), ("c1", "init")):
            net.send(src, "n1", {"type": kind})
        await asyncio.sleep(0.01)
        return heard

    assert asyncio.run(play()) == ["init"]


def test_a_last_read_may_hold_anything() -> None:
    told = Call(0, 1, "n1", {"type": "broadcast", "message": 5}, 1, 2, {"type": "broadcast_ok"})
    last = Call(1, 1, "n2", {"type": "read"}, 3, 4, {"type": "read_ok", "messages": [{"a": 1}, [5]]})
    with pytest.raises(Wrong, match="n2 never comes to know 5"):
        Broadcast(Random(0)).judge_last([told, last], [last])
    counted = Call(1, 1, "n2", {"type": "read"}, 3, 4, {"type": "read_ok", "value": [5]})
    with pytest.raises(Wrong, match="n2 ends with"):
        Counter(Random(0)).judge_last([counted], [counted])
