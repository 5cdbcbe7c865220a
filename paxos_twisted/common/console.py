"""The one place that creates Rich consoles."""

from typing import Any

lazy from rich.console import Console


def make_console(**options: Any) -> Console:
    """Return a console that prints a string as it is. `options` are those of `Console`.

    By default, Rich reads `[b]` as markup, replaces the `:id:` of `user:id:42` with an emoji, and colors numbers. Any
    string may contain a user's text, so all three are off. Use `rich.text.Text` for styles.
    """
    return Console(markup=False, emoji=False, highlight=False, **options)
