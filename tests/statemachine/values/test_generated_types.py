"""A value of any type is either refused, or arrives equal and as its own class."""

from collections import Counter
from typing import Any

import msgspec
import pytest

from paxos_twisted.statemachine.applications.methods import unwrap_result
from tests.statemachine.applications.test_application import Replica
from tests.statemachine.helpers import FAILED
from tests.statemachine.values.generated import TypeGenerator, define_echo, is_identical

REFUSED = object()

REASONS = "look alike", "must be immutable"


def send_everywhere(replica: Replica, values: list[Any], value: Any) -> dict[str, Any]:
    """Return what arrives as an argument, a result, and if there are tables, a row and an event."""
    cls: Any = replica.cls
    application = replica.state.application
    values[:] = [value]
    arrived = dict.fromkeys(["argument", "result"], REFUSED)
    try:
        op = replica.make_op(cls.receive, value)
    except TypeError as error:
        assert "Echo.receive: `value" in str(error)
    else:
        assert replica.apply(msgspec.msgpack.decode(msgspec.msgpack.encode(op), type=application.op_type)) is None
        arrived["argument"] = values.pop()
    try:
        encoded = msgspec.msgpack.encode(application.apply(replica.make_op(cls.give), 0))
    except TypeError as error:
        assert "Echo.give" in str(error)
    else:
        arrived["result"] = unwrap_result(msgspec.msgpack.decode(encoded, type=application.result_type))
    if hasattr(replica.app, "rows"):
        is_stored, is_published = (replica.call(method) != FAILED for method in (cls.store, cls.publish))
        restored = replica.restore()
        assert restored.digest() == replica.digest()
        for name, app in ("", replica.app), ("restored ", restored.app):
            arrived[f"{name}row"] = app.rows[0] if is_stored else REFUSED
            arrived[f"{name}event"] = app.feed.read(-1)[1][0] if is_published else REFUSED
    return arrived


def check_seed(seed: int, counts: Counter[str]) -> None:
    generator = TypeGenerator(seed)
    annotation, make = generator.generate(depth=1 + seed % 3)
    values: list[Any] = []
    for is_stored in (True, False):
        try:
            replica = Replica(define_echo(annotation, values, is_stored=is_stored))
            break
        except TypeError as error:
            assert any(reason in str(error) for reason in REASONS), (seed, annotation)
    else:
        counts["refused types"] += 1
        return
    counts["row types"] += is_stored
    for error_rate in (0, 0, 0.3, 0.3):
        generator.error_rate = error_rate
        value = make()
        for position, received in send_everywhere(replica, values, value).items():
            if received is REFUSED:
                # A union with `Any` is `Any`, which cannot hold the values of its other members.
                assert error_rate or "Any" in str(replica.state.application.contract.public_schema).title(), (
                    seed,
                    value,
                )
                counts["refused values"] += 1
            else:
                assert is_identical(value, received), (seed, position, annotation, value, received)
                counts["values"] += 1


@pytest.mark.parametrize(
    "seeds", [range(15), pytest.param(range(15, 500), marks=pytest.mark.stage("checks"))], ids=["few", "many"]
)
def test_value_is_refused_or_keeps_its_class(seeds: range) -> None:
    counts: Counter[str] = Counter()
    for seed in seeds:
        check_seed(seed, counts)
    assert counts["refused types"] < len(seeds) / 3 < counts["row types"]
    assert 0 < counts["refused values"] < counts["values"]
