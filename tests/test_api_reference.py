"""The public interface for applications is small and documented."""

import re
from pathlib import Path

from paxos_twisted import api


def test_every_public_name_is_in_the_reference() -> None:
    reference = (Path(__file__).parents[1] / "docs" / "reference" / "application.rst").read_text()
    assert {*api.__all__} - {*re.findall(r"paxos_twisted\.api\.(\w+)", reference)} == {"InvalidRow", "Meta"}


def test_application_has_few_members() -> None:
    members = {name for name in (*vars(api.Application), *api.Application.__annotations__) if not name.startswith("_")}
    assert len(members) <= 12
