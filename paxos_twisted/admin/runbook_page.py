"""The runbooks as one HTML page, which Prometheus serves for the links in alerts."""

import re
from pathlib import Path
from typing import Final

from paxos_twisted.common.manual import MARKDOWN, find_links, list_sections, parse_page

RUNBOOKS: Final = "runbooks"

HEAD: Final = """<!DOCTYPE html>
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

PAGE_LINK: Final = re.compile(r"(?:([\w-]+)\.md)?(?:#(.*))?")
"""A link to a page of the same directory, to a section of one, or to a section of the same page."""


def render_runbooks(directory: str | Path) -> str:
    """Render runbooks.md in a directory of guides, followed by the guides whose procedures it links to."""
    pages = {RUNBOOKS: parse_page(Path(directory, f"{RUNBOOKS}.md"))}
    for link in find_links(pages[RUNBOOKS]):
        match = PAGE_LINK.fullmatch(str(link.attrs["href"]))
        if match and match[1] and match[1] not in pages and (path := Path(directory, f"{match[1]}.md")).is_file():
            pages[match[1]] = parse_page(path)

    html = HEAD
    for name, tokens in pages.items():
        for section in list_sections(tokens):
            tokens[section.start].attrs["id"] = _make_id(name, section.anchor)
        for link in find_links(tokens):
            target = str(link.attrs["href"])
            match = PAGE_LINK.fullmatch(target)
            if match and (match[1] or name) in pages:
                link.attrs["href"] = "#" + _make_id(match[1] or name, match[2] or "")
            elif "://" not in target:  # Only the repository has this file.
                link.attrs = {"title": f"docs/{target}"}
        html += f'<article id="{_make_id(name, "")}">\n'
        html += MARKDOWN.renderer.render(tokens, MARKDOWN.options, {}) + "</article>\n"
    return html


def _make_id(page: str, section: str) -> str:
    """Return a section's ID. Those of the runbooks are the same as in the Markdown file, because alerts use them."""
    return section if page == RUNBOOKS and section else f"{page}.{section}"
