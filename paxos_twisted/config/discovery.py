"""The cluster that a program means when nobody names one."""

import os
import re
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

CONFIG: Final = "cluster.yml"
"""What a configuration is called."""

SYSTEM_CONFIG: Final = Path("/etc/paxos-twisted") / CONFIG
"""The configuration that `deploy.yml` installs on client hosts."""

LOCAL_DIRECTORY: Final = "clusters/local"
"""Where `paxoscluster up` puts its cluster, unless --dir or PAXOS_CLUSTER_DIR says otherwise. A second one, with
another application or engine, lies beside it."""

PROCESSES: Final = "processes.json"
"""In the folder of such a cluster: the processes that were started for it."""

WHERE: Final = f"{CONFIG} in this folder, or that of `paxoscluster up`"
"""For help texts."""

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
    """The configuration in the current folder, or else one that `paxoscluster up` has made from here; or the same in
    the nearest folder above that has one. A client names its `application`, and gets a cluster that runs it, if there
    is one. Where several could be meant, a line on stderr says which one is."""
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
    """The same for `paxoscluster`, which knows only the clusters that it has made."""
    found = _nearest()
    if other := _rival(found):
        print(f"using {found[0].parent}; to select the other cluster, pass --dir {other.parent}", file=sys.stderr)
    return found[0].parent if found else Path(LOCAL_DIRECTORY)


def _nearest(*files: str) -> list[Path]:
    """The configurations of the nearest folder that has any: `files`, then clusters that run, then the others."""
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
    """The second one, unless only the first one runs."""
    return found[1] if len(found) > 1 and (_is_up(found[1]) or not _is_up(found[0])) else None


def _is_up(config: Path) -> bool:
    """Whether a process lives that `paxoscluster` has started for this cluster."""
    with suppress(OSError):
        for pid in re.findall(rb'"pid": (\d+)', config.with_name(PROCESSES).read_bytes()):
            import psutil  # noqa: PLC0415 - keeps startup fast when there is no local cluster

            with suppress(psutil.Error):
                if any("paxos" in argument for argument in psutil.Process(int(pid)).cmdline()):
                    return True
    return False


def _is_meant(path: Path, level: int) -> bool:
    """Folders above may be open to others: what they have put there is not ours."""
    return path.is_file() and (not level or path.stat().st_uid == os.getuid())


def application_in(path: Path) -> str:
    """What a cluster runs, by a quick look at its configuration; empty: that is written in another way than ours."""
    found = re.search(
        r"^application: *['\"]?([^'\"\n]+)", path.read_text(encoding="utf-8", errors="replace"), re.MULTILINE
    )
    return Path(found[1].strip()).stem if found else ""
