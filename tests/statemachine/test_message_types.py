"""The types that operations and results may contain."""

from typing import Any

import msgspec
import pytest

from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.versions import check_version_history


class Plain(msgspec.Struct):
    labels: dict[str, list[str]]


@pytest.mark.parametrize("attribute", ["op_type", "result_type"])
@pytest.mark.parametrize("field_type", [set[str], list[frozenset[str]], dict[str, set[str]] | None])
def test_sets_are_refused(attribute: str, field_type: Any) -> None:
    class Labels(Application):
        op_type = result_type = Plain

        def apply(self, op: Any, client: int) -> Any:
            return op

    check_version_history(Labels)
    setattr(Labels, attribute, msgspec.defstruct("Label", [("labels", field_type)]))
    with pytest.raises(ValueError, match=f"Labels.{attribute} cannot contain a set"):
        check_version_history(Labels)
