"""The pages of the manual, their sections, and the links between them."""

import posixpath
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from markdown_it import MarkdownIt
from markdown_it.token import Token

from paxos_twisted.common.bundle import GUIDES_DIR

OUTSIDE_PAGES: Final = {
    "changelog": "CHANGELOG.md",
    "containers": "docker/README.md",
    "monitoring": "prometheus/README.md",
}
"""The pages whose source is outside docs/. The links in docs/included/ bring them into the wheel."""

MARKDOWN: Final = MarkdownIt("commonmark").enable("table")


class Section(NamedTuple):
    """A heading, and the range of the page's tokens that it covers, including its subsections."""

    anchor: str
    title: str
    start: int
    end: int


def list_pages() -> dict[str, Path]:
    """Return the file of each page by its name, in alphabetical order."""
    pages = {path.stem.lower(): path for path in GUIDES_DIR.glob("*.md") if path.stem not in ("index", *OUTSIDE_PAGES)}
    pages |= {path.stem: path for path in GUIDES_DIR.glob("included/*.txt") if path.is_file()}
    return dict(sorted(pages.items()))


def parse_page(path: Path) -> list[Token]:
    """Parse a Markdown file."""
    return MARKDOWN.parse(path.read_text(encoding="utf-8-sig"))


def make_anchor(title: str) -> str:
    """Return the anchor that GitHub gives to a heading."""
    return re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-")


def list_sections(tokens: Sequence[Token]) -> list[Section]:
    """Return the sections of a page. As on GitHub, the anchors of repeated headings end in -1, -2 and so on."""
    starts = [index for index, token in enumerate(tokens) if token.type == "heading_open"]
    seen: Counter[str] = Counter()
    sections = []
    for position, start in enumerate(starts):
        title = "".join(child.content for child in tokens[start + 1].children or [])
        anchor = make_anchor(title)
        end = next((index for index in starts[position + 1 :] if tokens[index].tag <= tokens[start].tag), len(tokens))
        sections.append(Section(f"{anchor}-{seen[anchor]}" if seen[anchor] else anchor, title, start, end))
        seen[anchor] += 1
    return sections


def find_links(tokens: Sequence[Token]) -> Iterator[Token]:
    """Yield the opening token of each link."""
    return (child for token in tokens for child in token.children or [] if child.type == "link_open")


def locate_link(page: str, path: str) -> str:
    """Return the path in the repository to which a relative link on a page leads."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(OUTSIDE_PAGES.get(page, "docs/")), path))


def find_page_name(path: str) -> str | None:
    """Return the name of the page that has a given path in the repository, or None if the file is no page."""
    if match := re.fullmatch(r"docs/([\w-]+)\.md", path):
        return match[1].lower()
    return next((name for name, source in OUTSIDE_PAGES.items() if source == path), None)
