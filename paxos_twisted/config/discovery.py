"""Discovery of the cluster configuration when no path is specified."""

import os
import re
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

lazy import psutil

from paxos_twisted.common.ownership import UntrustedPathError, check_not_planted, find_trusted_uids
from paxos_twisted.common.text_input import FileError, expand_path
lazy from paxos_twisted.config.source import read_source

CONFIG_FILENAME: Final = "cluster.yml"

SYSTEM_CONFIG: Final = Path("/etc/paxos-twisted") / CONFIG_FILENAME
"""The configuration that `deploy.yml` installs on client hosts."""

LOCAL_DIRECTORY: Final = "clusters/local"
"""The directory that `paxoscluster up` uses unless --dir or PAXOS_CLUSTER_DIR overrides it.

Clusters with another application or engine get sibling directories.
"""

PROCESSES_FILENAME: Final = "processes.json"
"""The file in a local cluster's directory that lists its processes."""

DEFAULT_CONFIG_HELP: Final = f"the nearest {CONFIG_FILENAME}, or the one created by `paxoscluster up`"
"""The description of the default configuration path in help text."""

CONFIG_NOT_FOUND: Final = f"no {CONFIG_FILENAME} found in this directory or its parents"
"""The start of the error message when `find_config` returns None."""


class AmbiguousClusterError(Exception):
    """There are two clusters that the user could mean, and the command is too harmful to try one."""


def find_config(
    explicit: str | os.PathLike[str] | None = None,
    application: str = "",
    environ: Mapping[str, str] = os.environ,
    *,
    may_guess: bool = True,
) -> Path | None:
    """Locate the cluster configuration for a node, a client or `paxosctl`.

    Args:
        explicit: The path from `--config`, if any.
        application: The application to prefer if there are several local clusters.
        environ: The environment in which to look up `PAXOS_CONFIG`.
        may_guess: Whether to pick one of two running clusters.

    Returns:
        The first of `explicit`, `PAXOS_CONFIG`, the result of `discover_config` and `SYSTEM_CONFIG`, or None.

    Raises:
        AmbiguousClusterError: There are two such clusters, and `may_guess` is false.
    """
    path = explicit or environ.get("PAXOS_CONFIG")
    if path:
        return expand_path(path)
    discovered = discover_config(application, may_guess=may_guess)
    return discovered or (SYSTEM_CONFIG if os.path.isfile(SYSTEM_CONFIG) else None)


def discover_config(application: str = "", *, may_guess: bool = True) -> Path | None:
    """Search the working directory and its ancestors for cluster.yml or a `paxoscluster` cluster.

    A cluster that runs `application` is preferred. See `find_config` for `may_guess`.
    """
    candidates = _find_candidates(CONFIG_FILENAME)
    # An invalid file stays a candidate. Otherwise, a typo in it would silently select another cluster.
    matching = [path for path in candidates if not application or peek_application(path) in (application, "")]
    if not matching:
        return candidates[0] if candidates else None
    selected = matching[0]
    if other := _find_alternative(matching):
        _report_choice("--config", selected, other, may_guess=may_guess or not _is_running(other))
    if application and selected.with_name(PROCESSES_FILENAME).exists() and not _is_running(selected):
        print(f"this cluster is stopped; to start it, run: paxoscluster up --dir {selected.parent}", file=sys.stderr)
    return selected


def discover_cluster_dir(*, may_guess: bool = True) -> Path:
    """Return the directory of the `paxoscluster` cluster that clients use, or the default one. See `find_config`."""
    if (config := os.environ.get("PAXOS_CONFIG")) and (expand_path(config).parent / PROCESSES_FILENAME).exists():
        return expand_path(config).parent
    candidates = _find_candidates()
    if other := _find_alternative(candidates):
        _report_choice("--dir", candidates[0].parent, other.parent, may_guess=may_guess or not _is_running(other))
    return candidates[0].parent if candidates else Path(LOCAL_DIRECTORY)


def _report_choice(option: str, selected: Path, other: Path, *, may_guess: bool) -> None:
    if not may_guess:
        raise AmbiguousClusterError(f"More than one cluster is here; pass {option} {selected} or {option} {other}")
    print(f"using {selected}; to select the other cluster, pass {option} {other}", file=sys.stderr)


def _find_candidates(*files: str) -> list[Path]:
    """Return the configurations in the nearest directory that has any.

    Those named in `files` come first, followed by running local clusters and then stopped ones.
    """
    configured_dir = os.environ.get("PAXOS_CLUSTER_DIR")
    for level in range(len(Path.cwd().parts)):
        ancestor = Path(*[".."] * level)
        default = ancestor / expand_path(configured_dir or LOCAL_DIRECTORY) / CONFIG_FILENAME
        siblings = [] if configured_dir else sorted(set(default.parent.parent.glob(f"*/{CONFIG_FILENAME}")) - {default})
        local_clusters = sorted(
            (path for path in (default, *siblings) if _is_trusted(path, level)), key=_is_running, reverse=True
        )
        if candidates := [ancestor / file for file in files if _is_trusted(ancestor / file, level)] + local_clusters:
            return candidates
    return []


def _find_alternative(candidates: list[Path]) -> Path | None:
    """Return the second candidate, unless the first is running and the second is not."""
    return (
        candidates[1]
        if len(candidates) > 1 and (_is_running(candidates[1]) or not _is_running(candidates[0]))
        else None
    )


def _is_running(config: Path) -> bool:
    """Return whether any process that `paxoscluster` started for this cluster is alive."""
    with suppress(OSError):
        for pid in re.findall(rb'"pid": (\d+)', config.with_name(PROCESSES_FILENAME).read_bytes()):
            with suppress(psutil.Error):
                if any("paxos" in argument for argument in psutil.Process(int(pid)).cmdline()):
                    return True
    return False


def _is_trusted(path: Path, level: int) -> bool:
    """Return whether `path` is a usable file.

    A configuration names code to import, so it must not come from another user. One that is ignored in the working
    directory, which is level 0, is reported.
    """
    if not os.path.isfile(path):
        return False
    with suppress(UntrustedPathError):
        check_not_planted(path)
        if path.stat().st_uid in ({os.getuid()} if level else find_trusted_uids()):
            return True
    if not level:
        print(f"ignoring {path}, which another user controls; to use it, pass --config {path}", file=sys.stderr)
    return False


def peek_application(path: Path) -> str:
    """Return the last part of the application's name or path, without importing it, or "" if the file is invalid."""
    try:
        application = read_source(path).content.get("application")
    except FileError:
        return ""
    return re.split(r"[./]", application.removesuffix(".py").rstrip("/"))[-1] if isinstance(application, str) else ""
