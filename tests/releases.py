"""Installed releases, and a load that their clients produce together. The `lab-upgrade` stage uses both."""

import json
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Self

from tests.cluster_tools import COMMAND_TIMEOUT_S

DESCRIBE_RELEASE = """
from paxos_twisted import __version__
from paxos_twisted.common.format_version import LATEST_FORMAT
print(__version__, LATEST_FORMAT)
"""


class Release:
    """A source tree and the environment in which it is installed.

    Attributes:
        root: The source tree.
        python: The environment's interpreter.
        version: The version that its nodes report.
        format: The format of the clusters that it creates or finalizes.
    """

    def __init__(self, root: Path, python: Path) -> None:
        self.root = root
        self.python = python
        version, latest_format = self.run(python.name, "-c", DESCRIBE_RELEASE).split()
        self.version = version
        self.format = int(latest_format)

    def run(self, program: str, *args: object) -> str:
        """Run one of the release's programs, assert that it succeeds and return its standard output."""
        argv = [self.python.with_name(program), *map(str, args)]
        result = subprocess.run(
            argv, cwd=self.root, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False
        )
        assert result.returncode == 0, f"{argv}:\n{result.stdout}\n{result.stderr}"
        return result.stdout

    def verify(self, config: Path, releases: Mapping[int, Release], format_version: int) -> None:
        """Check with this release's `paxosctl` that the replicas agree, and each node's release and format."""
        output = self.run("paxosctl", "--config", config, "--timeout=60s", "--json", "verify", "--wait=60s")
        actual = {node["node"]: (node["version"], node["format"]) for node in json.loads(output)["nodes"].values()}
        expected = {node: (release.version, format_version) for node, release in releases.items()}
        assert actual == expected, f"the nodes run {actual} instead of {expected}"


class CountingLoad:
    """A context manager that runs `counting_client.py` on each of the given releases.

    All clients increment the same counter, and each increment returns the new value. The acknowledged values must
    therefore be 1, 2, 3 and so on: a lost write repeats a value, and a write that is applied twice skips one.

    Args:
        config: The cluster's configuration, next to its `certs` directory.
        releases: The releases whose client libraries to use.
        interval_s: The time that each client waits between writes.
    """

    def __init__(self, config: Path, releases: Iterable[Release], interval_s: float) -> None:
        self._count = 0
        self._processes: list[subprocess.Popen[bytes]] = []
        self._cleanup = ExitStack()
        for release in releases:
            argv = [release.python, "-I", Path(__file__).with_name("counting_client.py"), config, str(interval_s)]
            process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
            self._cleanup.enter_context(process)
            self._cleanup.callback(process.kill)
            self._processes.append(process)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Check the writes, and keep the clients idle during the block, so that replicas can be compared."""
        for value in sorted(self._advance()):
            self._count += 1
            assert value == self._count, f"a write was lost or repeated: write {self._count} returned {value}"
        reads = self._advance()
        assert set(reads) == {self._count}, f"{self._count} writes were acknowledged, but the clients read {reads}"
        yield
        self._advance()

    def check(self) -> None:
        """Check that every client can write and read now, and that each acknowledged write took effect once."""
        with self.paused():
            pass

    def _advance(self) -> list[int]:
        """Move all programs to their next step, and return the values that they print."""
        for process in self._processes:
            assert process.poll() is None, "a request failed; see the captured standard error"
            process.stdin.write(b".")
        values = []
        for process in self._processes:
            line = process.stdout.readline()
            assert line, "a request failed; see the captured standard error"
            values += json.loads(line)
        return values
