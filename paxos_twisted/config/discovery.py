"""Discovery of the cluster configuration when no path is specified."""

import os
import re
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

CONFIG: Final = "cluster.yml"

SYSTEM_CONFIG: Final = Path("/etc/paxos-twisted") / CONFIG
"""The configuration that `deploy.yml` installs on client hosts."""

LOCAL_DIRECTORY: Final = "clusters/local"
"""The directory that `paxoscluster up` uses unless --dir or PAXOS_CLUSTER_DIR overrides it.

Clusters with another application or engine get sibling directories.
"""

PROCESSES: Final = "processes.json"
"""The file in a local cluster's directory that lists its processes."""

WHERE: Final = f"{CONFIG} in this folder, or that of `paxoscluster up`"
"""The description of the default configuration path in help text."""

CONFIG_NOT_FOUND: Final = f"no {CONFIG} found in this directory or its parents"
"""The start of the error message when `find_config` returns None."""


def find_config(
    explicit: str | os.PathLike[str] | None = None, application: str = "", environ: Mapping[str, str] = os.environ
) -> Path | None:
    """Locate the cluster configuration for a node, a client or `paxosctl`.

    Args:
        explicit: The path from `--config`, if any.
        application: The application to prefer if there are several local clusters.
        environ: The environment in which to look up `PAXOS_CONFIG`.

    Returns:
        The first of `explicit`, `PAXOS_CONFIG`, the result of `nearby_config` and `SYSTEM_CONFIG`, or None.
    """
    path = explicit or environ.get("PAXOS_CONFIG")
    if path:
        return Path(path)
    return nearby_config(application) or (SYSTEM_CONFIG if os.path.isfile(SYSTEM_CONFIG) else None)


def nearby_config(application: str = "") -> Path | None:
    """Search the working directory and its ancestors for cluster.yml or a `paxoscluster` cluster.

    A cluster that runs `application` is preferred. If the choice is ambiguous, it is reported on stderr.
    """
    found = _nearest(CONFIG)
    fitting = [path for path in found if application_in(path) == application] if application else found
    if not fitting:
        return found[0] if found else None
    meant = fitting[0]
    if other := _rival(fitting):
        print(f"using {meant}; to select the other cluster, pass --config {other}", file=sys.stderr)
    if application and meant.with_name(PROCESSES).exists() and not _is_up(meant):
        print(f"this cluster was stopped; to start it, type: paxoscluster up --dir {meant.parent}", file=sys.stderr)
    return meant


def nearby_directory() -> Path:
    """Return the directory of the nearest `paxoscluster` cluster, or the default directory."""
    found = _nearest()
    if other := _rival(found):
        print(f"using {found[0].parent}; to select the other cluster, pass --dir {other.parent}", file=sys.stderr)
    return found[0].parent if found else Path(LOCAL_DIRECTORY)


def _nearest(*files: str) -> list[Path]:
    """Return the configurations in the nearest directory that has any.

    Those named in `files` come first, followed by running local clusters and then stopped ones.
    """
    named = os.environ.get("PAXOS_CLUSTER_DIR")
    for level in range(len(Path.cwd().parts)):
        above = Path(*[".."] * level)
        first = above / (named or LOCAL_DIRECTORY) / CONFIG
        beside = [] if named else sorted(set(first.parent.parent.glob(f"*/{CONFIG}")) - {first})
        made = sorted((path for path in (first, *beside) if _is_meant(path, level)), key=_is_up, reverse=True)
        if found := [above / file for file in files if _is_meant(above / file, level)] + made:
            return found
    return []


def _rival(found: list[Path]) -> Path | None:
    """Return the second candidate, unless the first is running and the second is not."""
    return found[1] if len(found) > 1 and (_is_up(found[1]) or not _is_up(found[0])) else None


def _is_up(config: Path) -> bool:
    """Return whether any process that `paxoscluster` started for this cluster is alive."""
    with suppress(OSError):
        for pid in re.findall(rb'"pid": (\d+)', config.with_name(PROCESSES).read_bytes()):
            import psutil  # noqa: PLC0415 - keeps startup fast when there is no local cluster

            with suppress(psutil.Error):
                if any("paxos" in argument for argument in psutil.Process(int(pid)).cmdline()):
                    return True
    return False


def _is_meant(path: Path, level: int) -> bool:
    """Return whether `path` is a usable file.

    Other users may have write access to ancestor directories, so files there must belong to the current user.
    """
    return path.is_file() and (not level or path.stat().st_uid == os.getuid())


def application_in(path: Path) -> str:
    """Extract the application name without parsing the YAML. Return "" if it is not found."""
    found = re.search(
        r"^application: *['\"]?([^'\"\n]+)", path.read_text(encoding="utf-8", errors="replace"), re.MULTILINE
    )
    return Path(found[1].strip()).stem if found else ""
