"""What restore.yml decides before it changes a host. Its own tasks run here, on real backups and given facts."""

import json
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

from paxos_twisted.security.ca import issue_certificates
from tests.playbooks.backup_files import truncate, write_backup
from tests.playbooks.test_data_directories import NEW_HOST
from tests.playbooks.test_playbooks import ANSIBLE, find_program, read_yaml, run

pytestmark = pytest.mark.ansible


@dataclass
class Site:
    """One node with an empty data directory, and its controller."""

    directory: Path

    def add_backup(self, place: str, name: str, slot: int) -> Path:
        (self.directory / place).mkdir(exist_ok=True)
        return write_backup(self.directory / place / name, slot=slot, cluster="lab")

    def play(self, tasks: list, *, code: int, is_configured: bool = False, **variables: object) -> str:
        units = {job: f"{job}.service" for job in ("paxos-backup", "paxos-backup-verify")}
        layout = {"manager": "system", "units": units, "unit_dir": f"{self.directory}/units"}
        host = {"ansible_connection": "local", "ansible_python_interpreter": sys.executable, "paxosnode_id": 1}
        host |= {"cluster_cert_dir": f"{self.directory}/secrets", "backup_fetch_dir": f"{self.directory}/controller"}
        host["cluster_layout"] = layout | {"backup_dir": f"{self.directory}/host"}
        host["cluster_machine"] = {"facts": NEW_HOST | {"cluster": "lab" if is_configured else ""}}
        inventory, playbook = self.directory / "hosts.yml", self.directory / "play.yml"
        inventory.write_text(json.dumps({"paxosnodes": {"hosts": {"node1": host | variables}}}))
        playbook.write_text(json.dumps([{"hosts": "all", "gather_facts": False, "tasks": tasks}]))
        return " ".join(run(find_program("ansible-playbook"), "-i", str(inventory), str(playbook), code=code).split())

    def plan(self, **options: object) -> str:
        (play,) = [play for play in read_yaml(ANSIBLE / "restore.yml") if play["name"].startswith("Choose the backup")]
        return self.play(play["tasks"], **options)


@pytest.fixture
def site(tmp_path: Path) -> Site:
    issue_certificates(tmp_path / "secrets", "lab", {1: []})
    return Site(tmp_path)


def test_newest_intact_backup_may_be_on_the_controller(site: Site) -> None:
    site.add_backup("host", "old.backup", slot=5)
    truncated = truncate(site.add_backup("host", "truncated.backup", slot=900))
    (empty := site.directory / "host/empty.backup").touch()
    copy = site.add_backup("controller", "copy.backup", slot=500)
    output = site.plan(code=2)
    assert f"This restores {copy} on the controller, a backup of cluster lab" in output
    assert f"On node1, backups that may be newer are damaged: {truncated}, {empty}" in output


def test_nothing_is_restored_without_an_intact_backup(site: Site) -> None:
    damaged = truncate(site.add_backup("host", "only.backup", slot=5))
    output = site.plan(code=2, confirm="lab")
    assert "There is no intact backup of cluster lab on node1 or the controller" in output
    assert f"these are damaged: {damaged}" in output


def test_only_a_cluster_that_was_never_deployed_needs_no_confirmation(site: Site) -> None:
    """The data directory of a configured node may look empty because its disk is not mounted."""
    file = str(site.add_backup("elsewhere", "named.backup", slot=5))
    site.plan(code=0, paxosnode_restore_from=file)
    assert "-e confirm=lab" in site.plan(code=2, paxosnode_restore_from=file, is_configured=True)


def test_cluster_gets_another_ca_only_on_request(site: Site) -> None:
    options = {"paxosnode_restore_from": str(site.add_backup("elsewhere", "named.backup", slot=5)), "confirm": "lab"}
    options["cluster_cert_dir"] = f"{site.directory}/lost"
    assert "a new CA would lock out all clients" in site.plan(code=2, **options)
    site.plan(code=0, restore_new_ca=True, **options)


def test_record_that_cannot_be_written_does_not_stop_a_deployment(site: Site) -> None:
    load_role = {"import_role": {"name": "cluster", "tasks_from": "cleanup"}, "when": False}
    tasks = read_yaml(ANSIBLE / "roles/paxosnode/tasks/start.yml")
    tasks = [task for task in tasks if "cluster_deployment_record" in str(task)]
    (site.directory / "file").touch()
    output = site.play([load_role, *tasks], code=0, cluster_cert_dir=f"{site.directory}/file/secrets")
    assert "deployed-lab.json cannot be written" in output
