"""Tests for port allocation across processes."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from paxos_twisted_lab.local import ports
from paxos_twisted_lab.local.ports import allocate_ports, are_free

pytestmark = pytest.mark.integration  # Other tests must not start clusters at the same time.

ALLOCATE_SCRIPT = (
    "from paxos_twisted_lab.local.ports import allocate_ports\nfor _ in range(100): print(*allocate_ports(6))"
)


@pytest.fixture
def cursor_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Redirect the allocator to a private cursor file, and return its path."""
    path = tmp_path / "port"
    monkeypatch.setattr(ports, "CURSOR_FILE", path)
    return path


def test_concurrent_processes_receive_distinct_ports() -> None:
    """Ports must be distinct even though nothing is listening on them yet."""
    processes = [
        subprocess.Popen([sys.executable, "-c", ALLOCATE_SCRIPT], stdout=subprocess.PIPE, text=True) for _ in "1234"
    ]
    allocated = [port for process in processes for port in process.communicate(timeout=60)[0].split()]
    assert len(allocated) == 4 * 100 * 6
    assert len(set(allocated)) == len(allocated)


@pytest.mark.parametrize("contents", ["", "abc", "00000", "09999", "32767", "99999"])
def test_allocation_tolerates_any_cursor_file_contents(contents: str, cursor_file: Path) -> None:
    cursor_file.write_text(contents)
    first, second = allocate_ports(3), allocate_ports(3)
    assert are_free(first + second)
    assert len({*first, *second}) == 6


def test_port_in_use_is_skipped(cursor_file: Path) -> None:
    (port,) = allocate_ports(1)
    with socket.create_server(("127.0.0.1", port)):
        cursor_file.write_text(f"{port - 1:05}")
        assert port not in allocate_ports(1)
    cursor_file.write_text(f"{port - 1:05}")
    assert allocate_ports(1) == [port]


@pytest.mark.parametrize("problem", ["world-writable", "not a directory", "symlinked cursor", "no home"])
def test_allocation_tolerates_unsafe_state_directory(
    problem: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    directory = tmp_path / "paxos-twisted"
    symlink_target = tmp_path / "elsewhere"
    symlink_target.write_text("untouched")
    if problem == "no home":
        monkeypatch.setenv("XDG_STATE_HOME", "~no-such-user")
    elif problem == "not a directory":
        directory.write_text("")
    else:
        directory.mkdir(mode=0o700)
        if problem == "world-writable":
            directory.chmod(0o777)
        else:
            (directory / ports.CURSOR_FILE).symlink_to(symlink_target)
    assert are_free(allocate_ports(2))
    assert symlink_target.read_text() == "untouched"
