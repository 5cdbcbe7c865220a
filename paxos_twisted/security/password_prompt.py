"""Reading a password from the terminal or, in a process that has none, from standard input."""

import os
import sys
from typing import Final

import click

from paxos_twisted.common.text_input import FileError, decode_text

PASSWORD_BYTES_MAX: Final = 4096

_SOURCE: Final = "the password"


def prompt_password(prompt: str) -> str:
    """Return a password as it was entered. See `normalize_password`.

    Raises:
        click.ClickException: The password is missing, is too long or is not text.
    """
    if _has_terminal():
        data = click.prompt(prompt, hide_input=True, err=True).encode(errors="surrogateescape")
    else:  # `getpass` would read a line of any length, and would buffer the input that follows it.
        data = sys.stdin.buffer.readline(PASSWORD_BYTES_MAX + 1).removesuffix(b"\n")
    if len(data) > PASSWORD_BYTES_MAX:
        raise click.ClickException(f"{_SOURCE} exceeds the limit of {PASSWORD_BYTES_MAX} bytes")
    try:
        text = decode_text(data, _SOURCE).removesuffix("\n")
    except FileError as error:
        raise click.ClickException(f"{_SOURCE} is {error.cause}") from error
    if not text or "\n" in text:
        raise click.ClickException(f"expected {_SOURCE} on standard input, on a line that ends in LF or CRLF")
    return data.decode()


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY))
    except OSError:
        return sys.stdin.isatty()
    return True
