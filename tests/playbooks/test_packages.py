"""The choice between a distribution's package and a standalone server, with real apt and a private package database."""

import subprocess
from pathlib import Path

import pytest

from tests.playbooks.test_inventory_checks import load_module
from tests.playbooks.test_playbooks import ANSIBLE

pytestmark = [pytest.mark.stage("checks"), pytest.mark.requires("apt-get", "dpkg-query")]

facts = load_module(ANSIBLE / "plugins/modules/paxos_facts.py")

UBUNTU_22_04 = "2.31.2+ds1-1ubuntu1.22.04.3"
DEBIAN_12 = "2.42.0+ds-5+deb12u1"


def offer(directory: Path, monkeypatch: pytest.MonkeyPatch, installed: str | None, offered: str | None) -> None:
    """Give apt and dpkg a database with these versions of Prometheus, and with a package that has a similar name."""

    def describe(name: str, version: str | None, line: str) -> str:
        fields = f"Version: {version}\nArchitecture: all\nMaintainer: a\nDescription: a\n{line}"
        return f"Package: {name}\n{fields}\n\n" if version else ""

    (directory / "lists/partial").mkdir(parents=True)
    (directory / "status").write_text(describe("prometheus", installed, "Status: install ok installed"))
    (directory / "Packages").write_text(
        describe("prometheus", offered, "Filename: a.deb") + describe("prometheus-extra", "9.0", "Filename: b.deb")
    )
    (directory / "sources.list").write_text(f"deb [trusted=yes] file:{directory} ./\n")
    (directory / "apt.conf").write_text(
        f'Dir::Etc "{directory}"; Dir::State "{directory}"; Dir::State::status "{directory}/status";\n'
        f'Dir::Cache "{directory}"; APT::Sandbox::User "root";\n'
    )
    monkeypatch.setenv("APT_CONFIG", str(directory / "apt.conf"))
    monkeypatch.setenv("DPKG_ADMINDIR", str(directory))
    monkeypatch.setenv("LANGUAGE", "de")
    subprocess.run(["apt-get", "update"], check=True, capture_output=True)


@pytest.mark.parametrize(
    ("installed", "offered", "state", "version"),
    [
        (None, DEBIAN_12, "available", DEBIAN_12),
        (None, "2.100.0-1", "available", "2.100.0-1"),
        (None, UBUNTU_22_04, "too old", UBUNTU_22_04),
        (None, "3:2.31-1", "too old", "3:2.31-1"),
        (None, None, "unknown", ""),
        (DEBIAN_12, None, "installed", DEBIAN_12),
        (UBUNTU_22_04, DEBIAN_12, "available", DEBIAN_12),
        (UBUNTU_22_04, None, "too old", UBUNTU_22_04),
    ],
)
def test_package_is_compared_with_the_minimum(tmp_path, monkeypatch, installed, offered, state, version) -> None:
    offer(tmp_path, monkeypatch, installed, offered)
    package = facts.inspect_package(*facts.PACKAGES["prometheus"])
    assert (package["state"], package["version"]) == (state, version)


@pytest.mark.requires(root=True)
@pytest.mark.parametrize(
    ("offered", "owner", "is_used"),
    [(DEBIAN_12, "", True), (None, "", True), (UBUNTU_22_04, "", False), (UBUNTU_22_04, "choice", True)],
    ids=["recent", "decided after an update", "too old", "already in use"],
)
def test_old_package_is_not_chosen_for_a_new_server(tmp_path, monkeypatch, offered, owner, is_used) -> None:
    offer(tmp_path, monkeypatch, None, offered)
    monkeypatch.setattr(facts, "find_package_owners", lambda: dict.fromkeys(facts.MONITORING_SERVICES, owner))
    host = facts.inspect_host("choice", "", "", "", "", "~", trusted_accounts=[], programs=[], is_monitor=True)
    assert host["use_packages"]["prometheus"] == is_used
