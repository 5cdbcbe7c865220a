"""The Click parameter type for the name of a file or directory."""

from pathlib import Path
from typing import Any

import click

from paxos_twisted.common.text_input import expand_path


class UserPath(click.Path):
    """Yields a `Path` with `~` expanded, which a shell does not do in `--out=~/file`. Takes `click.Path`'s options."""

    def __init__(self, **options: Any) -> None:
        super().__init__(path_type=Path, **options)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Expand the path before Click checks it."""
        return super().convert(expand_path(value) if isinstance(value, str) and value[:1] == "~" else value, param, ctx)
