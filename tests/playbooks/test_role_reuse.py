"""The roles work from a playbook outside this repository."""

import re
import sys
from pathlib import Path

import pytest
import yaml

from tests.playbooks.test_playbooks import ANSIBLE, find_program, run


@pytest.mark.ansible
def test_roles_find_their_files_from_an_external_playbook(tmp_path: Path) -> None:
    node = {
        "ansible_connection": "local",
        "ansible_python_interpreter": sys.executable,
        "ansible_host": "10.0.0.1",
        "paxosnode_id": 1,
        "cluster_base_port": "standard",
    }
    play = {
        "hosts": "all",
        "vars": {
            "cluster_security": "plaintext",
            "cluster_release": {"release": "0123456789ab"},
        },
        "roles": ["bankclient", "paxosnode"],
        "tasks": [{"debug": {"var": name}} for name in ("cluster_cert_dir", "cluster_source")],
    }
    (tmp_path / "hosts.yml").write_text(yaml.safe_dump({"paxosnodes": {"hosts": {"node1": node}}}))
    (tmp_path / "site.yml").write_text(yaml.safe_dump([play]))
    args = ("--check", "--diff", "-i", str(tmp_path / "hosts.yml"), str(tmp_path / "site.yml"))
    output = run(find_program("ansible-playbook"), *args, code=0)
    assert "+bench_metrics_port: 7299" in output
    assert '+  - {id: 1, address: "10.0.0.1:7101"' in output
    assert re.search(r"\+ExecStart=/\S+/0123456789ab/bin/", output)
    assert f"cluster_cert_dir: {tmp_path}/.paxos/secrets/lab\n" in output
    assert f"cluster_source: {ANSIBLE.parent}\n" in output
