"""Rendering of a page of the manual as text.

Rich's Markdown renderer is unsuitable, because it pads and wraps commands, crops table cells and hides link targets.
"""

import textwrap
from collections.abc import Sequence
from typing import Final

import click
from markdown_it.token import Token
from markdown_it.tree import SyntaxTreeNode

from paxos_twisted.common.manual import find_page_name, locate_link

_UNBREAKABLE_SPACE: Final = "\N{NO-BREAK SPACE}"
"""Stands for the spaces of an inline command until the text is wrapped, so that the command stays on one line."""


class TextRenderer:
    """A renderer for one page. Without a `width`, each paragraph and each table row is one line, for `grep`."""

    def __init__(self, page: str, width: int | None) -> None:
        self._page = page
        self._width = width

    def render(self, tokens: Sequence[Token]) -> str:
        """Return the text of some blocks. Headings are bold; Click removes that style in a pipe."""
        blocks = (self._render_block(node, "") for node in SyntaxTreeNode(tokens).children)
        return "\n\n".join(filter(None, blocks)).replace(_UNBREAKABLE_SPACE, " ")

    def _render_block(self, node: SyntaxTreeNode, indent: str) -> str:
        match node.type:
            case "heading":
                return click.style(f"{node.markup} {self._render_inline(node)}", bold=True)
            case "paragraph":
                return self._wrap(self._render_inline(node), indent, indent)
            case "fence" | "code_block":  # Indentation would break pasted Python, YAML and here-documents.
                return f"```{node.info}\n{node.content}```"
            case "bullet_list" | "ordered_list":
                return "\n".join(self._render_item(item, indent) for item in node.children)
            case "table":
                rows = [row for part in node.children for row in part.children]
                return self._render_table([list(map(self._render_inline, row.children)) for row in rows], indent)
            case "html_block" if node.content.startswith("<!--"):
                return ""
            case "html_block":
                return node.content.rstrip()
            case _:
                return "\n\n".join(filter(None, (self._render_block(child, indent) for child in node.children)))

    def _render_item(self, item: SyntaxTreeNode, indent: str) -> str:
        marker = f"{indent}{item.info}{item.markup} "
        inner = " " * len(marker)
        text = self._render_block(item, inner)
        return marker + text.removeprefix(inner) if text.startswith(inner) else f"{marker}\n{text}"

    def _render_table(self, rows: list[list[str]], indent: str) -> str:
        """Align the columns if they fit. Otherwise, list each row's cells under their headings."""
        if self._width is None:
            return "\n".join(indent + " | ".join(row) for row in rows)
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        header, *body = rows
        aligned = [
            (indent + "  ".join(map(str.ljust, row, widths, strict=True))).rstrip()
            for row in (header, ["-" * width for width in widths], *body)
        ]
        if max(map(len, aligned)) <= self._width:
            return "\n".join(aligned)
        return "\n\n".join(
            "\n".join(
                self._wrap(f"{name}: {cell}" if name else cell, indent + ("  " if column else ""), indent + "    ")
                for column, (name, cell) in enumerate(zip(header, row, strict=True))
                if cell
            )
            for row in body
        )

    def _render_inline(self, node: SyntaxTreeNode) -> str:
        text = "".join(map(self._render_inline, node.children))
        match node.type:
            case "text":
                return node.content
            case "html_inline":
                return "" if node.content.startswith("<!--") else node.content
            case "code_inline":
                return _quote_code(node.content)
            case "softbreak" | "hardbreak":
                return " "
            case "image":
                return f"[Image: {text}]"
            case "link":
                target = self._describe_target(str(node.attrs["href"]))
                return text if target in text else f"{text} [{target}]"
            case _:
                return text

    def _describe_target(self, href: str) -> str:
        """Return the command that shows a link's target, or else its URL or its path in the repository."""
        if "://" in href:
            return href
        path, _, anchor = href.partition("#")
        path = path and locate_link(self._page, path)
        page = find_page_name(path) if path else self._page
        return _quote_code(f"paxosctl guide {page} {anchor}".rstrip()) if page else path

    def _wrap(self, text: str, first_indent: str, indent: str) -> str:
        if self._width is None:
            return first_indent + text
        return textwrap.fill(
            text,
            self._width,
            initial_indent=first_indent,
            subsequent_indent=indent,
            break_long_words=False,
            break_on_hyphens=False,
        )


def _quote_code(code: str) -> str:
    return f"`{code.replace(' ', _UNBREAKABLE_SPACE)}`"
