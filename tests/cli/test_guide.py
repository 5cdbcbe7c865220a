"""Tests of `paxosctl guide`, and of the messages that cite it."""

import re
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from paxos_twisted.cli.guide import find_passage
from paxos_twisted.cli.guide_text import TextRenderer
from paxos_twisted.cli.main import cli
from paxos_twisted.common.manual import MARKDOWN, OUTSIDE_PAGES, list_pages, parse_page

ROOT = Path(__file__).parents[2]
SEPARATOR = r"""(?: |\s*\n\s*|\s?["']\n\s*f?["']\s?)"""
"""A space, which may be the end of a line or of a string literal."""
CITATION = re.compile(
    rf"`paxosctl{SEPARATOR}guide{SEPARATOR}([\w-]+)(?:{SEPARATOR}([\w-]+))?`|paxosctl guide ([\w-]+)(?: ([\w-]+))?"
)


def guide(*args: str) -> Result:
    return CliRunner().invoke(cli, ["guide", *args], env={"PAXOS_CONFIG": "missing.yml"})


def test_every_citation_resolves() -> None:
    command = ["git", "grep", "--untracked", "-lIzw", "guide", "--", ":!tests/cli/test_guide.py"]
    names = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split("\0")[:-1]
    citations = {
        (match[1] or match[3], match[2] or match[4] or ""): name
        for name in names
        for match in CITATION.finditer((ROOT / name).read_text())
    }
    assert len(citations) > 15
    broken = {
        (name, page, section): result.stderr
        for (page, section), name in citations.items()
        if page != "PAGE" and (result := guide(page, section)).exit_code
    }
    assert broken == {}


def test_list_has_every_page_with_its_title() -> None:
    output = guide().stdout
    assert re.search(r"(?m)^operations +Operating a cluster$", output)
    assert re.search(r"(?m)^monitoring +Monitoring$", output)
    assert not re.search(r"(?m)^index", output)


def test_every_included_page_is_linked_into_the_wheel() -> None:
    stubs = {
        path.stem: match[1]
        for path in ROOT.glob("docs/*.md")
        if (match := re.match(r"```\{include\} \.\./(.*)", path.read_text()))
    }
    assert stubs == OUTSIDE_PAGES
    assert all(list_pages()[name].samefile(ROOT / source) for name, source in stubs.items())


@pytest.mark.parametrize(
    ("args", "heading"),
    [
        (["operations", "replace-a-failed-disk"], "Replace a failed disk"),
        (["docs/operations.md#replace-a-failed-disk"], "Replace a failed disk"),
        (["Operations.md", "#replace-a-failed-disk"], "Replace a failed disk"),
        (["operations", "Replace", "a failed disk"], "Replace a failed disk"),
        (["PAXOSNOLEADER"], "PaxosNoLeader"),
        (["runbooks", "PaxosNoLeader"], "PaxosNoLeader"),
        (["http://127.0.0.1:9090/user/runbooks.html#paxosnoleader"], "PaxosNoLeader"),
        (["prometheus/README.md"], "Monitoring"),
        (["CHANGELOG.md"], "Changelog"),
    ],
)
def test_pasted_reference_is_accepted(args: list[str], heading: str) -> None:
    assert guide(*args).stdout.partition("\n")[0].lstrip("# ") == heading


@pytest.mark.parametrize(
    ("args", "advice"),
    [
        (["operatons"], "Close matches: operations"),
        (["PaxosNoLeeder"], "Close matches: PaxosNoLeader"),
        (["operations", "failed-disk"], "Close matches: replace-a-failed-disk"),
        (["operations", "zzz"], "The sections are: operating-a-cluster, "),
        (["../pyproject.toml"], "There is no page"),
    ],
)
def test_unknown_reference_names_the_alternatives(args: list[str], advice: str) -> None:
    result = guide(*args)
    assert result.exit_code == 2
    assert advice in result.stderr


def test_section_has_its_subsections_and_ignores_comments_in_code(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("# T\n## A\n```sh\n# comment\n```\n### B\n<!-- hidden -->\n\ntext\n## A\nsecond\n")

    def render(section: str) -> str:
        return re.sub(
            r"\x1b\[\d+m", "", TextRenderer("page", None).render(find_passage({"page": page}, "page", section)[1])
        )

    assert render("a") == "## A\n\n```sh\n# comment\n```\n\n### B\n\ntext"
    assert render("a-1") == "## A\n\nsecond"


def test_links_become_commands() -> None:
    tokens = MARKDOWN.parse("[a](../docs/security.md#certificates), [b](#dashboards), [c](https://example.org/)")
    assert TextRenderer("monitoring", None).render(tokens) == (
        "a [`paxosctl guide security certificates`], b [`paxosctl guide monitoring dashboards`], "
        "c [https://example.org/]"
    )


def test_narrow_terminal_loses_no_text_and_breaks_no_command() -> None:
    for name, path in list_pages().items():
        tokens = parse_page(path)
        text = TextRenderer(name, 40).render(tokens)
        unspaced = "".join(text.split())
        for token in [*tokens, *(child for block in tokens for child in block.children or [])]:
            if token.type == "fence":
                assert f"\n{token.content}" in text, name
            elif token.type == "code_inline":
                assert token.content in text, name
            elif token.type == "text":
                assert "".join(token.content.split()) in unspaced, name
