"""`paxosctl guide`: the manual, in a terminal."""

import difflib
import shutil
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path, PurePosixPath
from typing import Final

import click
from markdown_it.token import Token

from paxos_twisted.cli.command_line import fail
from paxos_twisted.cli.guide_text import TextRenderer
from paxos_twisted.common.manual import OUTSIDE_PAGES, list_pages, list_sections, make_anchor, parse_page

WIDTH_MAX: Final = 100


@click.command(epilog="Example: paxosctl guide operations replace-a-failed-disk")
@click.argument("page", default="")
@click.argument("section", nargs=-1, metavar="[SECTION]")
def guide(page: str, section: tuple[str, ...]) -> None:
    """Read the manual.

    Lists the pages, or prints PAGE or one SECTION of it. PAGE may also be a link, or the name of an alert.
    """
    pages = list_pages()
    if not pages:
        fail("this installation was built without the manual")
    if not page:
        width = max(map(len, pages))
        for name, path in pages.items():
            title = path.read_text(encoding="utf-8-sig").partition("# ")[2].partition("\n")[0]
            click.echo(f"{name:{width}}  {title}")
        click.echo("\nTo read one, run: paxosctl guide PAGE [SECTION]")
        return
    name, tokens = find_passage(pages, page, " ".join(section))
    size = shutil.get_terminal_size()
    is_terminal = sys.stdout.isatty()
    text = TextRenderer(name, min(size.columns, WIDTH_MAX) if is_terminal else None).render(tokens)
    if is_terminal and text.count("\n") >= size.lines - 1:
        click.echo_via_pager(text)
    else:
        click.echo(text)


def find_passage(pages: Mapping[str, Path], reference: str, section: str) -> tuple[str, list[Token]]:
    """Return the name of a page, and the tokens of all of it or of one section.

    Raises:
        click.UsageError: There is no such page or section.
    """
    path, _, fragment = reference.strip().lower().partition("#")
    outside = (name for name, source in OUTSIDE_PAGES.items() if path.endswith(source.lower()))
    name = next(outside, PurePosixPath(path).stem)
    anchor = make_anchor(section.strip("# ") or fragment)
    if name not in pages:
        runbooks = list_sections(parse_page(pages["runbooks"])) if "runbooks" in pages else []
        alerts = {each.anchor: each.title for each in runbooks if each.title.startswith("Paxos")}
        if anchor or name not in alerts:
            matches = [alerts.get(match, match) for match in _find_close_matches(name, [*pages, *alerts])]
            raise click.UsageError(f"There is no page {reference!r}. {_suggest(matches, 'pages', pages)}")
        anchor = name
        name = "runbooks"
    tokens = parse_page(pages[name])
    if not anchor:
        return name, tokens
    sections = {each.anchor: each for each in list_sections(tokens)}
    if anchor not in sections:
        advice = _suggest(_find_close_matches(anchor, list(sections)), "sections", sections)
        raise click.UsageError(f"The page {name} has no section {section or fragment!r}. {advice}")
    return name, tokens[sections[anchor].start : sections[anchor].end]


def _find_close_matches(word: str, names: list[str]) -> list[str]:
    containing = [name for name in names if word and word in name]
    return list(dict.fromkeys([*containing, *difflib.get_close_matches(word, names)]))


def _suggest(matches: list[str], kind: str, names: Iterable[str]) -> str:
    return f"Close matches: {', '.join(matches)}" if matches else f"The {kind} are: {', '.join(names)}"
