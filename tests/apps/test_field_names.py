"""Tests of the JSON with field names that exports and command lines use."""

from dataclasses import dataclass
from typing import Any

import msgspec
import pytest
from msgspec.inspect import type_info

from paxos_twisted.api import Message, Record
from paxos_twisted.apps.field_names import add_field_names, decode_named
from paxos_twisted.apps.value_format import format_json


class Leg(Record):
    kind: str
    cents: int = 0
    memo: str = ""


class Opened(Message):
    leg: Leg | None


class Closed(Message):
    pass


@dataclass(frozen=True)
class Transfer:
    legs: tuple[Leg, ...]
    last: Opened | Closed


ROW = Transfer((Leg("fee", 5),), Opened(Leg("tax")))
NAMED = {
    "legs": [{"kind": "fee", "cents": 5, "memo": ""}],
    "last": {"paxos.type": "Opened", "leg": {"kind": "tax", "cents": 0, "memo": ""}},
}


def decode(value: Any, annotation: Any) -> Any:
    return decode_named(msgspec.json.encode(value), annotation, type_info(annotation))


def test_row_is_written_with_names_and_read_with_or_without_them() -> None:
    assert add_field_names(type_info(Transfer), msgspec.json.decode(msgspec.json.encode(ROW))) == NAMED
    assert decode(NAMED, Transfer) == decode(ROW, Transfer) == ROW
    assert decode({"memo": "m", "kind": "k"}, Leg) == Leg("k", 0, "m")


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({"kind": "k", "cent": 1}, "no field 'cent'"),
        ({"cents": 1}, "'kind' of Leg is missing"),
        (["k", 1, "", 2], "drop"),
    ],
)
def test_field_is_never_dropped(value: Any, message: str) -> None:
    with pytest.raises(msgspec.ValidationError, match=message):
        decode(value, Leg)


def test_command_line_shows_field_names() -> None:
    text = format_json({None: [Leg("fee")]})
    assert text == '{"null": [{"kind": "fee", "cents": 0, "memo": ""}]}'
