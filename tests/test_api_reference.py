"""The API reference lists the members of `Application` by hand, in order to group them."""

import re
from pathlib import Path

from paxos_twisted.api import Application


def test_every_application_member_is_in_one_group() -> None:
    reference = (Path(__file__).parents[1] / "docs" / "reference" / "application.rst").read_text()
    members = {name for name in (*vars(Application), *Application.__annotations__) if not name.startswith("_")}
    assert sorted(re.findall(r"Application\.(\w+)", reference)) == sorted(members)
