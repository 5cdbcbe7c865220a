"""Checks that requirements.yaml refers to existing tests and documents."""

import subprocess
import sys
from pathlib import Path
from typing import Literal

import msgspec
import pytest

from tests.test_doc_links import page_anchors

ROOT = Path(__file__).parents[1]


class Requirement(msgspec.Struct, forbid_unknown_fields=True):
    """A row of requirements.yaml, whose header describes the fields."""

    id: str
    kind: Literal["M", "O", "C", "N", "I"]
    says: str
    tests: tuple[str, ...] = ()
    lab: tuple[str, ...] = ()
    documents: tuple[str, ...] = ()


@pytest.fixture(scope="module")
def requirements() -> list[Requirement]:
    rows = msgspec.yaml.decode((ROOT / "tests/requirements.yaml").read_bytes(), type=list[Requirement])
    assert len({row.id for row in rows}) == len(rows), "duplicate requirement ID"
    return rows


def matches_any(selector: str, test_ids: list[str]) -> bool:
    """Return whether a directory, file, test ID or prefix ending in `*` selects a test."""
    prefixes = selector[:-1] if selector.endswith("*") else tuple(selector + separator for separator in "[:/")
    return any(test_id == selector or test_id.startswith(prefixes) for test_id in test_ids)


@pytest.mark.stage("checks")
def test_referenced_tests_exist(requirements: list[Requirement]) -> None:
    selectors = sorted({selector for row in requirements for selector in row.tests + row.lab})
    paths = sorted({selector.partition("::")[0] for selector in selectors})
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-p", "no:cacheprovider", *paths]
    result = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
    assert result.returncode == 0, result.stdout + result.stderr
    test_ids = [line for line in result.stdout.splitlines() if "::" in line]
    assert [selector for selector in selectors if not matches_any(selector, test_ids)] == []


def test_referenced_documents_exist(requirements: list[Requirement]) -> None:
    for row in requirements:
        for document in row.documents:
            path, _, anchor = document.partition("#")
            assert (ROOT / path).is_file(), f"{row.id}: {document}"
            assert not anchor or anchor in page_anchors(ROOT / path), f"{row.id}: {document}"
