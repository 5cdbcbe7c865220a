"""Compare help texts and program output with the golden files."""

import json
from pathlib import Path

import pytest

from tests.golden import HERE, programs, shapes


@pytest.mark.parametrize("program", [*shapes.PROGRAMS, "paxosnode"])
def test_help_matches_golden_file(program: str) -> None:
    assert shapes.help_text(program) == (HERE / "help" / f"{program}.txt").read_text(), "if intended, run: make golden"


@pytest.mark.integration
def test_output_schemas_match_golden_file(tmp_path: Path) -> None:
    outputs = programs.capture_outputs(tmp_path)
    assert outputs == json.loads((HERE / "programs.json").read_text()), "if intended, run: make golden"
