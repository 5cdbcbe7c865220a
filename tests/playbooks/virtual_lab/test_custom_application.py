"""Deploy and upgrade an application from outside the repository."""

import json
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

    def add(self, name: str, by: int = 1) -> int:
        return super().add(name, 2 * by)
"""


def test_external_application_is_deployed_and_upgraded_under_load(run: Run, tmp_path: Path) -> None:
    source = Path(shutil.copy(ANSIBLE.parent / "examples" / "counter.py", tmp_path))
    variables = ("-e", f"cluster_application=counter cluster_application_source={source}")
    add = "sudo -i paxosclient counter add visits 10"
    run(*playbook("deploy", "--skip-tags", "monitoring", *variables))
    assert "10" in run("./paxoslab", "ssh", "monitor", add).splitlines()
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
    settings = {"cluster_application": "counter", "cluster_application_source": str(source)}
    (tmp_path / "settings.yml").write_text(json.dumps({"all": {"vars": settings}}))
    inventory = "-i", str(tmp_path / "settings.yml")
    run(*playbook("upgrade", *inventory))

    run(*git, "checkout", "HEAD~")
    assert "which the history of cluster_application_source" in attempt_upgrade(run, *inventory)
    run(*playbook("upgrade", *inventory, "-e", f"cluster_application_source={source}"))
