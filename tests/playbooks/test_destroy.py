"""destroy.yml removes the files that the playbooks and the services have created, and no others."""

import json
import os

import pytest

from paxos_twisted.security.ca import issue_certificates
from paxos_twisted.server.web.audit import AUDIT_FILE
from paxos_twisted.storage import directory, member_cache
from tests.playbooks.test_inventory_checks import load_module
from tests.playbooks.test_playbooks import ANSIBLE, find_program, read_yaml, run

pytestmark = pytest.mark.ansible


def create(root, *names):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch()


def list_files(root):
    return sorted(str(path.relative_to(root)) for path in root.rglob("*") if not path.is_dir() or path.is_symlink())


@pytest.fixture
def remover_class():
    pytest.importorskip("ansible.module_utils.basic")
    return load_module(ANSIBLE / "plugins/modules/paxos_remove.py").Remover


def test_every_file_of_a_data_directory_is_listed():
    names = {
        value for module in (directory, member_cache) for key, value in vars(module).items() if key[-5:] == "_FILE"
    }
    assert names | {AUDIT_FILE} <= set(read_yaml(ANSIBLE / "vars/installed_files.yml")["destroy_data_files"])


def test_only_matching_files_are_removed(remover_class, tmp_path):
    root = tmp_path / "root"
    theirs = ["data-1/notes", "data-2", "lib/certs/ca.key", "lib/x/a.backup", "lib/x/a.jsonl", "lock/file", "mine/lock"]
    create(root, *theirs, "data-1/lock", "data-3/lock", "lib/x/y/z.py", ".new-abcd_123/cluster.yml")
    create(tmp_path, "elsewhere/lock")
    (root / "data-4").symlink_to(tmp_path / "elsewhere")
    (root / "lib/link").symlink_to(tmp_path / "elsewhere")
    before = list_files(root)
    results = []
    for is_dry_run in True, False:
        assert list_files(root) == before
        remover = remover_class([str(root / "lib/certs")], is_dry_run=is_dry_run)
        results.append(remover.clear(str(root), ["data-*/lock", "lib/**", "lock"]))
    assert list_files(root) == sorted([*theirs, "data-4"])
    assert list_files(tmp_path / "elsewhere") == ["lock"]
    assert not (root / "data-3").exists()
    kept = "data-1/notes", "data-2", "data-4", "lib/certs", "lib/x/a.backup", "lib/x/a.jsonl", "lock", "mine"
    assert results == 2 * [[str(root / name) for name in kept]]


def test_linked_data_directory_is_emptied(remover_class, tmp_path):
    create(tmp_path, "disk/node.db")
    (tmp_path / "data").symlink_to(tmp_path / "disk")
    assert remover_class([], is_dry_run=False).clear(str(tmp_path / "data"), ["node.db"]) == [str(tmp_path / "data")]
    assert os.listdir(tmp_path / "disk") == []


def test_confirmation_lists_the_secrets_that_would_be_deleted(tmp_path):
    issue_certificates(tmp_path, "lab", {1: []})
    create(tmp_path, "shop.token")
    before = list_files(tmp_path)
    variables = json.dumps({"destroy_secrets": "yes", "cluster_cert_dir": str(tmp_path)})
    output = run(find_program("ansible-playbook"), "-i", "inventories/virtual", "destroy.yml", "-e", variables, code=2)
    assert f"deletes these files in {tmp_path}: node-1.key, node-1.crt, operator.key" in " ".join(output.split())
    assert "shop.token" not in output
    assert list_files(tmp_path) == before
