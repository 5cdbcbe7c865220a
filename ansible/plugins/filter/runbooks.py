"""A Jinja filter that renders the runbooks as one HTML page, which Prometheus serves for the links in alerts."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from markdown_it import MarkdownIt
from markdown_it.token import Token

RUNBOOKS = "runbooks"

HEAD = """<!DOCTYPE html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>Paxos-Twisted runbooks</title>
<style>
body { font: 16px/1.5 sans-serif; max-width: 60em; margin: auto; padding: 1em }
pre { background: #f4f4f4; overflow: auto; padding: 0.5em }
table { border-collapse: collapse }
td, th { border: 1px solid #ccc; padding: 0.3em }
</style>
"""

PAGE_LINK = re.compile(r"(?:([\w-]+)\.md)?(?:#(.*))?")
"""A link to a page of the same directory, to a section of one, or to a section of the same page."""


def render_runbooks(directory: str) -> str:
    """Render runbooks.md in a directory of guides, followed by the guides whose procedures it links to."""
    markdown = MarkdownIt("commonmark").enable("table")

    def parse(name: str) -> list[Token]:
        return markdown.parse(Path(directory, f"{name}.md").read_text(encoding="utf-8-sig"))

    pages = {RUNBOOKS: parse(RUNBOOKS)}
    for link in _find_links(pages[RUNBOOKS]):
        match = PAGE_LINK.fullmatch(str(link.attrs["href"]))
        if match and match[1] and match[1] not in pages and Path(directory, f"{match[1]}.md").is_file():
            pages[match[1]] = parse(match[1])

    html = HEAD
    for name, tokens in pages.items():
        for index, token in enumerate(tokens):
            if token.type == "heading_open":
                title = re.sub(r"[^\w -]", "", tokens[index + 1].content.lower())
                token.attrs["id"] = _make_anchor(name, title.replace(" ", "-"))
        for link in _find_links(tokens):
            target = str(link.attrs["href"])
            match = PAGE_LINK.fullmatch(target)
            if match and (match[1] or name) in pages:
                link.attrs["href"] = "#" + _make_anchor(match[1] or name, match[2] or "")
            elif "://" not in target:  # Only the repository has this file.
                link.attrs = {"title": f"docs/{target}"}
        html += f'<article id="{_make_anchor(name, "")}">\n'
        html += markdown.renderer.render(tokens, markdown.options, {}) + "</article>\n"
    return html


def _find_links(tokens: list[Token]) -> Iterator[Token]:
    return (child for token in tokens for child in token.children or [] if child.type == "link_open")


def _make_anchor(page: str, section: str) -> str:
    """Return a section's ID. Those of the runbooks are the same as in the Markdown file, because alerts use them."""
    return section if page == RUNBOOKS and section else f"{page}.{section}"


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        return {"render_runbooks": render_runbooks}
