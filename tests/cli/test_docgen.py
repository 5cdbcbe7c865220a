"""docs/wire.md lists the messages as they are."""

import pytest

from paxos_twisted.cli.docgen import PAGE, groups, page, table
from paxos_twisted.consensus.multipaxos.messages import Promise


def test_page_is_current() -> None:
    text = PAGE.read_text()
    assert text == page(text), "type: python -m paxos_twisted.cli.docgen"


def test_fields_are_told_with_their_types() -> None:
    line = table([Promise])[-1]
    assert "`votes` list of [slot: integer, vrnd: integer, vval: bytes, count: integer]; `first` integer" in line


@pytest.mark.parametrize("name", groups())
def test_no_two_messages_of_a_group_share_a_tag(name: str) -> None:
    assert len(table(groups()[name])) == 2 + len(groups()[name])
