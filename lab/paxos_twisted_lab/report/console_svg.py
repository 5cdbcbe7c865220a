"""Export of console output as a self-contained SVG image."""

import re
from pathlib import Path
from typing import Final

from rich.console import Console
from rich.terminal_theme import TerminalTheme

from paxos_twisted.common.output_file import replace_file

FONTS: Final = "ui-monospace, 'SF Mono', Menlo, Consolas, 'DejaVu Sans Mono', monospace"

THEME: Final = TerminalTheme(
    (22, 27, 34),
    (214, 221, 228),
    [
        (48, 54, 61),
        (248, 113, 104),
        (86, 211, 100),
        (227, 179, 65),
        (108, 164, 248),
        (188, 140, 255),
        (86, 212, 221),
        (214, 221, 228),
    ],
)
"""A muted dark theme that is legible on both light and dark pages."""

_FONT_FACE: Final = re.compile(r"@font-face \{.*?\n\s*\}\s*", re.DOTALL)
_FONT_FAMILY: Final = re.compile(r"font-family: (Fira Code, monospace|arial)")


def render_svg(console: Console, title: str) -> str:
    """Render the output of `console`, which must have been created with `record=True`."""
    text = console.export_svg(title=title, theme=THEME, clear=False, unique_id="paxos")
    text = _FONT_FAMILY.sub(f"font-family: {FONTS}", _FONT_FACE.sub("", text))
    lines = [line.rstrip() for line in text.splitlines()]
    return "\n".join(lines) + "\n"


def save_svg(console: Console, path: Path, title: str) -> None:
    """Save the result of `render_svg`.

    Raises:
        OSError: The file could not be written.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    replace_file(path, render_svg(console, title).encode())
