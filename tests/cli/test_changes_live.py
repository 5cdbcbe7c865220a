"""Commands say what they have replaced or removed, and keep working when their credentials change."""

import re
import shutil

import pytest

from paxos_twisted.admin.admin_client import NodeError, NodeRejectedError, make_admin_clients
from paxos_twisted.config.config import load
from paxos_twisted.statemachine.users import TOKENS_MAX
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cli.test_config_commands import invoke
from tests.relaxed_timeouts import RELAXED_CONFIG

pytestmark = pytest.mark.stage("core")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LocalCluster.create(tmp_path_factory.mktemp("cluster"), extra_config=RELAXED_CONFIG) as cluster:
        cluster.start()
        cluster.wait_ready()
        yield cluster


@pytest.fixture
def ctl(cluster):
    def ctl(*args, code=0):
        result = invoke("-c", cluster.config_path, "--timeout", "30s", *args, env={"COLUMNS": "80"})
        assert result.exit_code == code, result.output
        return result

    return ctl


def test_user_changes_are_printed(ctl):
    assert ctl("user", "add", "ann", "--permission", "account 1").stderr == "created user ann with 'account 1'\n"
    assert "nothing has changed" in ctl("user", "add", "ann", "--permission", "account 1").stderr
    replaced = ctl("user", "add", "ann", "--permission", "observe").stderr
    assert replaced == "replaced the permissions of ann: now 'observe', previously 'account 1'\n"
    assert "now 64 MiB, previously 256 MiB" in ctl("user", "set-quota", "ann", "--mib", 64).stderr
    assert "revoked" in ctl("user", "revoke-credentials", "ann").stderr
    assert "deleted user ann, who had 'observe'" in ctl("user", "delete", "ann").stderr
    assert "already deleted" in ctl("user", "delete", "ann").stderr


def test_displaced_token_is_printed(ctl):
    ctl("user", "add", "ben")
    assert not any(ctl("user", "token", "ben").stderr for _ in range(TOKENS_MAX))
    result = ctl("user", "token", "ben")
    assert re.fullmatch(r"ben:\S+\n", result.stdout)
    assert "revoked the one that would have expired" in result.stderr


def test_unknown_permission_is_refused_before_it_is_logged(cluster, ctl):
    result = ctl("user", "add", "cleo", "--permission", "observe", "--permission", "acount 1", code=1)
    assert "permission 'acount 1' is unknown" in result.stderr
    with pytest.raises(NodeRejectedError, match="permission 1 is unknown"):
        cluster.apis[cluster.leader()].post("users", {"kind": "set", "name": "cleo", "permissions": ["read x"]})
    assert "cleo" not in ctl("log").stdout + ctl("user", "list").stdout


def test_replaced_faults_and_settings_are_printed(ctl):
    assert not ctl("fault", 1, "set", "1->2 delay=1ms").stderr
    assert "node 1: removed 1->2 delay=1ms" in ctl("fault", 1, "set", "1->3 delay=1ms").stderr
    assert ctl("fault", "all", "clear").stderr == "node 1: removed 1->3 delay=1ms\n"
    assert "previously 10000000" in ctl("settings", "set", "--session-ttl-slots", 9_000_000).stderr


@pytest.mark.parametrize("rule", ["2->3 partition", "2<->3 loss=0.5", "2->1 delay=1ms"])
def test_fault_that_the_node_cannot_apply_is_refused(ctl, rule):
    assert "would have no effect" in ctl("fault", 1, "set", rule, code=2).stderr


@pytest.mark.parametrize("command", ["audit", "events", "member list", "cert list"])
def test_every_time_has_its_offset(ctl, command):
    ctl("snapshot")
    times = re.findall(r"\S*T?\d\d:\d\d\S*", ctl(*command.split()).stdout.replace("127.0.0.1:", ""))
    assert times
    assert all(re.fullmatch(r"\d{4}-\d\d-\d\dT[\d:.]+[+-]\d\d:\d\d", each) for each in times), times


def test_recording_names_the_replaced_file_and_the_missing_node(cluster, tmp_path):
    config = (
        shutil.copytree(cluster.directory, tmp_path / "copy", ignore=shutil.ignore_patterns("data")) / "cluster.yml"
    )
    config.write_text(config.read_text().replace(str(cluster.config.node(3).http), "127.0.0.1:1"))
    (file := tmp_path / "page.html").touch()
    output = invoke("-c", config, "--timeout", "30s", "export-recording", file).stderr
    assert "Replaced" in output
    assert "node 3: 127.0.0.1:1: connection refused" in output


def test_failure_to_load_credentials_is_not_kept(cluster, tmp_path):
    certs = shutil.copytree(cluster.config.cert_dir, tmp_path / "certs")
    shutil.copy(certs / "node-1.key", certs / "operator.key")
    api = make_admin_clients(load(shutil.copy(cluster.config_path, tmp_path)), 30)[1]
    with pytest.raises(NodeError, match=r"operator\.key does not match"):
        api.status()
    shutil.copy(cluster.config.cert_dir / "operator.key", certs)
    assert api.status().node == 1
