"""A `paxoscluster ui` process for tests."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.cluster_tools import start


@contextmanager
def serve_ui(cluster_dir: Path, *options: object, port: int = 0) -> Iterator[str]:
    """Run a web UI server, and yield its URL, including the access key."""
    with start("paxoscluster", "ui", "--port", port, "--dir", cluster_dir, *options) as server:
        assert server.stdout is not None
        assert server.stderr is not None
        try:
            line = server.stdout.readline()
            assert line, server.stderr.read()
            yield line.split()[0]
        finally:
            server.terminate()
