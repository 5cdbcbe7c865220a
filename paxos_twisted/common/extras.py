"""Advice on installing an optional dependency, which depends on the tool that installed this project."""

import sys
from importlib.util import find_spec
from pathlib import Path


def describe_installation(extra: str) -> str:
    """Return a phrase with the command that adds `extra` to the running environment.

    After `uv tool install` or `pipx install`, the `pip` on the user's path belongs to another environment, so that it
    would appear to succeed and change nothing.
    """
    environment = Path(sys.prefix)
    if (environment / "uv-receipt.toml").exists():
        installer = "uv tool install --force --with-executables-from twisted"
    elif (environment / "pipx_metadata.json").exists():
        installer = "pipx install --force"
    elif find_spec("pip") is None:  # uv creates environments without pip.
        installer = f"uv pip install --python {sys.executable}"
    else:
        installer = f"{sys.executable} -m pip install"
    return f"in the project's directory, run: {installer} '.[{extra}]'"
