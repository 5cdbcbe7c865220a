"""The programs and the client library work without Linux-only features (see posix_only/sitecustomize.py)."""

import errno
import fcntl
import os
import sqlite3
import subprocess
import sys
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest

from paxos_twisted.common.portability import preallocate, sync_file
from paxos_twisted.storage import database

ROOT = Path(__file__).parents[2]
PAXOSCLUSTER = Path(sys.executable).with_name("paxoscluster")


def run(directory: Path, *command: str | Path) -> str:
    """Run a command and return its standard output. Fail if it exits with an error or prints a traceback."""
    result = subprocess.run(
        command, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=600, check=False
    )
    assert result.returncode == 0 and "Traceback" not in result.stderr, result.stdout + result.stderr
    return result.stdout


def run_python(directory: Path, code: str) -> str:
    return run(directory, sys.executable, "-c", dedent(code))


@pytest.mark.integration
@pytest.mark.usefixtures("posix_only")
class TestWithoutLinuxFeatures:
    def test_features_are_hidden(self, tmp_path: Path) -> None:
        code = """
            import ctypes, os, socket
            from pytest import raises
            from twisted.internet import reactor

            assert type(reactor).__name__ == "SelectReactor"
            assert not {"pidfd_open", "memfd_create", "posix_fallocate", "pipe2"} & set(dir(os))
            assert not hasattr(ctypes.CDLL(None), "prctl")
            raises(OSError, open, "/proc/self/stat")
            raises(OSError, socket.socket().bind, ("127.0.0.2", 0))
            raises(OSError, socket.socket(socket.AF_UNIX).bind, "\\0paxos")
        """
        run_python(tmp_path, code)

    def test_demo(self, tmp_path: Path) -> None:
        output = run(tmp_path, PAXOSCLUSTER, "demo", "--clients", "3", "-n", "100", "--dir", "demo")
        assert "linearizable" in output
        logs = list(tmp_path.rglob("*.log"))
        assert logs
        assert not [log for log in logs if "Traceback" in log.read_text()]

    def test_client_library_survives_leader_failure(self, tmp_path: Path) -> None:
        code = f"""
            import subprocess
            from paxos_twisted_client import connect

            with connect(timeout=120) as kv:
                kv.put("greeting", "hello")
                subprocess.run([{str(PAXOSCLUSTER)!r}, "kill", "leader"], check=True)
                assert kv.get("greeting") == b"hello"
        """
        try:
            run(tmp_path, PAXOSCLUSTER, "up", "--detach", "--application", "kv")
            run_python(tmp_path, code)
        finally:
            run(tmp_path, PAXOSCLUSTER, "down")

    def test_process_metrics_are_exported(self, tmp_path: Path) -> None:
        code = """
            from paxos_twisted.observability.metrics.registry import new_registry

            for name in "cpu_seconds_total", "resident_memory_bytes", "open_fds", "start_time_seconds":
                assert new_registry().get_sample_value(f"process_{name}") > 0
        """
        run_python(tmp_path, code)

    def test_descriptor_budget_fits_select(self, tmp_path: Path) -> None:
        run_python(
            tmp_path, "from paxos_twisted.common.process import raise_fd_limit; assert raise_fd_limit(5000) == 1024"
        )

    def test_ports_are_allocated_without_state_directory(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setenv("XDG_STATE_HOME", os.devnull)
        run_python(
            tmp_path, "from paxos_twisted_lab.local.ports import allocate_ports; assert len(allocate_ports(2)) == 2"
        )


@pytest.mark.parametrize("mode", ["ab", "r+b"])
@pytest.mark.parametrize("size", [1, 2_500_000])
def test_preallocate_fallback_preserves_contents(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: str, size: int
) -> None:
    monkeypatch.delattr(os, "posix_fallocate", raising=False)
    path = tmp_path / "wal"
    path.write_bytes(b"frames")
    with path.open(mode) as file:
        preallocate(file.fileno(), size)
    assert path.read_bytes() == b"frames".ljust(size, b"\0")


@pytest.mark.parametrize(
    ("error", "expected"),
    [(0, ["fullfsync"]), (errno.ENOTSUP, ["fullfsync", "fsync"]), (errno.EIO, ["fullfsync", "error"])],
)
def test_sync_file_falls_back_only_if_fullfsync_is_unsupported(
    monkeypatch: pytest.MonkeyPatch, error: int, expected: list[str]
) -> None:
    events = []

    def fake_fcntl(fd: int, command: str) -> None:
        events.append(command)
        if error:
            raise OSError(error, os.strerror(error))

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", "fullfsync", raising=False)
    monkeypatch.setattr(fcntl, "fcntl", fake_fcntl)
    monkeypatch.setattr(os, "fsync", lambda fd: events.append("fsync"))
    try:
        sync_file(0)
    except OSError:
        events.append("error")
    assert events == expected


def test_database_connections_use_fullfsync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    settings = []

    class RecordingConnection(sqlite3.Connection):
        def close(self) -> None:
            settings.append(self.execute("PRAGMA fullfsync").fetchone()[0])
            super().close()

    def connect(path: Path, factory: object = None, **options: Any) -> sqlite3.Connection:
        return RecordingConnection(path, **options)

    monkeypatch.setattr(sqlite3, "connect", connect)
    path = tmp_path / "node.db"
    database.create(path, b"", b"")
    database.write_meta(path, "name", b"")
    database.checkpoint_file(path)
    database.connect(path).close()
    assert settings == [1, 1, 1, 1]


@pytest.mark.parametrize("text", ["os.fsync", "os.fdatasync", "PRAGMA synchronous", '"/proc/'])
def test_platform_dependent_calls_stay_in_one_module(text: str) -> None:
    """A plain fsync passes every test on Linux, but is not durable on macOS."""
    sources = [path for package in ("paxos_twisted", "client", "lab") for path in (ROOT / package).rglob("*.py")]
    allowed = {"portability.py", "memory_limit.py"} if "/proc/" in text else {"portability.py"}
    assert {path.name for path in sources if text in path.read_text()} <= allowed
