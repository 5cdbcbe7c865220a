"""Checks of documentation links, anchors and protocol rule citations."""

import re
from functools import cache
from pathlib import Path

import pytest

import paxos_twisted_lab.simulator.mutants  # noqa: F401 - populates MUTANTS
from paxos_twisted_lab.simulator.mutation import MUTANTS

ROOT = Path(__file__).parents[1]
PAGES = [
    *ROOT.glob("*.md"),
    *(ROOT / "docs").rglob("*.md"),
    *(ROOT / "docker").glob("*.md"),
    ROOT / "prometheus" / "README.md",
    ROOT / "webui" / "README.md",
    *ROOT.glob("ansible/roles/*/README.md"),
]
SOURCE_DIRS = ("paxos_twisted", "client", "lab", "tests", "ansible", "benchmarks", "grafana", "prometheus")

LINK = re.compile(r"\]\(([^)\s#]*)(?:#([^)\s]+))?\)")
CITATION = re.compile(r"\brules? (\d+(?:(?:, | and |-| to )\d+)*)")
"""Matches citations such as [rule 51], [rules 62, 67] and [rules 51 to 53]."""


@cache
def page_anchors(page: Path) -> set[str]:
    """Return the GitHub anchors of a page's headings."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_relative_links_resolve(page: Path) -> None:
    text = re.sub(r"```.*?```", "", page.read_text(), flags=re.DOTALL)
    for link_path, anchor in LINK.findall(text):
        if "://" not in link_path:
            target = (page.parent / link_path).resolve() if link_path else page
            assert target.exists(), link_path
            assert not anchor or anchor in page_anchors(target), f"{link_path}#{anchor}"


def expand_ranges(text: str) -> set[int]:
    ranges = re.findall(r"(\d+)(?:(?:-| to )(\d+))?", text)
    return {number for first, last in ranges for number in range(int(first), int(last or first) + 1)}


def find_cited_rules(*directories: str) -> set[int]:
    files = [file for directory in directories for file in (ROOT / directory).rglob("*.py")]
    citations = " ".join(citation for file in files for citation in CITATION.findall(file.read_text()))
    return set(map(int, re.findall(r"\d+", re.sub(r"\d+(-| to )\d+", "", citations))))  # A range locates no rule.


def test_every_rule_is_both_documented_and_cited_by_the_product() -> None:
    page = (ROOT / "docs" / "protocol-rules.md").read_text()
    documented = expand_ranges(" ".join(re.findall(r"^\| ([\d-]+) \|", page, re.MULTILINE)))
    assert len(documented) > 80
    assert find_cited_rules("paxos_twisted", "client") == documented
    assert find_cited_rules(*SOURCE_DIRS) <= documented


def test_documented_mutants_exist() -> None:
    page = (ROOT / "docs" / "protocol-rules.md").read_text()
    cells = re.findall(r"^\| [^|]+ \| .* \| (\[?`[^|]+) \|$", page, re.MULTILINE)
    mutant_names = {name for cell in cells for name in re.findall(r"`(.+?)`", cell)}
    assert len(mutant_names) > 50
    assert mutant_names <= set(MUTANTS)


def test_guarantees_cite_existing_tests_and_mutants() -> None:
    section = (ROOT / "docs" / "guarantees.md").read_text().partition("## How the guarantees are tested")[2]
    tests = re.findall(r"\[`(test_\w+)`\]\((.+?)\)", section)
    assert len(tests) > 15
    assert [name for name, path in tests if f"def {name}(" not in (ROOT / "docs" / path).read_text()] == []
    rows = [line.split("|") for line in section.splitlines() if line.startswith("| ")][1:]
    for _, guarantee, invariants, mutants, *_ in rows:
        for name in re.findall(r"`(.+?)`", mutants):
            assert MUTANTS[name].caught_by & set(re.findall(r"`(.+?)`", invariants)), f"{guarantee}: {name}"
