"""The virtual lab on typical workstations: Ubuntu, Docker's firewall policy, and sudo with a password."""

import fcntl
import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from virtual import host
from virtual.plan import LabError

from tests.playbooks.test_inventory_checks import ANSIBLE

# Two labs are routed through the host. Only the first is exempted from the policy; the second acts as the internet.
FORWARDING_SCRIPT = """
import sys
from virtual import network
from virtual.host import run
from virtual.plan import RUN_DIR, Lab

run("mount", "-t", "tmpfs", "tmpfs", "/run")
RUN_DIR.mkdir()
lab, outside = Lab.from_subnet("10.201.0.0/24"), Lab.from_subnet("10.202.0.0/24")
network.make_network(outside)
run("iptables", "-P", "FORWARD", "DROP")
network.make_network(lab)
network.make_network(lab)
network.attach(lab.machines[0])
network.attach(outside.machines[0])
probe = "import socket, errno; s = socket.socket(); s.settimeout(10); "
probe += "print(errno.errorcode[s.connect_ex(('10.202.0.1', 9))])"
print(run("ip", "netns", "exec", lab.machines[0].netns, sys.executable, "-c", probe), end="")
network.remove_network(lab)
print(run("iptables", "-S", "FORWARD"), end="")
"""


def test_debian_keyring_is_required(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host, "DEBIAN_KEYRING", tmp_path / "missing.gpg")
    assert "debian-archive-keyring" in host.missing_packages()


@pytest.mark.requires(root=True)
def test_lab_traffic_passes_a_drop_policy_and_leaves_no_rules() -> None:
    if not all(map(host.find_command, ("iptables", "nft", "ip"))) or not host.can_create_namespaces():
        pytest.skip("requires root, iptables, nftables and iproute2")
    command = ["unshare", "--mount", "--net", sys.executable, "-B", "-c", FORWARDING_SCRIPT]
    output = subprocess.check_output(command, cwd=ANSIBLE, text=True)
    # A refused connection shows that packets were forwarded in both directions.
    assert output.splitlines() == ["ECONNREFUSED", "-P FORWARD DROP"]


@pytest.mark.parametrize("sudo_status", [0, 1])
@pytest.mark.ansible
def test_power_cut_requires_passwordless_sudo(tmp_path: Path, sudo_status: int) -> None:
    ansible = Path(sys.executable).with_name("ansible")
    for name, body in {"id": "echo 1000", "sudo": f"exit {sudo_status}"}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{body}\n")
        (tmp_path / name).chmod(0o755)
    result = subprocess.run(
        [ansible, "-i", "inventories/virtual", "node1", "-m", "debug", "-a", "var=crash_test_power_off_command"],
        cwd=ANSIBLE,
        env=os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=True,
    )
    assert ("power-cut" if sudo_status == 0 else "[]") in result.stdout


@pytest.fixture
def private_apt(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Give the real apt-get an empty system in a directory, with no sources, no hooks and its own locks."""
    for directory in ("etc/apt/apt.conf.d", "var/lib/apt/lists/partial", "var/cache/apt/archives/partial", "dpkg"):
        (tmp_path / directory).mkdir(parents=True)
    for name in ("etc/apt/sources.list", "dpkg/status"):
        (tmp_path / name).touch()
    (tmp_path / "apt.conf").write_text(f'Dir "{tmp_path}/"; Dir::State::status "{tmp_path}/dpkg/status";\n')
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "apt.conf"))
    monkeypatch.setattr(host, "missing_packages", lambda: ["no-such-package"])
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    return tmp_path


@pytest.mark.requires("apt-get")
@pytest.mark.parametrize("lock", ["var/lib/apt/lists/lock", "dpkg/lock-frontend"])
def test_installation_waits_until_apt_is_free(
    private_apt: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], lock: str
) -> None:
    with (private_apt / lock).open("w") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        monkeypatch.setattr(host, "time", SimpleNamespace(monotonic=lambda: 0, sleep=lambda _: file.close()))
        # Only an installation that got past both locks looks for the package. That error is not retried.
        with pytest.raises(LabError, match="Unable to locate package"):
            host.install_packages()
    assert "Waiting for another program" in capsys.readouterr().out


@pytest.mark.requires("apt-get")
def test_installation_names_the_lock_that_it_gave_up_on(private_apt: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host, "APT_LOCK_TIMEOUT_S", 0)
    with (private_apt / "var/lib/apt/lists/lock").open("w") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        with pytest.raises(LabError, match=f"held by process {os.getpid()}"):
            host.install_packages()
