"""The playbooks repeat a real node's warning that its memory is too small for the state quota."""

import sys
from pathlib import Path

import pytest
import yaml

from paxos_twisted.common.limits import STATE_QUOTA_MIB_MAX, estimate_memory_mib
from paxos_twisted.common.memory_limit import find_memory_limit
from paxos_twisted.server.memory import MIB
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output
from tests.playbooks.test_playbooks import ANSIBLE, find_program, run


@pytest.mark.ansible
def test_playbooks_warn_once_the_quota_exceeds_the_memory(tmp_path: Path) -> None:
    limit = find_memory_limit()
    assert limit is not None
    is_host_too_small = limit.size_bytes < estimate_memory_mib(STATE_QUOTA_MIB_MAX) * MIB

    with LocalCluster.create(tmp_path / "cluster", nodes=1, extra_config="state_quota_mib: 1") as cluster:
        cluster.start()
        cluster.wait_ready()
        play = {
            "hosts": "localhost",
            "gather_facts": False,
            "vars": {
                "ansible_python_interpreter": sys.executable,
                "paxosnode_api_url": f"https://{cluster.config.node(1).http}",
                "paxosnode_cert": str(cluster.config.cert_dir / "node-1.crt"),
                "paxosnode_key": str(cluster.config.cert_dir / "node-1.key"),
                "cluster_machine": {"facts": {"is_root": False}},
            },
            "tasks": [{"import_tasks": str(ANSIBLE / "roles/paxosnode/tasks/verify.yml")}],
        }
        (tmp_path / "site.yml").write_text(yaml.safe_dump([play]))

        def has_warned() -> bool:
            output = run(
                find_program("ansible-playbook"), "-i", "localhost,", "-c", "local", str(tmp_path / "site.yml"), code=0
            )
            return "not enough memory for the state quota" in " ".join(output.split())

        assert not has_warned()
        check_output(
            "paxosctl", "--config", cluster.config_path, "settings", "set", "--state-quota-mib", STATE_QUOTA_MIB_MAX
        )
        assert has_warned() == is_host_too_small
    assert not has_warned(), "a node that does not answer must not fail the play"
