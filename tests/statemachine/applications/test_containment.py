"""Tests that a request cannot stop a node by accident."""

import errno
from dataclasses import dataclass
from datetime import datetime
from itertools import count
from typing import Any, Literal

import msgspec
import pytest

from paxos_twisted.api import Application, Declined, Record, Rejected, Table, command, query
from paxos_twisted.common.limits import CALL_DEPTH_MAX, VALUE_NESTING_MAX
from paxos_twisted.protocol.client import make_rejection_reply
from paxos_twisted.protocol.json_lines import to_json_line
from paxos_twisted.statemachine.applications.fingerprint import read_code
from paxos_twisted.statemachine.applications.methods import unwrap_result
from paxos_twisted.statemachine.applications.recursion import DepthLimit
from paxos_twisted.statemachine.rules import STRICT_FORMAT
from tests.statemachine.applications.test_application import Replica
from tests.statemachine.helpers import FAILED, OLD_FORMAT, UNCERTAIN


class Link(Record):
    next: Link | None


def descend(depth: int) -> int:
    return sum([descend(depth - 1) for _ in range(depth > 1)]) + 1


class Risky(Application):
    def __init__(self) -> None:
        self.rows = Table("rows", int, int)
        self.chains = Table("chains", int, Link)

    def rebuild_indexes(self) -> None:
        self.by_age = dict(self.rows.items())

    @command
    def put(self, key: int) -> None:
        self.rows[key] = self.by_age[key] = 0

    @command
    def recurse(self, depth: int, is_caught: bool = False) -> int:
        self.rows[0] = self.by_age[0] = depth
        try:
            return descend(depth)
        except Exception:
            if is_caught:
                return -1
            raise

    @command
    def chain(self, length: int) -> None:
        link = Link(None)
        for _ in range(length - 1):
            link = Link(link)
        self.chains[0] = link

    @command
    def fail(self, number: int) -> None:
        raise OSError(number, "on purpose")

    @command
    def convert(self, seconds: float) -> int:
        return datetime.fromtimestamp(seconds).year

    @command
    def repeat(self, length: int) -> str:
        return "x" * length

    @query
    def get(self, key: int) -> int:
        if key not in self.rows:
            raise Rejected("missing")
        return self.rows[key]

    @query
    def explode(self, how: str) -> int:
        if how == "recursion":
            return descend(10**6)
        raise MemoryError if how == "memory" else OSError(errno.EIO, "on purpose")

    @query
    def scan(self, times: int, is_caught: bool = False) -> int:
        try:
            return sum(len(self.rows) for _ in range(times))
        except Exception:
            if is_caught:
                return -1
            raise


def read(replica: Replica, method: Any, *args: Any, is_logged: bool = False) -> Any:
    if is_logged:
        return replica.call(method, *args)
    return unwrap_result(replica.state.read(replica.make_op(method, *args), 1, int))


@pytest.mark.parametrize("is_logged", [False, True])
@pytest.mark.parametrize("how", ["recursion", "memory", "disk"])
def test_no_exception_in_a_query_stops_the_node(how: str, is_logged: bool) -> None:
    replica = Replica(Risky)
    assert read(replica, Risky.explode, how, is_logged=is_logged) == FAILED
    assert [failure.phase for failure in replica.state.failures] == ["read"]


@pytest.mark.parametrize("is_logged", [False, True])
def test_failed_query_does_not_reorder_an_index(is_logged: bool) -> None:
    replica = Replica(Risky)
    for key in (2, 1):
        replica.call(Risky.put, key)
    read(replica, Risky.get, 3, is_logged=is_logged)
    read(replica, Risky.explode, "memory", is_logged=is_logged)
    assert list(replica.app.by_age) == [2, 1]


@pytest.mark.parametrize("is_caught", [False, True])
def test_slow_query_is_rejected_but_a_slow_command_is_not(is_caught: bool) -> None:
    replica = Replica(Risky)
    ticks = count()
    replica.state.application.local_clock = lambda: next(ticks) * 0.1
    assert read(replica, Risky.scan, 2) == 0
    result = read(replica, Risky.scan, 100, is_caught)
    assert isinstance(result, Declined)
    assert result.reason == "too-slow"
    assert next(ticks) < 20, "the query went on"
    assert "in scan" in replica.state.failures[0].text or is_caught
    replica.state.application.local_clock = lambda: next(ticks) * 1000
    assert replica.call(Risky.put, 1) is None


def test_pause_of_the_process_does_not_count_against_a_query() -> None:
    replica = Replica(Risky)
    ticks = count()
    replica.state.application.local_clock = lambda: 0 if next(ticks) < 3 else 60
    assert read(replica, Risky.scan, 10) == 0


@pytest.mark.parametrize("extra_frames", [0, 150])
def test_recursion_is_rejected_at_the_same_depth_from_any_caller(extra_frames: int) -> None:
    replica = Replica(Risky)

    def call(frames: int, *args: Any) -> Any:
        return call(frames - 1, *args) if frames else replica.call(Risky.recurse, *args)

    assert call(extra_frames, CALL_DEPTH_MAX - 1) == CALL_DEPTH_MAX - 1
    for depth in (CALL_DEPTH_MAX, 10**6):
        assert f"limit of {CALL_DEPTH_MAX} nested calls" in call(extra_frames, depth).detail
    assert replica.app.rows[0] == CALL_DEPTH_MAX - 1


def test_command_that_catches_the_depth_limit_succeeds_except_in_format_9() -> None:
    replica = Replica(Risky)
    assert replica.call(Risky.recurse, 10**6, True) == -1
    replica.state.application.format = STRICT_FORMAT
    assert "nested calls" in replica.call(Risky.recurse, 10**6, True).detail


def test_old_format_keeps_deep_recursion() -> None:
    replica = Replica(Risky)
    replica.state.application.format = OLD_FORMAT
    assert replica.call(Risky.recurse, CALL_DEPTH_MAX + 50) == CALL_DEPTH_MAX + 50


def test_only_methods_that_can_recurse_pay_for_counting() -> None:
    names = DepthLimit(read_code(Risky).sources).recursive_names
    assert names & {"put", "get", "chain", "recurse"} == {"recurse"}


@pytest.mark.parametrize("length", [VALUE_NESTING_MAX, 5000])
def test_deeply_nested_row_is_rejected(length: int) -> None:
    replica = Replica(Risky)
    assert replica.call(Risky.chain, 50) is None
    assert "levels of nesting" in replica.call(Risky.chain, length).detail


def test_os_error_stops_the_node_only_if_it_concerns_the_host() -> None:
    replica = Replica(Risky)
    assert replica.call(Risky.convert, 1e17) == UNCERTAIN
    assert replica.call(Risky.fail, errno.ENAMETOOLONG) == UNCERTAIN
    with pytest.raises(OSError, match="on purpose"):
        replica.call(Risky.fail, errno.EIO)


def test_caller_learns_the_limit_but_not_the_message_of_an_exception() -> None:
    replica = Replica(Risky)
    too_large, failed = replica.call(Risky.repeat, 70_000), replica.call(Risky.fail, errno.EINVAL)
    assert "exceed the limit of 65536" in make_rejection_reply(1, 1, too_large).text  # type: ignore[arg-type]
    assert failed.detail == "OSError"


def test_every_map_can_be_sent_as_json() -> None:
    payload = msgspec.msgpack.encode([2, {None: 1, "a": {(1, "b"): b"c"}, 3: [], True: {}}])
    assert msgspec.json.decode(to_json_line(payload)) == [2, {"null": 1, "a": {'[1,"b"]': "Yw=="}, "3": [], "true": {}}]


class Members:
    """A helper whose method has the same name as one of a list."""

    def __init__(self, application: Cyclic) -> None:
        self.application = application

    def remove(self, key: int) -> None:
        self.application.members.remove(key)


class Cyclic(Application):
    def __init__(self) -> None:
        self.rows = Table("rows", int, int)
        self.members = Members(self)

    @command
    def count(self, depth: int) -> int:
        return 1 + sum(self.count(depth - 1) for _ in range(depth > 1))

    @command
    def cascade(self) -> None:
        self.members.remove(1)


def test_frames_that_are_not_counted_do_not_stop_the_node() -> None:
    replica = Replica(Cyclic)
    assert replica.call(Cyclic.count, CALL_DEPTH_MAX) == CALL_DEPTH_MAX
    assert "nested calls" in replica.call(Cyclic.count, 10**6).detail
    assert "nested calls" in replica.call(Cyclic.cascade).detail
    replica.state.application.format = OLD_FORMAT
    assert replica.call(Cyclic.count, 300) == 300


@dataclass(frozen=True)
class Point:
    x: int

    def __post_init__(self) -> None:
        assert self.x >= 0


class Shapes(Application):
    @query
    def count(self, points: dict[Point, int], axis: Literal["x"]) -> int:
        return len(points)


@pytest.mark.parametrize(
    ("points", "axis", "message"),
    [
        (b"\x81\x81\xa1x\x01\x02", "x", ""),
        (b"\x81\x81\xa1x\xff\x02", "x", "AssertionError"),
        (b"\x80", "`$[9]", "`axis`"),
    ],
)
def test_any_argument_gets_an_answer(points: bytes, axis: str, message: str) -> None:
    encoded = msgspec.msgpack.encode(["count", msgspec.Raw(points), axis])
    problem = Replica(Shapes).state.application.contract.describe_invalid_call(encoded)
    assert message in problem
    assert bool(message) == bool(problem)
