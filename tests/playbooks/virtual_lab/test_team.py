"""Ann and Bob maintain one cluster from two checkouts, and share its inventory and encrypted secrets through Git.

The inventory also has a database host and other roles' variables. It names the hosts by SSH aliases, one of which leads
through a forwarded port, so that no `ansible_host` is an address of its host.
"""

import json
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from virtual.plan import LOGIN_USER, Lab

from paxos_twisted_lab.local.ports import allocate_ports
from tests.playbooks.virtual_lab.helpers import ANSIBLE, SUBNET, Run, node_pids, parse_recap

pytestmark = pytest.mark.stage("lab-team")

LAB = Lab.from_subnet(SUBNET, nodes=4)
NODES = ("node1", "node2", "node3")
HOSTS = (*NODES, "monitor")
FOREIGN_HOST = "node4"
GIT = "git", "-c", "user.name=Operator", "-c", "user.email=operator@example.com"


@dataclass
class Operator:
    """An operator with a checkout of the project, and next to it one of the team's repository."""

    run: Run
    home: Path

    @property
    def secrets(self) -> Path:
        return self.home / "deployment/secrets/virtual"

    def shell(self, script: str, code: int = 0) -> str:
        """Run commands in the project's checkout."""
        environment = {
            "ANSIBLE_INVENTORY": "../deployment/inventory",
            "ANSIBLE_VAULT_PASSWORD_FILE": str(self.home.parent / "vault-password"),
            "XDG_RUNTIME_DIR": str(self.home),
        }
        return self.run("sh", "-ec", f"cd {self.home}/project\n{script}", code=code, **environment)

    def play(self, command: str, code: int = 0) -> str:
        """Run a playbook, which must not mention the foreign host."""
        output = self.shell(f"ansible-playbook {command}", code)
        assert "db1" not in output
        return output

    def git(self, repository: str, *args: str) -> str:
        return self.run(*GIT, "-C", str(self.home / repository), *args)

    def push(self) -> None:
        self.git("deployment", "add", "--all")
        self.git("deployment", "commit", "--message", "Update the secrets")
        self.git("deployment", "push", "origin", "HEAD")
        assert not [path for path in self.secrets.glob("*.key") if "PRIVATE KEY" in path.read_text()]

    def pull(self) -> None:
        self.git("deployment", "pull")

    def assert_is_refused(self, command: str, *messages: str) -> None:
        """Check that a playbook fails, and changes neither the hosts nor the team's repository."""
        before = read_hosts(self.run), self.git("deployment", "status", "--porcelain")
        output = self.play(command, code=2)
        assert [message for message in messages if message not in " ".join(output.split())] == [], output
        assert not any(row["changed"] for row in parse_recap(output).values())
        assert (read_hosts(self.run), self.git("deployment", "status", "--porcelain")) == before


def read_hosts(run: Run) -> object:
    """Return the nodes' PIDs, and a listing of the cluster's files that changes whenever one is written."""
    script = "sudo sh -c 'find /etc/paxos* /etc/prometheus/certs /opt/paxos* -maxdepth 2 -printf \"%p %C@\\n\"; true'"
    return node_pids(run), [run("./paxoslab", "ssh", host, script) for host in HOSTS]


@pytest.fixture(scope="module")
def forwarded_port(run: Run) -> Iterator[int]:
    """Yield a local port that leads to the SSH server of node1."""
    run("./paxoslab", "up", "--nodes", "4", "--data-mb", "300")
    (port,) = allocate_ports(1)
    login = (
        "-i",
        str(LAB.key),
        f"-oUserKnownHostsFile={LAB.known_hosts}",
        f"{LOGIN_USER}@{LAB.machine('node1').address}",
    )
    command = "ssh", "-L", f"127.0.0.1:{port}:127.0.0.1:22", *login, "echo; cat"
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as ssh:
        assert ssh.stdout is not None
        ssh.stdout.readline()
        socket.create_connection(("127.0.0.1", port)).close()
        yield port
        ssh.kill()


def write_inventory(directory: Path, ssh_config: Path, forwarded_port: int) -> None:
    lines = [f"User {LOGIN_USER}", f"IdentityFile {LAB.key}", f"UserKnownHostsFile {LAB.known_hosts}"]
    lines += ["Host 127.0.0.1", f"HostKeyAlias {LAB.machine('node1').address}"]
    hosts: dict[str, dict[str, object]] = {}
    for name in HOSTS:
        lines += [f"Host alias-{name}", f"HostName {LAB.machine(name).address}"]
        hosts[name] = {"ansible_host": f"alias-{name}", "paxosnode_address": LAB.machine(name).address}
    ssh_config.write_text("\n".join(lines) + "\n")
    hosts["node1"] |= {"ansible_host": "127.0.0.1", "ansible_port": forwarded_port}
    groups = {
        "databases": {"hosts": {"db1": {"ansible_host": LAB.machine(FOREIGN_HOST).address, "cluster_name": 7}}},
        "paxosnodes": {"hosts": {name: hosts[name] | {"paxosnode_id": int(name[-1])} for name in NODES}},
        "monitoring": {"hosts": {"monitor": hosts["monitor"]}},
        "clients": {"children": {"monitoring": None, "paxosnodes": None}},
    }
    variables = {
        "ansible_become": True,
        "ansible_ssh_common_args": f"-F {ssh_config}",
        "cluster_name": "virtual",
        "cluster_base_port": "standard",
        "cluster_deployment_dir": "..",
        "cluster_build_dir": str(ANSIBLE / ".build"),
        "grafana_install_method": "none",
        "backup_hour": 3,
        "grafana_dashboards": [{"dashboard_id": 1860}],
        "prometheus_alertmanager_config": [{"scheme": "http"}],
        "prometheus_version": "{{ undefined_variable }}",
    }
    (directory / "inventory/group_vars").mkdir(parents=True)
    (directory / "inventory/hosts.yml").write_text(json.dumps(groups))
    (directory / "inventory/group_vars/all.yml").write_text(json.dumps(variables))
    (directory / ".gitignore").write_text("/secrets/*/client/\n/backups/\n/reports/\n")


@pytest.fixture(scope="module")
def ann(run: Run, forwarded_port: int, tmp_path_factory: pytest.TempPathFactory) -> Operator:
    team = tmp_path_factory.mktemp("team")
    (team / "vault-password").write_text("the team's password\n")
    ann = Operator(run, team / "ann")
    for name in run("git", "-C", str(ANSIBLE.parent), "ls-files").splitlines():
        (ann.home / "project" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(ANSIBLE.parent / name, ann.home / "project" / name, follow_symlinks=False)
    for command in ("init",), ("add", "--all", "--force"), ("commit", "--message", "Import the project"):
        ann.git("project", *command)
    run("git", "init", "--bare", str(team / "deployment.git"))
    run("git", "clone", str(team / "deployment.git"), str(ann.home / "deployment"))
    write_inventory(ann.home / "deployment", team / "ssh_config", forwarded_port)
    return ann


@pytest.fixture(scope="module")
def bob(run: Run, ann: Operator) -> Operator:
    """Return the second operator, who joins after Ann has deployed the cluster and encrypted its keys."""
    ann.play("deploy.yml")
    (encrypt,) = re.findall(r"(?m)^ansible-vault encrypt .*", (ANSIBLE.parent / "docs/ansible.md").read_text())
    ann.shell(f"cd ../deployment\n{encrypt}")
    ann.push()
    bob = Operator(run, ann.home.parent / "bob")
    run("git", "clone", str(ann.home / "project"), str(bob.home / "project"))
    run("git", "clone", str(ann.home.parent / "deployment.git"), str(bob.home / "deployment"))
    return bob


@contextmanager
def firewall(run: Run, host: str, verdict: str) -> Iterator[None]:
    """Let a host accept new connections only for SSH."""
    rules = f"type filter hook input priority 0; iif != lo ct state new tcp dport != 22 {verdict};"
    run("./paxoslab", "ssh", host, f"sudo nft 'add table inet firewall; add chain inet firewall input {{ {rules} }}'")
    try:
        yield
    finally:
        run("./paxoslab", "ssh", host, "sudo nft delete table inet firewall")


def test_firewalls_are_found_before_the_first_change(run: Run, ann: Operator) -> None:
    with firewall(run, "node2", "drop"), firewall(run, "node3", "reject with tcp reset"):
        ann.assert_is_refused(
            "deploy.yml",
            "monitor, node1, node3 cannot connect to port 7101, 7201, 7299, 9100 (no response in 5 s)",
            "monitor, node1, node2 cannot connect to port 7101, 7201, 7299, 9100 (Connection refused)",
            "sudo ufw allow 7101,7201,7299,9100/tcp",
        )


def test_address_that_a_host_does_not_have_is_refused(ann: Operator) -> None:
    (ann.home / "floating.yml").write_text("all: {hosts: {node2: {paxosnode_address: 203.0.113.2}}}")
    ann.assert_is_refused(
        "-i ../deployment/inventory -i ../floating.yml deploy.yml",
        "node2: cannot listen on 203.0.113.2",
        f"(it has {LAB.machine('node2').address})",
    )


def test_second_operator_changes_no_host_and_can_use_the_clients(ann: Operator, bob: Operator) -> None:
    output = bob.play("deploy.yml")
    changed_tasks = re.findall(r"TASK \[(?:paxos\.twisted\.)?(.*)\].*\n(?:ok: .*\n)*changed: ", output)
    assert changed_tasks == [
        "cluster : Check the certificates, and issue those that are missing or expiring",  # It marks the encryption.
        "cluster : Write the controller's client configuration",
    ]
    assert "cannot reach the cluster" not in output
    printed = re.search(r"(?s)Vault:[^\n]*\n(.*?)From here:(.*?paxosctl status)", output)
    assert printed is not None
    assert "leader" in bob.shell(printed[1] + printed[2])
    assert bob.git("deployment", "status", "--porcelain") == "?? secrets/virtual/.encrypted/\n"
    bob.push()
    ann.pull()


def test_firewall_that_spares_open_connections_is_found(run: Run, bob: Operator) -> None:
    with firewall(run, "node2", "reject with icmpx admin-prohibited"):
        bob.assert_is_refused("ansible/upgrade.yml", "node3 cannot connect to port 7101, 7201")


def test_invalid_configuration_is_refused(bob: Operator) -> None:
    bob.assert_is_refused("""deploy.yml -e '{"cluster_timeouts": {"phase2": "soon"}}'""", "timeouts.phase2")


def test_old_certificates_are_refused_after_a_renewal(run: Run, ann: Operator, bob: Operator) -> None:
    filler = "/var/lib/paxosnode-virtual/filler"
    run("./paxoslab", "ssh", "node3", f"sudo fallocate --length 200M {filler}")  # deploy.yml would refuse this host.
    bob.play("ansible/renew.yml")
    run("./paxoslab", "ssh", "node3", f"sudo rm {filler}")
    bob.push()
    for command in "deploy.yml", "deploy.yml --limit monitor", "ansible/renew.yml", "failover_test.yml":
        ann.assert_is_refused(command, "operator.crt was issued on", "add -e confirm_older=certificates")
    assert "ahead of this controller" not in ann.play("ansible/backup.yml")
    ann.pull()
    assert "violation" not in ann.play("failover_test.yml -e crash_test_scenarios=leader-killed")
    assert ann.git("deployment", "status", "--porcelain") == ""


def test_revocation_is_undone_only_on_request(run: Run, ann: Operator, bob: Operator) -> None:
    (ann.secrets / "ca.revoked").write_text("node-9\n")
    ann.play("deploy.yml --skip-tags monitoring")
    bob.assert_is_refused("deploy.yml -e confirm_older=certificates", "ca.revoked lists node-9, but yours does not")
    bob.play("deploy.yml --skip-tags monitoring -e confirm_older=revocations")
    assert run("./paxoslab", "ssh", "node1", "sudo find /etc -name ca.revoked") == ""
    (ann.secrets / "ca.revoked").unlink()


def test_older_release_is_installed_only_on_request(ann: Operator, bob: Operator) -> None:
    ann.shell("echo '# A later change.' >> ansible/roles/paxosnode/templates/paxosnode.service.j2")
    ann.git("project", "commit", "--all", "--message", "Change only a role")
    ann.play("ansible/upgrade.yml")
    playbooks = "ansible/upgrade.yml", "ansible/backup.yml", "ansible/replace.yml -e replace_node=node2"
    for command in "deploy.yml", *playbooks:
        bob.assert_is_refused(command, "which the history of cluster_source", "add -e confirm_older=release")
    bob.play("deploy.yml --tags verify")
    bob.play(f"ansible/upgrade.yml -e cluster_source={bob.home}/project")


def test_foreign_host_was_never_contacted(run: Run, bob: Operator) -> None:
    bob.play("ansible/status.yml")
    bob.play("ansible/collect.yml")
    run("./paxoslab", "ssh", "monitor", "sudo paxosctl user add eve && sudo paxosctl user delete eve")
    run("./paxoslab", "ssh", "node1", "sudo touch /var/lib/paxosnode-virtual/data/my.backup")
    output = bob.play("ansible/destroy.yml -e confirm=virtual")
    assert re.findall(r"(?m)^ +(/\S+)$", output.partition("Kept on")[2]) == [
        "/var/lib/paxosnode-virtual/data/my.backup"
    ]
    assert (bob.secrets / "ca.cutoffs").read_text().startswith("eve deleted ")
    assert (bob.secrets / "ca.key").read_text().startswith("$ANSIBLE_VAULT")
    assert "BECOME-SUCCESS" in run("./paxoslab", "ssh", "node2", "sudo journalctl --no-pager")
    assert "BECOME-SUCCESS" not in run("./paxoslab", "ssh", FOREIGN_HOST, "sudo journalctl --no-pager")
