"""The clients of the previous release, and the checks that every step of an upgrade from it must pass."""

import json
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import chain
from pathlib import Path
from typing import Self

from tests.cluster_tools import COMMAND_TIMEOUT_S, check_output

OLD_VERSION = "0.3.0"
OLD_FORMAT = 6


def run_old(release: Path, program: str, *args: object) -> str:
    """Run a program of the previous release, assert that it succeeds and return its standard output."""
    argv = [release / ".venv/bin" / program, *map(str, args)]
    result = subprocess.run(argv, cwd=release, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False)
    assert result.returncode == 0, f"{program} {args}:\n{result.stdout}\n{result.stderr}"
    return result.stdout


class OldClients:
    """A context manager that runs `counting_client.py` against a cluster whose counter has the value `count`."""

    def __init__(self, release: Path, config: Path, count: int = 0) -> None:
        self.count = count
        self._release, self._config = release, config
        argv = [release / ".venv/bin/python", "-I", Path(__file__).with_name("counting_client.py"), config]
        self._process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._process:
            self._process.kill()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Wait until every client has made progress, and check that each acknowledged write took effect once."""
        self._process.stdin.write(b".")
        report = self._process.stdout.readline()
        assert report, "a request failed; see the captured standard error"
        values, reads = json.loads(report)
        for value in sorted(chain(*values)):
            self.count += 1
            assert value == self.count, f"a write was lost or repeated: write {self.count} returned {value}"
        assert set(reads) == {self.count}, f"{self.count} writes were acknowledged, but the clients read {reads}"
        yield
        self._process.stdin.write(b".")

    def check(self, versions: Mapping[int, str], format_version: int) -> None:
        """Check the writes, that the replicas agree, and each node's version and format."""
        with self.paused():
            output = check_output("paxosctl", "--config", self._config, "--json", "verify", "--wait=60s")
        actual = {node["node"]: (node["version"], node["format"]) for node in json.loads(output)["nodes"].values()}
        expected = {node: (version, format_version) for node, version in versions.items()}
        assert actual == expected, f"{actual} != {expected}"

    def back_up(self, path: Path) -> int:
        """Take a backup with the previous release, and return the counter's value in it."""
        paxosctl = ("paxosctl", "--config", self._config, "--timeout=60s")
        with self.paused():
            run_old(self._release, *paxosctl, "verify", "--wait=60s")  # Its EPaxos backups can omit recent writes.
            run_old(self._release, *paxosctl, "backup", path)
        return self.count
