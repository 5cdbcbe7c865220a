"""The types that operations and results may contain."""

from typing import Any

import pytest

from paxos_twisted.api import Application, command
from paxos_twisted.statemachine.applications.adapter import get_state_machine_class

PLAIN = dict[str, list[str]]


def define(argument_type: Any, result_type: Any) -> type[Application]:
    class Labels(Application):
        @command
        def label(self, labels: argument_type) -> result_type:
            return labels

    return Labels


@pytest.mark.parametrize("field_type", [set[str], list[frozenset[str]], dict[str, set[str]] | None])
def test_sets_are_refused(field_type: Any) -> None:
    get_state_machine_class(define(PLAIN, PLAIN))
    for types in (field_type, PLAIN), (PLAIN, field_type):
        with pytest.raises(TypeError, match=r"Labels\.label .*the order of a set differs"):
            get_state_machine_class(define(*types))
