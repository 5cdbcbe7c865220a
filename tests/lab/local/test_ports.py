"""Ports for nodes on this machine: whoever asks, nobody gets another's."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from paxos_twisted_lab.local import ports
from paxos_twisted_lab.local.ports import are_free, free_ports

pytestmark = pytest.mark.integration  # clusters of other tests must not start meanwhile

ASK_OFTEN = "from paxos_twisted_lab.local.ports import free_ports\nfor _ in range(100): print(*free_ports(6))"


@pytest.fixture
def last_given(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The file that says it, for this test alone."""
    path = tmp_path / "port"
    monkeypatch.setattr(ports, "LAST_GIVEN", path)
    return path


def test_a_port_is_given_once_though_nobody_listens_on_it_yet() -> None:
    """Two clusters may start at the same time, or one while a node of another is down."""
    programs = [subprocess.Popen([sys.executable, "-c", ASK_OFTEN], stdout=subprocess.PIPE, text=True) for _ in "1234"]
    given = [port for program in programs for port in program.communicate(timeout=60)[0].split()]
    assert len(given) == 4 * 100 * 6
    assert len(set(given)) == len(given)


@pytest.mark.parametrize("last", ["", "abc", "00000", "09999", "32767", "99999"])
def test_ports_are_free_whatever_the_file_says(last: str, last_given: Path) -> None:
    last_given.write_text(last)
    first, second = free_ports(3), free_ports(3)
    assert are_free(first + second)
    assert len({*first, *second}) == 6


def test_a_port_with_a_listener_is_passed_over(last_given: Path) -> None:
    (port,) = free_ports(1)
    with socket.create_server(("127.0.0.1", port)):
        last_given.write_text(f"{port - 1:05}")
        assert port not in free_ports(1)
    last_given.write_text(f"{port - 1:05}")
    assert free_ports(1) == [port]


@pytest.mark.parametrize(
    "trouble", ["others may write there", "it cannot be made", "its file leads elsewhere", "no home"]
)
def test_ports_are_given_whatever_others_do_to_the_users_folder(
    trouble: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    folder = tmp_path / "paxos-twisted"
    elsewhere = tmp_path / "elsewhere"
    elsewhere.write_text("theirs")
    if trouble == "no home":
        monkeypatch.setenv("XDG_STATE_HOME", "~nobody-of-this-name")
    elif trouble == "it cannot be made":
        folder.write_text("")
    else:
        folder.mkdir(mode=0o700)
        if trouble == "others may write there":
            folder.chmod(0o777)
        else:
            (folder / ports.LAST_GIVEN).symlink_to(elsewhere)
    assert are_free(free_ports(2))
    assert elsewhere.read_text() == "theirs"
