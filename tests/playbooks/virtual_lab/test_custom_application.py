"""Deploy and upgrade an application from outside the repository."""

import json
import re
import shutil
from pathlib import Path

import pytest

from tests.playbooks.virtual_lab.helpers import (
    ANSIBLE,
    Run,
    attempt_upgrade,
    playbook,
)

pytestmark = pytest.mark.stage("lab-applications")

COUNTER_V2 = """
class DoublingCounter(Counter):
    version = 2

    def add(self, name: str, by: int = 1, factor: int = 2) -> int:
        return super().add(name, factor * by)

    def read(self, name: str, default: int = 0) -> int:
        return self.totals.get(name, default)
"""
"""A version that changes every signature, so that the test load needs the earlier ones until it is finalized."""


def test_external_application_is_deployed_and_upgraded_under_load(run: Run, tmp_path: Path) -> None:
    source = Path(shutil.copy(ANSIBLE.parent / "examples" / "counter.py", tmp_path))
    variables: tuple[str, ...] = ("-e", f"cluster_application=counter cluster_application_source={source}")
    add = "sudo -i paxosclient counter add visits 10"
    run(*playbook("deploy", "--skip-tags", "monitoring", *variables))
    assert "10" in run("./paxoslab", "ssh", "monitor", add).splitlines()
    for name in "upgrade", "renew", "failover_test":
        assert "confirm_load=virtual" in run(*playbook(name, *variables), code=2)
    variables += ("-e", "confirm_load=virtual")
    original = source.read_text()
    source.write_text(f"from paxos_twisted.api import Removed\n{original}")
    assert "Adapt counter to this release" in attempt_upgrade(run, *variables)
    source.write_text(f"{original}    edited = True\n")
    assert "harmless_edits" in attempt_upgrade(run, *variables)
    source.write_text(original + COUNTER_V2)
    run(*playbook("upgrade", "-e", "upgrade_finalize=yes", *variables))
    assert "30" in run("./paxoslab", "ssh", "monitor", add).splitlines()


def test_application_from_an_outdated_checkout_is_refused(run: Run, tmp_path: Path) -> None:
    source = tmp_path / "counter.py"
    source.write_text((ANSIBLE.parent / "examples" / "counter.py").read_text() + COUNTER_V2)
    git = "git", "-C", str(tmp_path), "-c", "user.name=Operator", "-c", "user.email=operator@example.com"
    for command in ("init",), ("add", source.name), ("commit", "--message", "Add the counter"):
        run(*git, *command)
    source.write_text(f"# A later change.\n{source.read_text()}")
    run(*git, "commit", "--all", "--message", "Change the counter")
    settings = {"cluster_application": "counter", "cluster_application_source": str(source), "confirm_load": "virtual"}
    (tmp_path / "settings.yml").write_text(json.dumps({"all": {"vars": settings}}))
    inventory = "-i", str(tmp_path / "settings.yml")
    run(*playbook("upgrade", *inventory))

    run(*git, "checkout", "HEAD~")
    assert "which the history of cluster_application_source" in attempt_upgrade(run, *inventory)
    run(*playbook("upgrade", *inventory, "-e", f"cluster_application_source={source}"))


LEDGER_PROJECT = """
[build-system]
requires = ["hatchling"]
build-backend = "hatchling.build"

[project]
name = "acme"
version = "1"
dependencies = ["paxos-twisted", "regex"]  # The latter has a wheel for each platform.
"""

LEDGER = """
from dataclasses import dataclass

import regex

from paxos_twisted.api import Application, Table, command, query, replace

from .limits import NAME_MAX


@dataclass(frozen=True)
class Account:
    cents: int


class Ledger(Application):
    def __init__(self) -> None:
        self.accounts = Table("accounts", str, Account)

    @command
    def deposit(self, name: str, cents: int) -> int:
        if name == "poison":
            raise MemoryError
        name = regex.sub(r"\\s", "", name)[:NAME_MAX]
        account = self.accounts.get(name, Account(0))
        self.accounts[name] = replace(account, cents=account.cents + cents)
        return account.cents + cents
"""

LEDGER_V2 = """

@dataclass(frozen=True)
class AccountV2(Account):
    tier: str = "new"


class LedgerV2(Ledger):
    version = 2

    def __init__(self) -> None:
        super().__init__()
        self.accounts_v2 = self.accounts.extend_rows(AccountV2)
        self.by_tier = self.accounts_v2.add_index("tier", "cents")

    def on_upgrade(self) -> None:
        for name, account in self.accounts_v2.items():
            self.accounts_v2[name] = replace(account, tier="gold" if name == "ann" else "basic")

    @query
    def richest(self, tier: str) -> list[tuple[str, AccountV2]]:
        return list(self.by_tier.scan(prefix=tier, reverse=True, limit=3))
"""


def test_package_is_deployed_with_its_dependencies_repaired_while_down_and_upgraded(run: Run, tmp_path: Path) -> None:
    module = tmp_path / "acme" / "ledger.py"
    module.parent.mkdir()
    (tmp_path / "pyproject.toml").write_text(LEDGER_PROJECT)
    module.with_name("__init__.py").touch()
    module.with_name("limits.py").write_text("NAME_MAX = 20\n")
    module.write_text(LEDGER)
    variables = ("-e", f"cluster_application=acme.ledger cluster_application_source={tmp_path} confirm_load=virtual")

    def call(arguments: str, code: int = 0) -> str:
        return run("./paxoslab", "ssh", "monitor", f"sudo -i paxosclient acme.ledger {arguments}", code=code)

    run(*playbook("destroy", "-e", "confirm=virtual"))
    run(*playbook("deploy", "--skip-tags", "monitoring", *variables))
    assert "10" in call("deposit ann 10").splitlines()

    call("--timeout 5s deposit poison 1", code=4)
    repaired = LEDGER.replace("raise MemoryError", "raise ValueError")
    module.write_text(repaired)
    refusal = run(*playbook("upgrade", "-e", "paxosnode_ready_timeout=10", *variables), code=2)
    entry = re.search(r"harmless_edits = \{.*?\}", refusal.replace("\\", ""))
    assert entry is not None, refusal
    repaired += f"\n    {entry[0]}\n"
    module.write_text(repaired)
    run(*playbook("upgrade", *variables))
    assert "30" in call("deposit ann 20").splitlines()

    module.write_text(repaired + LEDGER_V2)
    run(*playbook("upgrade", "-e", "upgrade_finalize=yes", *variables))
    assert '[["ann", {"cents": 30, "tier": "gold"}]]' in call("richest gold")
