"""The pages lead where they say: links, headings, and the rules that the code cites by number."""

import re
from functools import cache
from pathlib import Path

import pytest

import paxos_twisted_lab.simulator.mutants  # noqa: F401 - it fills MUTANTS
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
FOLDERS = ("paxos_twisted", "client", "lab", "tests", "ansible", "benchmarks", "grafana", "prometheus")

LINK = re.compile(r"\]\(([^)\s#]*)(?:#([^)\s]+))?\)")
CITED = re.compile(r"\brules? (\d+(?:(?:, | and |-| to )\d+)*)")
"""[rule 51], [rules 62, 67], [rules 51 to 53]."""


@cache
def headings(page: Path) -> set[str]:
    """The anchors that GitHub makes of a page's headings; of the gallery, its films."""
    if page.name == "gallery.html":
        return set(re.findall(r'"name":"([^"]+)","rule":"[^"]+","film":\{', page.read_text()))
    found = re.findall(r"^#+ (.+)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in found}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_somewhere(page: Path) -> None:
    text = re.sub(r"```.*?```", "", page.read_text(), flags=re.DOTALL)
    for place, anchor in LINK.findall(text):
        if "://" not in place:
            target = (page.parent / place).resolve() if place else page
            assert target.exists(), place
            assert not anchor or anchor in headings(target), f"{place}#{anchor}"


def test_every_rule_that_the_code_cites_is_in_the_page() -> None:
    page = (ROOT / "docs" / "protocol-rules.md").read_text()
    cells = re.findall(r"^\| (\d+)(?:-(\d+))? \|", page, re.MULTILINE)
    told = {number for first, last in cells for number in range(int(first), int(last or first) + 1)}
    files = [file for folder in FOLDERS for file in (ROOT / folder).rglob("*.py")]
    cited = {
        int(number) for file in files for some in CITED.findall(file.read_text()) for number in re.findall(r"\d+", some)
    }
    assert len(cited) > 20
    assert cited <= told


def test_the_mutants_of_the_rules_are_there() -> None:
    page = (ROOT / "docs" / "protocol-rules.md").read_text()
    cells = re.findall(r"^\| [^|]+ \| .* \| (\[?`[^|]+) \|$", page, re.MULTILINE)
    named = {name for cell in cells for name in re.findall(r"`(.+?)`", cell)}
    assert len(named) > 50
    assert named <= set(MUTANTS)
