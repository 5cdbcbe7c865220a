"""What the programs say and print is what was recorded."""

import json
from pathlib import Path

import pytest

from tests.golden import HERE, programs, shapes


@pytest.mark.parametrize("program", [*shapes.PROGRAMS, "paxosnode"])
def test_help(program: str) -> None:
    assert shapes.help_text(program) == (HERE / "help" / f"{program}.txt").read_text(), "if it is wanted: make golden"


@pytest.mark.integration
def test_output_of_programs(tmp_path: Path) -> None:
    found = programs.observed(tmp_path)
    assert found == json.loads((HERE / "programs.json").read_text()), "if it is wanted: make golden"
