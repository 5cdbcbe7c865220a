"""Tests that an argument of a derived command is parsed by its declared type alone."""

from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntFlag
from typing import Annotated, Any, Literal
from uuid import UUID

import pytest

from paxos_twisted.api import Message, Meta, Record
from paxos_twisted.apps.argument_parser import parse_argument


class Size(Enum):
    SMALL = "s"
    ONE = "1"


class Access(IntFlag):
    READ = 1
    WRITE = 2


@dataclass(frozen=True)
class Parcel:
    label: bytes
    price: Decimal = Decimal(0)


class Leg(Record):
    kind: str
    stops: tuple[str, ...] = ()
    cents: int = 0


class Opened(Message):
    kind: str = ""


class Closed(Message):
    pass


@pytest.mark.parametrize(
    ("annotation", "text", "expected"),
    [
        *((str, text, text) for text in ("", " a ", "null", "17", '"quoted"', "[1]", r"C:\new", "hex:00")),
        (int, "+007", 7),
        (float, "1", 1.0),
        (float, "-inf", float("-inf")),
        *((bool, text, True) for text in ("true", "True", "tRUE", "1")),
        (bool | None, "FALSE", False),
        (bytes, "cafe", b"cafe"),
        (bytes, "hex:cafe", b"\xca\xfe"),
        (bytes, "\udcff", b"\xff"),
        (UUID, "00000000-0000-0000-0000-00000000000A", UUID(int=10)),
        (datetime, "2027-01-08 10:00:00+01:00", datetime.fromisoformat("2027-01-08T10:00:00+01:00")),
        (date, '"2027-01-08"', date(2027, 1, 8)),
        (time, "09:30:00", time(9, 30)),
        (timedelta, "PT90S", timedelta(seconds=90)),
        (Decimal, "10.50", Decimal("10.50")),
        (list[Decimal], "[0.12345678901234567890]", [Decimal("0.12345678901234567890")]),
        (Size, "1", Size.ONE),
        (Access, "3", Access.READ | Access.WRITE),
        (Literal["null", 2], "null", "null"),
        (str | None, "null", None),
        (str | None, '"null"', "null"),
        (str | None, '"quoted"', '"quoted"'),
        (bytes | None, "null", None),
        (int | str, "5", 5),
        (int | str, '"5"', "5"),
        (int | str, "5.5", "5.5"),
        (float | int, "5", 5),
        (Any, "word", "word"),
        (Any, '{"1": [2.5, null]}', {"1": [2.5, None]}),
        (dict[int, bytes], '{"1": "abcd"}', {1: b"abcd"}),
        (Parcel, '{"label": "abcd"}', Parcel(b"abcd")),
        (Leg, '["fee"]', Leg("fee")),
        (Leg, '{"kind": "fee", "cents": 5}', Leg("fee", (), 5)),
        (Opened, '{"kind": "new"}', Opened("new")),
        (Opened | Closed, '{"kind": "closed"}', Closed()),
        (Opened | Closed, '{"paxos.type": "Opened", "kind": "new"}', Opened("new")),
    ],
)
def test_valid_argument(annotation: Any, text: str, expected: Any) -> None:
    assert repr(parse_argument(annotation, text)) == repr(expected)


@pytest.mark.parametrize(
    ("annotation", "text", "cause"),
    [
        (UUID, "sixteen letters!", "expected a UUID"),
        (datetime, "20270108", "expected a date and time"),
        (datetime, "2027-01-08", "expected a date and time"),
        (date, "01/02/2027", "expected a date such as"),
        (timedelta, "90", "expected a duration"),
        *((int, text, "expected an integer") for text in ("", "1,000", "1_000", "1.5", "true", "٣")),
        (int, "9" * 5000, "64 bits"),
        (int | str, str(2**64), "64 bits"),
        (float, "1e999", "too large"),
        (Decimal, "10,50", "expected a number"),
        (Decimal, "1e" + "9" * 30, "too large"),
        (bool, "yes", "expected true or false"),
        (str, "\udcff", "not valid UTF-8"),
        (bytes, "hex:0", "hexadecimal digits"),
        (Size, "SMALL", 'expected one of "s", "1"'),
        (int | str, "007", "ambiguous"),
        (bool | str, "True", "ambiguous"),
        (Annotated[int, Meta(ge=1)], "0", ">= 1"),
        (list[int], "[1,", "not valid JSON"),
        (list[int], '[1, "2"]', "for item 2, expected an integer"),
        (dict[str, int], '{"a": 1, "a": 2}', "occurs twice"),
        (dict[int, int], '{"1": 1, "01": 2}', "occurs twice"),
        (Parcel, '{"label": "a", "prize": 1}', "no field 'prize'"),
        (Parcel, "{}", "'label' of Parcel is missing"),
        (Leg, '["fee", [], 1, 2]', "has 3 fields"),
        (Opened | Closed, "{}", '"kind": "closed"'),
        (Any, "[" * 33 + "]" * 33, "more than 32 levels"),
        (Any, "[" * 200_000 + "]" * 200_000, "more than 32 levels"),
    ],
    ids=lambda value: ascii(value)[:30],
)
def test_invalid_argument_is_refused_with_its_cause(annotation: Any, text: str, cause: str) -> None:
    with pytest.raises(ValueError, match=cause) as caught:
        parse_argument(annotation, text)
    assert len(str(caught.value)) < 200


def test_advice_on_an_ambiguous_key_works() -> None:
    with pytest.raises(ValueError, match="ambiguous") as caught:
        parse_argument(dict[int | str, int], '{"007": 1}')
    advised = str(caught.value).split()[-1]
    assert parse_argument(dict[int | str, int], f"{{{advised}: 1}}") == {"007": 1}
