"""A student without sudo, whose controller reaches only port 22 of a jump host.

The student's login shell is tcsh, its startup file prints text, and all machines name a proxy that refuses connections.
The lab's monitor is the jump host, and is not in the inventory.
"""

import base64
import json
import re
import shlex
import socket
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from tests.playbooks.virtual_lab.helpers import SUBNET, Run
from tests.playbooks.virtual_lab.test_shared_hosts import (
    LAB,
    NODES,
    STANDALONE_BINARIES,
    UNPACK_PROGRAMS,
    Group,
    assert_nothing_is_left,
    make_archive,
    run_as_root,
)
from tests.test_doc_examples import ROOT, SCRIPT_PREAMBLE, parse_blocks

pytestmark = pytest.mark.stage("lab-shared")

JUMP_HOST = LAB.machine("monitor").address
PROXY = "http://127.0.0.1:1"

PREPARE_HOST = """
apt-get -qq update && apt-get -qq install --no-install-recommends tcsh
useradd --create-home --shell /usr/bin/tcsh carol
cp -r ~lab/.ssh ~carol && echo 'echo Welcome' > ~carol/.cshrc && chown -R carol: ~carol
echo Port 22 >> /etc/ssh/sshd_config && echo Port 2222 >> /etc/ssh/sshd_config && systemctl restart ssh
"""

# The chain is in the lab's table, so it is removed with the lab.
FIREWALL = f"""
table ip {LAB.table} {{
    chain campus_out {{
        type filter hook output priority 0
        ip daddr {JUMP_HOST} tcp dport 22 accept
        ip daddr {SUBNET} meta l4proto tcp drop
    }}
}}
"""


@contextmanager
def firewall() -> Iterator[None]:
    """Block all TCP connections between the controller and the lab, except SSH to the jump host."""
    subprocess.run(["nft", "--file", "-"], input=FIREWALL, text=True, check=True)
    try:
        with pytest.raises(TimeoutError):
            socket.create_connection((LAB.machine("node1").address, 22), 0.5)
        yield
    finally:
        subprocess.run(["nft", "flush", "chain", "ip", LAB.table, "campus_out"], check=True)


@pytest.fixture(scope="module")
def carol(run: Run, tmp_path_factory: pytest.TempPathFactory) -> Group:
    directory = tmp_path_factory.mktemp("carol")
    for host in NODES:
        run_as_root(run, host, PREPARE_HOST + (UNPACK_PROGRAMS if host == "node1" else ""))
        run_as_root(run, host, f"printf '%s_proxy={PROXY}\\n' http https >> /etc/environment")
    (directory / "ssh_config").write_text(
        f"UserKnownHostsFile {LAB.known_hosts}\nHost jump\nHostName {JUMP_HOST}\nUser lab\nIdentityFile {LAB.key}\n"
    )
    grafana = make_archive("grafana", Path(__file__).parents[1] / "fake_grafana.py", "bin/grafana", directory)
    variables: dict[str, Any] = STANDALONE_BINARIES | grafana | {"grafana_install_method": "standalone"}
    return Group.create(
        run,
        "carol",
        directory,
        ansible_ssh_common_args=f"-F {directory}/ssh_config -o ProxyJump=jump",
        ansible_port=2222,
        cluster_monitoring_loopback=True,
        cluster_profile="lab",
        crash_test_report_dir=str(directory / "out"),
        **variables,
    )


@pytest.fixture(scope="module")
def summary(carol: Group) -> str:
    with firewall():
        return carol.play("deploy")


def fetch_json(url: str | urllib.request.Request) -> Any:
    with urllib.request.urlopen(url, timeout=60) as response:
        return json.load(response)


def assert_printed_login_is_required(run: Run, summary: str, grafana_url: str) -> None:
    with pytest.raises(urllib.error.HTTPError, match="401") as refusal:
        fetch_json(f"{grafana_url}/api/search")
    refusal.value.close()
    (command,) = re.findall(r"Log in as admin. To see the password, run: (.*)", summary)
    login = base64.b64encode(f"admin:{run('sh', '-c', command).strip()}".encode()).decode()
    request = urllib.request.Request(f"{grafana_url}/api/short-urls", headers={"Authorization": f"Basic {login}"})
    assert fetch_json(request)["url"].startswith(f"{grafana_url}/")


def test_monitoring_listens_only_on_loopback(run: Run, summary: str) -> None:
    ports = re.findall(r"-L 127\.0\.0\.1:\d+:127\.0\.0\.1:(\d+)", summary)
    assert len(ports) == 2
    listeners = run_as_root(run, "node1", "ss -Hlnt")
    for port in ports:
        assert re.findall(rf"(\S+):{port}\b", listeners) == ["127.0.0.1"]


def test_bank_demonstration_works_through_the_printed_tunnel(run: Run, carol: Group, summary: str) -> None:
    (tunnel,) = re.findall(r"cannot reach the cluster directly.*\n +(ssh .*)", summary)
    printed = dict(re.findall(r"(Grafana|Prometheus|Benchmark): +(.*)", summary))
    script = "".join(block.text for block in parse_blocks(ROOT / "docs" / "bank-demonstration.md"))
    script = re.sub(r"\$PWD\S*/\.secrets/lab-lab", str(carol.directory / "secrets"), script)
    # The first deployment has filled the controller's cache of wheels, so it needs no working proxy.
    run = partial(run, ANSIBLE_INVENTORY=str(carol.directory / "hosts.json"), http_proxy=PROXY, https_proxy=PROXY)

    def count_requests() -> list[float]:
        query = urlencode({"query": "max_over_time(bankclient_request_duration_seconds_count[1h])"})
        result = fetch_json(f"{printed['Prometheus']}/api/v1/query?{query}")["data"]["result"]
        return sorted(float(series["value"][1]) for series in result)

    with firewall(), subprocess.Popen(shlex.split(tunnel)) as ssh:
        try:
            output = run("bash", "-c", f"exec 2>&1\ncd {ROOT}\n{SCRIPT_PREAMBLE}{script}")
            assert output.count("account 7007: balance 150") == 4
            assert "redirected to node 3" in output
            assert "connected to node 2" in output.rpartition("balance 150")[2], "the benchmark saw no failover"
            assert "all nodes agree" in output
            assert f"Dashboard: {printed['Grafana']}/d/" in output
            assert_printed_login_is_required(run, summary, printed["Grafana"])
            benchmark, failover_test = count_requests()
            assert benchmark > 0 and failover_test >= 1500
            run("sh", "-c", f"{printed['Benchmark']} -n 10")
        finally:
            ssh.kill()
    assert "Latency on node1 with 3 clients" in (carol.directory / "out/report.md").read_text()


@pytest.mark.usefixtures("summary")
def test_failover_test_needs_no_open_tunnel(carol: Group) -> None:
    with firewall():
        assert carol.run_failover_test("leader-partitioned")["leader-partitioned"]["safety"] == "ok"


@pytest.mark.usefixtures("summary")
@pytest.mark.parametrize(
    ("command", "reason"), [("kill --signal=STOP", "node 2 is not ready"), ("stop", "the one on node2 is not running")]
)
def test_failover_test_names_a_node_that_is_down(run: Run, carol: Group, command: str, reason: str) -> None:
    daemonctl = "~carol/.local/state/paxos-twisted/lab/node2/daemonctl"
    run_as_root(run, "node2", f"runuser -u carol -- {daemonctl} {command} paxosnode")
    with firewall():
        output = " ".join(carol.play("failover_test", "-e", "crash_test_scenarios=leader-killed", code=2).split())
    assert f"The test needs every node, but {reason}" in output
    assert "Show the result of" not in output


@pytest.mark.usefixtures("summary")
def test_cluster_is_removed(run: Run, carol: Group) -> None:
    with firewall():
        carol.play("destroy", "-e", "confirm=lab")
    assert_nothing_is_left(run, "carol")


def test_partition_with_root_spares_the_tunnel(run: Run, carol: Group, tmp_path: Path) -> None:
    """The tunnel ends on the leader's host, where a packet filter would also drop the forwarded connections."""
    jump = f"-F {carol.directory}/ssh_config -o ProxyJump=jump"
    group = Group.create(run, "lab", tmp_path, NODES[::-1], ansible_ssh_common_args=jump, cluster_profile="lab")
    with firewall():
        group.play("deploy", "--skip-tags", "monitoring")
        assert group.run_failover_test("leader-partitioned")["leader-partitioned"]["safety"] == "ok"
