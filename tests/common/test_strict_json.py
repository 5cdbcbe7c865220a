"""Tests for the checks that msgspec's JSON decoder lacks."""

import pytest

from paxos_twisted.common.strict_json import check_unique_keys


@pytest.mark.parametrize(
    "text",
    [
        '{"a":1,"a":1}',
        '{"b":[{"a" : "x:y", "a" : 2}]}',
        r'{"a":1,"\u0061":2}',
        r'{"a":1,"a":"\u003a"}',
        r'{"a":1,"a":"\u003A"}',
        '{"a":1e999,"a":2}',
        pytest.param('{"a":"' + "x" * 2000 + '","a":2}', id="long"),
    ],
)
def test_duplicate_key_is_refused(text):
    with pytest.raises(ValueError, match='the key "a" occurs twice'):
        check_unique_keys(text)


@pytest.mark.parametrize(
    "text",
    ['{"a":{"a":1},"b":[{"a":1},{"a":2}]}', r'{"a":"\"a\":\u003a"}', '{"a":1e999}', f'{{"a":{"9" * 5000}}}'],
    ids=lambda text: text[:30],
)
def test_unique_keys_are_accepted(text):
    assert check_unique_keys(text) is None
