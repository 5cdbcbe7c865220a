"""What both jobs need from the host: the release's commands, a lock, and the files that they publish."""

import contextlib
import fcntl
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path


def run(*argv: str | Path, cwd: Path | None = None) -> str:
    """Run a command and return its output. Exit with its status if it fails.

    Its standard error is shown only then, because hints such as how to start a node do not concern the job's reader.
    """
    result = subprocess.run(argv, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if result.returncode:
        print((result.stdout + result.stderr).strip(), file=sys.stderr)
        sys.exit(result.returncode)
    return result.stdout


def read_cluster_settings() -> dict[str, str]:
    """Return the `cluster` and the `application` of the configuration in PAXOS_CONFIG."""
    text = run("paxosctl", "config", "check", "--effective", os.environ["PAXOS_CONFIG"])
    return {key: value.strip("\"'") for key, value in re.findall(r"(?m)^(cluster|application): (.*)", text)}


@contextlib.contextmanager
def lock_backups(directory: Path, tag: str) -> Iterator[None]:
    """Wait until no other run on this host uses the directory. A timer and a playbook can start at the same time."""
    with open(directory / f".{tag or 'job'}.lock", "a") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def replace_file(path: Path, text: str, mode: int) -> None:
    """Write a file atomically."""
    descriptor, name = tempfile.mkstemp(dir=path.parent, prefix=".new-")
    try:
        with open(descriptor, "w") as file:
            file.write(text)
            file.flush()
            os.fchmod(descriptor, mode)
            os.fsync(descriptor)
        os.replace(name, path)
    finally:
        Path(name).unlink(missing_ok=True)


def publish(name: str, metrics: Mapping[str, float]) -> None:
    """Hand metrics to the node exporter's textfile collector, if METRICS_DIR is writable."""
    directory = os.environ.get("METRICS_DIR", "")
    if os.access(directory, os.W_OK):
        text = "".join(f"{metric} {int(value)}\n" for metric, value in metrics.items())
        replace_file(Path(directory, f"{name}.prom"), text, 0o644)
