"""Advice on installing an optional dependency, which depends on the tool that installed this project."""

import shlex
import sys
from importlib.util import find_spec
from pathlib import Path
lazy from importlib import metadata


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
    if origin := _find_origin():
        return f"run: {installer} {shlex.quote(f'paxos-twisted[{extra}] @ {origin}')}"
    return f"in the project's directory, run: {installer} '.[{extra}]'"


def _find_origin() -> str:
    """Return the URL of the wheel or the commit that was installed, or "" if it was a directory or is unknown."""
    distribution = next(iter(metadata.distributions(name="paxos-twisted")), None)
    origin = distribution.origin if distribution else None
    if origin is None or hasattr(origin, "dir_info"):
        return ""
    vcs = getattr(origin, "vcs_info", None)
    return f"{vcs.vcs}+{origin.url}@{vcs.commit_id}" if vcs else str(origin.url)
