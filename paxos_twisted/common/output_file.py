"""The files that commands write for later use, and the Click parameter types that name them."""

import os
import sys
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any, BinaryIO, Final
lazy import secrets
lazy import shutil

import click

from paxos_twisted.common.user_path import UserPath
lazy from paxos_twisted.common.portability import sync_file

STANDARD_STREAM: Final = Path("-")
"""The file name that stands for standard output, or for standard input where a command reads the file."""


def replace_file(path: Path, data: bytes) -> None:
    """Write a file so that its name never refers to a part of `data`, even if the process is killed.

    Raises:
        OSError: The file cannot be written. An existing one is then unchanged.
    """
    if path.exists() and not path.is_file():  # A pipe or a device, such as /dev/null, must not be replaced.
        path.write_bytes(data)
        return
    path = path.resolve()  # Keep a symbolic link, and replace its target.
    temp_path = path.with_name(f".{secrets.token_hex(8)}.unfinished")
    try:
        with temp_path.open("xb") as file:
            if path.exists():
                shutil.copymode(path, temp_path)
            file.write(data)
            file.flush()
            sync_file(file.fileno())
        temp_path.replace(path)
    finally:
        temp_path.unlink(missing_ok=True)


def take_standard_output() -> BinaryIO:
    """Return standard output for data, and send all that the current command prints to standard error instead."""
    stream = sys.stdout.buffer
    click.get_current_context().with_resource(redirect_stdout(sys.stderr))
    return stream


class OutputFile:
    """A file, or standard output, that a command writes in one piece."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._stream = take_standard_output() if path == STANDARD_STREAM else None

    def __str__(self) -> str:
        return str(self.path) if self._stream is None else "standard output"

    def write(self, text: str) -> None:
        """Write the whole content as UTF-8, and say so if that replaces a file.

        Raises:
            click.ClickException: The file cannot be written.
        """
        if self._stream is not None:
            self._stream.write(text.encode())
            self._stream.flush()
            return
        try:
            is_replaced = self.path.is_file()
            replace_file(self.path, text.encode())
        except OSError as error:
            raise click.ClickException(f"cannot write {self.path}: {error.strerror}") from error
        if is_replaced:
            click.echo(f"Replaced the existing {self.path}.", err=True)


class OutputFileType(UserPath):
    """A parameter type that yields an `OutputFile`. With `-`, the command's messages go to standard error."""

    def __init__(self) -> None:
        super().__init__(dir_okay=False, allow_dash=True)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Check the path, and wrap it."""
        if isinstance(value, OutputFile) or (ctx is not None and ctx.resilient_parsing):
            return value
        return OutputFile(Path(os.fsdecode(super().convert(value, param, ctx))))


class NamedPath(UserPath):
    """A parameter type for an output that cannot be a stream: a directory, or a file that is rewritten."""

    def __init__(self, *, is_directory: bool = False) -> None:
        super().__init__(file_okay=not is_directory, dir_okay=is_directory)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Check the path, and refuse `-` instead of creating a file with that name."""
        if value == str(STANDARD_STREAM):
            self.fail(f"- means standard output, but this needs the name of a {self.name}.", param, ctx)
        return super().convert(value, param, ctx)
