"""End-to-end tests of deployment, maintenance, failover and teardown in the virtual lab.

They require root, the `paxoslab` prerequisites and Ansible (`make setup`). The tests share one lab and must run in file
order.
"""

import base64
import json
import os
import re
import shlex
import shutil
import socket
import ssl
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
import zipfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from itertools import product
from pathlib import Path
from string import Template
from urllib.parse import urlencode

import msgspec
import pytest
from virtual import host, image, machine, network
from virtual.main import _find_leftovers
from virtual.plan import Lab, LabError

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NodeId
from paxos_twisted.config import config
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, HandshakeRejected, PeerHello
from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.next_version import get_future_version
from tests.monitoring.expressions import dashboard_expressions
from tests.playbooks.grafana_repository import serve_repository

ANSIBLE = Path(__file__).resolve().parents[2] / "ansible"

SUBNET = "10.79.79.0/24"
"""A non-default subnet, to avoid disturbing a developer's lab."""

SECRETS = ANSIBLE / ".secrets" / "virtual-10.79.79"

SEARCH_PATH = f"{Path(sys.executable).parent}{os.pathsep}{os.environ.get('PATH', '')}"

SO_RCVBUFFORCE = 33
"""The socket option that lets root exceed the receive buffer limit."""

pytestmark = [pytest.mark.integration, pytest.mark.lab]

Run = Callable[..., str]
Versions = dict[str, tuple[str, ...]]


def find_skip_reason() -> str | None:
    """Return the reason this host cannot run the lab, or None."""
    try:
        host.check_prerequisites()
    except LabError as error:
        return "; ".join(str(error).splitlines())
    if shutil.which("ansible-playbook", path=SEARCH_PATH) is None:
        return "ansible-playbook is not installed; run: make setup"
    if not image.image_path().is_dir():
        try:
            urllib.request.urlopen(f"{image.MIRROR}/dists/{image.SUITE}/Release", timeout=15).close()
        except (OSError, urllib.error.URLError) as error:
            return f"the Debian mirror cannot be reached: {image.MIRROR}: {error}"
    return None


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Run]:
    """Create the lab and yield a function that runs commands in the ansible directory."""
    reason = find_skip_reason()
    if reason is not None:
        pytest.skip(reason)
    sockets = tmp_path_factory.mktemp("ssh")
    temporary = tmp_path_factory.mktemp("ansible")
    environ = {
        **os.environ,
        "PATH": SEARCH_PATH,
        "PAXOSLAB_SUBNET": SUBNET,
        "PAXOSLAB_MEMBERS": "3",
        "ANSIBLE_SSH_CONTROL_PATH_DIR": str(sockets),
        "ANSIBLE_LOCAL_TEMP": str(temporary),
        "ANSIBLE_NOCOLOR": "1",
    }

    def run(*args: str, code: int = 0, **environment: str) -> str:
        result = subprocess.run(
            args,
            cwd=ANSIBLE,
            env=environ | environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=1200,
            check=False,
        )
        assert result.returncode == code, (
            f"{' '.join(args)}: {result.returncode}\n{result.stdout[-6000:]}\n{result.stderr}"
        )
        for verdict in re.findall(
            r"\d+ commands answered, none failed; [a-z ]+ \d+ ms", " ".join(result.stdout.split())
        ):
            print(f"under load: {args[3]}: {verdict}")
        return result.stdout

    run("./paxoslab", "down")
    try:
        run("./paxoslab", "up", "--data-mb", "300")
        yield run
    finally:
        for path in sockets.iterdir():
            subprocess.run(["ssh", "-o", f"ControlPath={path}", "-O", "exit", "lab"], capture_output=True, check=False)
        run("./paxoslab", "down")
        shutil.rmtree(SECRETS, ignore_errors=True)
    assert _find_leftovers(Lab.from_subnet(SUBNET)) == []


@pytest.fixture(scope="module")
def versions(tmp_path_factory: pytest.TempPathFactory) -> Versions:
    """Return the deploy options of two releases: "next", which has an extra wheel, and "broken"."""
    directory = tmp_path_factory.mktemp("versions")
    packages = ("paxos_twisted", "client/paxos_twisted_client", "lab/paxos_twisted_lab")
    for version, name in product(("next", "broken"), ("pyproject.toml", "README.md", "LICENSE", *packages)):
        path = directory / version / name
        path.parent.mkdir(parents=True, exist_ok=True)
        (shutil.copytree if (ANSIBLE.parent / name).is_dir() else shutil.copy2)(ANSIBLE.parent / name, path)
    with (directory / "next/paxos_twisted/__init__.py").open("a") as file:
        file.write("\nfrom paxos_twisted_lab.next_version import emulate_future_version\nemulate_future_version()\n")
    # Disable request deduplication, so that retried commands are applied twice and failover_test.yml must fail.
    with (directory / "broken/paxos_twisted/server/options.py").open("a") as file:
        file.write("\nfrom paxos_twisted_lab.simulator.mutants import MUTANTS\n")
        file.write("MUTANTS['no-session-table'].patch(setattr)\n")

    wheel = directory / "extra-1-py3-none-any.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        archive.writestr("extra.py", "")
        archive.writestr("extra-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: extra\nVersion: 1\n")
        archive.writestr("extra-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        archive.writestr("extra-1.dist-info/RECORD", "")
    return {
        "next": ("-e", json.dumps({"cluster_source": str(directory / "next"), "cluster_extra_wheels": [str(wheel)]})),
        "broken": ("-e", f"cluster_source={directory / 'broken'}"),
    }


def playbook(name: str, *args: str) -> tuple[str, ...]:
    offline = ("-e", "grafana_repo=http://127.0.0.1:1")  # Behave the same with and without internet access.
    return ("ansible-playbook", "-i", "inventories/virtual", f"{name}.yml", *offline, *args)


def parse_recap(output: str) -> dict[str, dict[str, int]]:
    """Return the PLAY RECAP counters by host."""
    lines = output.partition("PLAY RECAP")[2].splitlines()
    rows = {line.split(" :")[0].strip(): re.findall(r"(\w+)=(\d+)", line) for line in lines if " : " in line}
    return {name: {key: int(value) for key, value in row} for name, row in rows.items()}


def node_pids(run: Run) -> dict[str, str]:
    """Return each node's PID, for detecting restarts."""
    show = ("sudo", "systemctl", "show", "--property=MainPID", "--value", "paxosnode.service")
    return {name: run("./paxoslab", "ssh", name, *show).strip() for name in ("node1", "node2", "node3")}


def test_power_loss_discards_only_unsynced_writes(run: Run) -> None:
    write = "cd /var/lib/paxosnode; echo old | tee synced unsynced; sync synced unsynced .;"
    write += "echo new | dd of=synced conv=notrunc,fsync; echo new | dd of=unsynced conv=notrunc; cat unsynced"
    read = "cd /var/lib/paxosnode; cat synced unsynced; rm synced unsynced; sync ."
    for _ in range(3):  # The host may write the page back early, for example if another process calls sync.
        assert run_on_monitor(run, write).split() == ["old", "new"]
        run("./paxoslab", "power-cut", "monitor")
        run("./paxoslab", "boot", "monitor")
        synced, unsynced = run_on_monitor(run, read).split()
        assert synced == "new"
        if unsynced == "old":
            return
    pytest.fail("an unsynced write survived every power loss")


OLD_PYTHON = """\
sudo mkdir -p /opt/old/lib
printf '#!/bin/sh\\nexec env PYTHONPATH=/opt/old/lib /usr/bin/python3 "$@"\\n' | sudo tee /opt/old/python >/dev/null
sudo chmod 755 /opt/old/python
sudo tee /opt/old/lib/sitecustomize.py >/dev/null <<'PY'
import collections, sys
sys.version_info = collections.namedtuple("V", "major minor micro releaselevel serial")(3, 10, 12, "final", 0)
PY
"""
"""A script that installs a wrapper reporting Python 3.10, which Debian 12 does not ship."""


def test_preflight_reports_all_host_problems(run: Run, tmp_path: Path) -> None:
    """Cover a port conflict, a full disk, a powered-off host and an old Python in a single run."""
    listen = "sudo systemd-run --quiet --unit=squatter /usr/bin/python3 -m http.server 7101"
    run("./paxoslab", "ssh", "node1", listen)
    run("./paxoslab", "ssh", "node1", "until ss --listening --numeric --tcp | grep -q :7101; do sleep 0.1; done")
    run("./paxoslab", "ssh", "node2", "sudo fallocate --length 250M /var/lib/paxosnode/photos")
    run("./paxoslab", "power-cut", "node3")
    run("./paxoslab", "ssh", "monitor", OLD_PYTHON)
    (tmp_path / "hosts.yml").write_text("all: {hosts: {monitor: {ansible_python_interpreter: /opt/old/python}}}\n")
    output = run(*playbook("deploy", "-i", str(tmp_path / "hosts.yml"), "-e", "ansible_timeout=10"), code=2)
    text = " ".join(output.split())
    assert "Host preflight checks failed. No changes were made." in text
    assert "node1: port 7101 is in use by python3 (pid" in text
    assert re.search(r"node2: has \d+ MB left at /var/lib/paxosnode, but a node needs 100 or more", text)
    assert "node3 cannot be reached: no response; check the address and that the host is up" in text
    assert "monitor: has Python 3.10.12 as /usr/bin/python3, and 3.11 is needed" in text
    assert all(row["changed"] == 0 for row in parse_recap(output).values())
    run("./paxoslab", "ssh", "node1", "sudo systemctl stop squatter.service")
    run("./paxoslab", "ssh", "node2", "sudo rm /var/lib/paxosnode/photos")
    run("./paxoslab", "boot", "node3")


def test_wrong_ssh_key_is_reported(run: Run, tmp_path: Path) -> None:
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(tmp_path / "key")], check=True)
    (tmp_path / "ssh").mkdir()
    wrong_key = ("-e", f"ansible_ssh_private_key_file={tmp_path / 'key'}")
    output = run(*playbook("deploy", *wrong_key), code=2, ANSIBLE_SSH_CONTROL_PATH_DIR=str(tmp_path / "ssh"))
    assert output.count("cannot be reached: SSH authentication failed; check ansible_user") >= 4


def test_deploy_succeeds_and_is_idempotent(run: Run) -> None:
    checked = parse_recap(run(*playbook("deploy", "--check", "--diff")))
    assert all(row["failed"] == 0 and row["changed"] > 0 for row in checked.values())
    first = run(*playbook("deploy"))
    assert "all nodes agree" in first
    assert "Skipping Grafana: monitor cannot download" in first
    assert re.search(r"Leader: +node\d.*http://10.79.79.100:9090.*Grafana:.*bankclient --bench", first, re.DOTALL)
    second = parse_recap(run(*playbook("deploy")))
    assert {name: row["changed"] for name, row in second.items()} == dict.fromkeys(second, 0)


def run_on_monitor(run: Run, script: str) -> str:
    """Run a shell script as root on the monitoring host and return its output."""
    return run("./paxoslab", "ssh", "monitor", f"sudo sh -ec {shlex.quote(script)}")


def run_roles(run: Run, directory: Path, roles: str, *options: str, entry: str = "main", code: int = 0) -> str:
    """Run the space-separated `roles` on the monitoring host, from a playbook outside the repository."""
    tasks = [{"include_role": {"name": role, "tasks_from": entry}} for role in roles.split()]
    (directory / "roles.yml").write_text(json.dumps([{"hosts": "monitoring", "become": True, "tasks": tasks}]))
    paths = json.dumps({"cluster_cert_dir": str(SECRETS), "cluster_source": str(ANSIBLE.parent)})
    return run(*playbook(str(directory / "roles"), "-e", paths, *options), code=code)


def test_grafana_never_keeps_its_default_password(run: Run, tmp_path: Path) -> None:
    run_on_monitor(run, "touch /etc/grafana/paxos/dropped.json")
    with serve_repository(tmp_path, SUBNET.replace(".0/24", ".254")) as url:
        settings = f"grafana_install_method=repo grafana_repo={url}"
        output = run_roles(run, tmp_path, "grafana", "-e", settings, "--diff", "-vvv")
    run_on_monitor(run, "rm /etc/apt/sources.list.d/paxos-grafana.sources; test ! -e /etc/grafana/paxos/dropped.json")
    password_file = SECRETS / "grafana-admin-password"
    password = password_file.read_text().strip()
    assert password_file.stat().st_mode & 0o777 == 0o600
    assert run_on_monitor(run, "cat /var/lib/grafana/first-password") == password
    assert f"grafana_url: http://{SUBNET.replace('.0/24', '.100')}:3000" in output

    run_on_monitor(run, "printf admin > /var/lib/grafana/grafana.db")  # The state that earlier releases left.
    settings = f"grafana_install_method=file grafana_package_file={tmp_path / 'grafana.deb'}"
    output += run_roles(run, tmp_path, "grafana", "-e", settings, "--diff", "-vvv")
    assert run_on_monitor(run, "cat /var/lib/grafana/grafana.db") == password
    output += run_on_monitor(run, "systemctl show grafana-server; journalctl --no-pager")
    assert password not in output
    assert base64.b64encode(f"admin:{password}".encode()).decode() not in output


def test_monitoring_exposes_no_unauthenticated_write_api(run: Run) -> None:
    address = SUBNET.replace(".0/24", ".100")
    listeners = set(re.findall(r"\S+:(?:3000|909\d|9100)\b", run_on_monitor(run, "ss -lntu")))
    assert listeners - {"*:9090", "0.0.0.0:9090"} == {f"{address}:3000", f"{address}:9100", "127.0.0.1:9093"}
    request = urllib.request.Request(f"http://{address}:9090/api/v1/status/flags", headers={"Origin": "http://a.test"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as response:
        assert "Access-Control-Allow-Origin" not in response.headers
        flags = json.load(response)["data"]
    assert {flags[f"web.enable-{api}"] for api in ("admin-api", "lifecycle", "remote-write-receiver")} == {"false"}


def test_prometheus_settings_are_applied_without_printing_secrets(run: Run, tmp_path: Path) -> None:
    login = {"basic_auth": {"username": "ann", "password": "not-for-the-log"}}
    receiver = {"name": "hook", "webhook_configs": [{"url": "http://127.0.0.1:1", "http_config": login}]}
    (tmp_path / "alerts.yml").write_text(json.dumps({"route": {"receiver": "hook"}, "receivers": [receiver]}))
    job = {"job_name": "shop", "static_configs": [{"targets": ["127.0.0.1:1"]}], **login}
    settings = {
        "prometheus_extra_scrape_configs": [job],
        "prometheus_alertmanager_config": str(tmp_path / "alerts.yml"),
        "prometheus_runbook_url": "https://wiki.test/runbooks",
    }
    (tmp_path / "settings.json").write_text(json.dumps(settings))
    run_on_monitor(run, "echo >> /etc/prometheus/certs/prometheus.key")
    output = run_roles(run, tmp_path, "prometheus", "-e", f"@{tmp_path / 'settings.json'}", "--diff", "-vvv")
    assert "not-for-the-log" not in output
    assert "PRIVATE KEY" not in output
    assert "runbook_url: https://wiki.test/runbooks#paxosnoleader" in output  # From the server's /api/v1/rules.
    modes = run_on_monitor(run, "grep -rl not-for-the-log /etc/prometheus | xargs stat -c %a")
    assert modes.split() == ["640", "640"]


def test_existing_monitoring_services_are_left_unchanged(run: Run, tmp_path: Path) -> None:
    """Without their marker comments, the deployed services look as if someone else had installed them."""
    markers = "/etc/default/prometheus /etc/default/prometheus-*er /etc/systemd/system/grafana-server.service.d/*"
    snapshot = (
        f"find {markers} /etc/prometheus -name paxos -prune -o -type f -exec md5sum {{}} + | sort;"
        "systemctl show -p MainPID prometheus prometheus-alertmanager prometheus-node-exporter grafana-server"
    )
    roles = "node_exporter prometheus grafana"
    run_on_monitor(run, f"cp /etc/systemd/system/paxos-targets.service /root; sed -i '1i# Not ours.' {markers}")
    before = run_on_monitor(run, snapshot)
    try:
        output = run(*playbook("deploy"), code=2)
        assert "node_exporter_install_method=existing" in output
        assert "paxosnode :" not in output
        for role in "prometheus", "grafana":
            assert f"{role}_install_method=existing" in run_roles(run, tmp_path, role, code=2)
        run_roles(run, tmp_path, roles, "-e", "destroy_packages=yes", entry="destroy")
        run_roles(run, tmp_path, roles, *(f"-e{role}_install_method=existing" for role in roles.split()))
        assert "2 rule files found" in run_on_monitor(run, "promtool check config /etc/prometheus/paxos/snippet.yml")
        assert run_on_monitor(run, snapshot) == before
    finally:
        run_on_monitor(
            run,
            f"sed -i 1d {markers}; mv /root/paxos-targets.service /etc/systemd/system;"
            "systemctl daemon-reload; systemctl restart paxos-targets",
        )


def test_check_mode_does_not_restart_nodes(run: Run) -> None:
    before = node_pids(run)
    verify = ("deploy", "--tags", "verify")
    invocations = [verify, ("rolling_restart", "--check"), ("backup", "--check")]
    with ThreadPoolExecutor() as threads:
        verified, *_ = threads.map(lambda args: run(*playbook(*args)), invocations)
    assert "all nodes agree" in verified
    assert node_pids(run) == before


def metric_names(page: str) -> set[str]:
    """Return the names of the metrics that have samples."""
    return {re.split(r"[ {]", line)[0] for line in page.splitlines() if line and not line.startswith("#")}


def test_deployed_node_exports_same_metrics_as_local_node(run: Run, tmp_path: Path) -> None:
    """The systemd sandbox hides much of the host, which could break process metrics."""
    with LocalCluster.create(tmp_path / "local") as cluster:
        cluster.start()
        cluster.wait_available()
        local = metric_names(cluster.apis[cluster.members[0]].metrics())
    assert "process_cpu_seconds_total" in local
    context = ssl.create_default_context(cafile=SECRETS / "ca.crt")  # Verify the address too, as curl does.
    context.load_cert_chain(SECRETS / "prometheus.crt", SECRETS / "prometheus.key")
    with urllib.request.urlopen("https://10.79.79.1:7201/metrics", timeout=10, context=context) as page:
        assert metric_names(page.read().decode()) == local


def test_eavesdropper_with_config_gains_no_access(run: Run, tmp_path: Path) -> None:
    def run_on_node(command: str) -> str:
        return run("./paxoslab", "ssh", "node1", f"sudo PAXOS_CONFIG=/etc/paxosnode/cluster.yml {command}")

    before, account = node_pids(run), 4711471147
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)) as sniffer:
        sniffer.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 26)
        sniffer.bind((Lab.from_subnet(SUBNET).machine("node1").veth, 0))
        sniffer.settimeout(60)
        run_on_node("paxosctl user add evelyn")
        token = run_on_node("paxosctl user token evelyn").strip()
        run_on_node(f"bankclient deposit {account} 100")
        assert "requires 'account 1'" in run_on_node(f"PAXOS_TOKEN={token} bankclient withdraw 1 1 2>&1 || true")
        urllib.request.urlopen("http://10.79.79.1:7201/livez", timeout=30).close()
        # This plaintext request marks the end of the capture.
        while b"GET /livez" not in (packet := sniffer.recv(1 << 17)):
            assert not any(item in packet for item in (b"evelyn", token[-20:].encode(), account.to_bytes(8, "big")))

    (tmp_path / "cluster.yml").write_text(run_on_node("cat /etc/paxosnode/cluster.yml"))
    stolen = config.load(tmp_path / "cluster.yml")
    ensure_certificates(stolen)
    anonymous, forger = (ssl._create_unverified_context() for _ in range(2))
    forger.load_cert_chain(stolen.cert_dir / "node-2.crt", stolen.cert_dir / "node-2.key")
    handshakes = (
        PeerHello(LATEST_FORMAT, "virtual", NodeId(2), NodeId(1), stolen.shared.peer_settings),
        ClientHello(PROTOCOL_VERSION, "virtual", "bank", 1, "evelyn:guess"),
    )
    for context, handshake in product((None, anonymous, forger), handshakes):
        plain = socket.create_connection(("10.79.79.1", 7101), timeout=30)
        outcome = pytest.raises((ssl.SSLError, ConnectionError)) if context is forger else nullcontext()
        with context.wrap_socket(plain) if context else plain as connection, outcome:
            connection.sendall(encode_frame(msgspec.msgpack.encode(handshake)))
            rejection = msgspec.msgpack.decode(connection.recv(4096)[4:], type=HandshakeRejected)
            assert rejection.reason == ("certificate" if context else "security")
    for page, body in ("status", None), ("admin/backup", b"{}"), ("admin/handover", b"{}"), ("admin/fault", b"{}"):
        request = urllib.request.Request(f"https://10.79.79.1:7201/{page}", body, {"Content-Type": "application/json"})
        with pytest.raises(urllib.error.HTTPError, match="403") as refused:
            urllib.request.urlopen(request, timeout=30, context=anonymous)
        refused.value.close()
    assert "balance 100" in run_on_node(f"bankclient balance {account}")
    assert node_pids(run) == before


def test_node_starts_after_late_disk_mount(run: Run) -> None:
    path = "/var/lib/paxosnode"
    unmount = f"mkdir /mnt/disk && mount --bind {path} /mnt/disk && umount {path}"
    remount = f"mount --bind /mnt/disk {path} && umount /mnt/disk"
    refused = "until systemctl show --property=ExecMainStatus paxosnode | grep -q =2; do sleep 0.2; done"
    served = "until systemctl is-active --quiet paxosnode; do sleep 0.2; done"
    script = " && ".join(
        ["systemctl stop paxosnode", unmount, "systemctl start --no-block paxosnode", refused, remount, served]
    )
    run("./paxoslab", "ssh", "node2", f"sudo timeout 120 sh -c '{script}'")


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        pytest.param(
            ["cluster_port=7111"],
            "address of node 1: 10.79.79.1:7101 becomes 10.79.79.1:7111",
            id="a port that all nodes would have to change at once",
        ),
        pytest.param(
            ["cluster_name=other"], "the nodes' data was written with different settings", id="another cluster"
        ),
    ],
)
def test_unsafe_change_leaves_cluster_untouched(run: Run, settings: list[str], message: str) -> None:
    before = node_pids(run)
    output = run(*playbook("deploy", *(item for setting in settings for item in ("-e", setting))), code=2)
    assert message in " ".join(output.split())
    assert "No changes were made" in output
    assert node_pids(run) == before


def test_node_with_missing_or_foreign_data_is_not_started(run: Run) -> None:
    before = node_pids(run)
    data = "/var/lib/paxosnode"
    run("./paxoslab", "ssh", "node2", f"sudo systemctl stop paxosnode && sudo mv {data}/data {data}/away")
    output = run(*playbook("deploy"), code=2)
    assert "node2 has no data, but node1 and node3 have data." in output
    assert "Is its disk mounted?" in output
    # The node itself detects a data directory that belongs to another node.
    run("./paxoslab", "ssh", "node1", f"sudo tar -C {data} -cf - data > /tmp/data.tar && sudo chmod 644 /tmp/data.tar")
    key, known_hosts = Lab.from_subnet(SUBNET).key, Lab.from_subnet(SUBNET).known_hosts
    archive = subprocess.run(
        ["ssh", "-i", str(key), "-o", f"UserKnownHostsFile={known_hosts}", "lab@10.79.79.1", "cat /tmp/data.tar"],
        capture_output=True,
        check=True,
    ).stdout
    subprocess.run(
        [
            "ssh",
            "-i",
            str(key),
            "-o",
            f"UserKnownHostsFile={known_hosts}",
            "lab@10.79.79.2",
            f"sudo tar -C {data} -xf -",
        ],
        input=archive,
        check=True,
    )
    output = " ".join(run(*playbook("deploy", "--tags", "nodes"), code=2).split())
    assert f"node2: the data directory {data}/data cannot be used by node 2 of cluster virtual" in output
    run("./paxoslab", "ssh", "node2", f"sudo rm -r {data}/data && sudo mv {data}/away {data}/data")
    run("./paxoslab", "ssh", "node2", "sudo systemctl start paxosnode")
    after = node_pids(run)
    assert (after["node1"], after["node3"]) == (before["node1"], before["node3"])


@pytest.fixture
def background_deposits(run: Run) -> Iterator[None]:
    """Deposit continuously, checking each balance for lost or duplicated writes."""
    stop = threading.Event()

    def deposit_until_stopped() -> None:
        nodes = ",".join(f"10.79.79.{number}:7101" for number in (1, 2, 3))
        with connect(None, "bank", endpoints=nodes, cluster="virtual", identity=str(SECRETS / "operator.crt")) as bank:
            balance = bank.balance(8008)
            while not stop.wait(0.1):
                balance += 1
                assert bank.deposit(8008, 1) == balance

    with ThreadPoolExecutor(1) as threads:
        future = threads.submit(deposit_until_stopped)
        yield
        stop.set()
        future.result()


@pytest.mark.usefixtures("background_deposits")
def test_tuning_change_is_rolled_out_under_load(run: Run) -> None:
    tuning = {"cluster_timeouts": {"phase2": "321ms"}, "cluster_alpha": 4096}
    for args in (("-e", json.dumps(tuning)), ()):  # The second run restores the inventory's values.
        before = node_pids(run)
        run(*playbook("deploy", "--tags", "nodes", *args))
        for name, pid in node_pids(run).items():
            assert pid not in ("0", before[name])
            assert ("321ms" in run("./paxoslab", "ssh", name, "sudo cat /etc/paxosnode/cluster.yml")) == bool(args)


@pytest.mark.usefixtures("background_deposits")
def test_lost_disk_is_replaced(run: Run) -> None:
    before = node_pids(run)
    run("./paxoslab", "ssh", "node2", "sudo systemctl stop paxosnode && sudo rm -r /var/lib/paxosnode/data")
    assert "The requested cluster change is unsafe" in run(
        *playbook("replace", "-e", "replace_node=node1"), code=2
    )  # Node 1 is not the node that lost its disk.
    assert "none failed" in run(*playbook("replace", "--skip-tags", "monitoring", "-e", "replace_node=node2"))
    after = node_pids(run)
    assert (after["node1"], after["node3"]) == (before["node1"], before["node3"])
    for name in after:  # No unit may be stuck in the deactivating state.
        assert run("./paxoslab", "ssh", name, "systemctl is-active paxosnode").strip() == "active"


@pytest.mark.usefixtures("background_deposits")
def test_cluster_scales_under_load(run: Run) -> None:
    """The playbook checks the client history."""
    before = node_pids(run)
    run("./paxoslab", "up", "--nodes", "5", "--data-mb", "300")
    for members in ("5", "3"):
        output = run(*playbook("scale", "--skip-tags", "monitoring"), PAXOSLAB_MEMBERS=members)
        assert "none failed" in output
        listing = run("./paxoslab", "ssh", "node1", "sudo paxosctl --config /etc/paxosnode/cluster.yml member list")
        assert f"{members} members" in listing
    assert node_pids(run) == before
    assert "inactive" in run("./paxoslab", "ssh", "node5", "systemctl is-active paxosnode || true")
    # Keep node4, so that later tests include a removed node.
    machine.destroy(Lab.existing(SUBNET).machine("node5"))


@pytest.mark.usefixtures("background_deposits")
def test_backups_are_created_verified_and_pruned(run: Run) -> None:
    directory = "/var/backups/paxos-twisted"
    run("./paxoslab", "ssh", "monitor", f"sudo install -D /dev/null {directory}/2001-01-01T000000Z.backup")
    # The playbook also runs restore.yml.
    output = " ".join(run(*playbook("backup", "-e", "backup_retention_count=1")).split())
    assert "is valid: cluster virtual" in output
    assert "the second cluster has the same state" in output
    assert output.count("none failed") == 2
    command = f"sudo ls {directory}; cat /var/lib/prometheus/node-exporter/*.prom"
    pattern = r"\S+\.backup\s+paxos_backup_timestamp_seconds \d+\s+paxos_backup_verified_timestamp_seconds \d+"
    assert re.fullmatch(pattern, run("./paxoslab", "ssh", "monitor", command).strip())


def test_certificates_are_renewed_under_load(run: Run) -> None:
    before = node_pids(run)
    assert "none failed" in run(*playbook("renew"))
    assert node_pids(run) == before


@pytest.mark.usefixtures("background_deposits")
def test_upgrade_and_rollback_under_load(run: Run, versions: Versions) -> None:
    """The playbook checks the client history and the number of leader changes."""
    status = "sudo paxosctl --config /etc/paxosnode/cluster.yml --output json status"
    # Finalizing is a no-op for this version, which tests the shortest possible load.
    finalize = ("-e", "upgrade_finalize=yes")
    for args, loads, count in ((versions["next"], 1, 3), (finalize, 2, 0)):
        output = run(*playbook("upgrade", *args))
        assert output.count("none failed") == loads
        assert "leadership moved 1 time(s)" in output
        assert run("./paxoslab", "ssh", "node1", status).count(f'"version": "{get_future_version()}"') == count
        run("./paxoslab", "ssh", "node1", "/opt/paxos-twisted/current/bin/python -m extra", code=0 if count else 1)


def empty_panels(metric_pattern: str, since: float) -> set[str]:
    """Return the panels that use a matching metric and have had no data in the deployed Prometheus since `since`."""
    expressions = [entry for entry in dashboard_expressions() if re.search(metric_pattern, entry.expr)]
    assert expressions
    empty = set()
    for entry in expressions:
        query = Template(entry.expr).substitute(cluster="virtual", node=".*", __rate_interval="4s")
        form = urlencode({"query": query, "start": since, "end": time.time(), "step": 0.5}).encode()
        with urllib.request.urlopen("http://10.79.79.100:9090/api/v1/query_range", form, timeout=60) as response:
            result = json.load(response)["data"]["result"]
        if all(value == "NaN" for series in result for _, value in series["values"]):
            empty.add(entry.location)
    return empty


def test_benchmark_without_options_fills_the_dashboard(run: Run) -> None:
    started = time.time() + 5  # Exclude samples from the previous test's load.
    for _ in range(10):  # Scrapes can time out on a busy host.
        run("./paxoslab", "ssh", "monitor", "bankclient --bench")
        if time.time() > started and not empty_panels("bankclient_(?!failover)", started):
            return
    assert not empty_panels("bankclient_(?!failover)", started)


def test_failover_scenarios_pass(run: Run, tmp_path: Path) -> None:
    scenario_names = [
        "one-client",
        "three-clients",
        "lossy-clients",
        "leader-killed-lab",
        "leader-partitioned",
        "power-loss",
    ]
    scenarios = f"crash_test_scenarios={','.join(scenario_names)}"
    started = time.time() + 5  # Exclude samples from the previous test's load.
    output = run(*playbook("failover_test", "-e", scenarios, "-e", f"crash_test_report_dir={tmp_path}"))
    assert "violation" not in output
    report = json.loads((tmp_path / "report.json").read_text())
    verdicts = {scenario["name"]: scenario["verdict"] for scenario in report["scenarios"]}
    assert verdicts.keys() == set(scenario_names)
    assert set(verdicts.values()) <= {"ok", "missed"}
    assert output.index("Show the result of one-client") < output.index("Run scenario three-clients (2 of 6)")
    assert not empty_panels("bankclient_|paxos_failover_", started)
    assert_archive_has_no_secrets(tmp_path)


def assert_archive_has_no_secrets(directory: Path) -> None:
    """Archive `directory`, following symlinks as `zip -r` does, and search it for keys and tokens."""
    archive = subprocess.run(["tar", "-chf", "-", "-C", directory, "."], capture_output=True, check=True).stdout
    assert b"report.json" in archive
    assert not re.findall(rb'PRIVATE KEY|token": ?"|_TOKEN=|machines\.json|grafana-admin-password', archive)


def test_soak_experiment_runs_on_hosts(run: Run, tmp_path: Path) -> None:
    """The experiment gets its connection details from the Ansible inventory."""
    args = ("soak", "--rounds", "2", "--fault", "kill-leader", "--fault", "partition-leader-inbound")
    output = run("paxoscluster", *args, "--inventory", "inventories/virtual", "--output", "json", f"--dir={tmp_path}")
    assert_archive_has_no_secrets(tmp_path)
    assert json.loads(output)["environment"]["nodes"] == "3, each on its own host"


def test_clients_on_different_hosts_share_state(run: Run) -> None:
    """Each client contacts its local node, which may redirect it to the leader."""
    for number, (name, balance) in enumerate([("node1", 100), ("node2", 200), ("node3", 300)], 1):
        config = "--config /etc/paxosnode/cluster.yml"
        command = f"sudo bankclient {config} --endpoints 10.79.79.{number}:7101 --cluster virtual deposit 7007 100"
        assert f"account 7007: balance {balance}" in run("./paxoslab", "ssh", name, command)


def test_network_resources_are_scoped_to_subnet(run: Run) -> None:
    resources = network.list_resources(Lab.from_subnet(SUBNET))
    assert resources and all("79-79" in resource or "79_79" in resource for resource in resources)


def test_new_cluster_is_restored_from_backup(run: Run, versions: Versions, tmp_path: Path) -> None:
    """Restore onto the broken release, so that the next test needs no deployment of its own."""
    paxosctl = "sudo -i paxosctl --output json"
    before = json.loads(run("./paxoslab", "ssh", "monitor", f"{paxosctl} backup /tmp/last.backup"))
    backup = tmp_path / "last.backup"
    backup.write_bytes(base64.b64decode(run("./paxoslab", "ssh", "monitor", "sudo base64 /tmp/last.backup")))
    deploy = playbook("deploy", "--tags", "nodes", "-e", f"paxosnode_restore_from={backup}")
    assert "A backup can only be restored into a new cluster" in " ".join(run(*deploy, code=2).split())
    for name in ("node1", "node2", "node3"):
        run("./paxoslab", "ssh", name, "sudo systemctl stop paxosnode && sudo rm -r /var/lib/paxosnode/data")
    run(*deploy, *versions["broken"])
    after = json.loads(run("./paxoslab", "ssh", "monitor", f"{paxosctl} backup /tmp/again.backup"))
    assert after["digest"] == before["digest"]


def test_failover_test_detects_injected_bug(run: Run, tmp_path: Path) -> None:
    """With deduplication disabled, retries after lost replies are applied twice."""
    args = ("-e", "crash_test_scenarios=lossy-clients", "-e", f"crash_test_report_dir={tmp_path / 'run'}")
    output = run(*playbook("failover_test", *args), code=2)
    assert "✗ each request was applied exactly once" in output
    assert "A check failed" in output


def test_destroy_removes_only_managed_files(run: Run) -> None:
    unrelated = ["/etc/prometheus/rules/theirs.yml", "/opt/paxos-twisted/theirs"]
    run("./paxoslab", "ssh", "monitor", f"sudo touch {' '.join(unrelated)}")
    run(*playbook("destroy", "-e", "confirm=yes"))
    installed_paths = "/opt/paxos-twisted/* /etc/paxos* /var/lib/paxosnode/data /usr/local/bin/* /usr/local/lib/paxos*"
    monitoring_paths = "/etc/prometheus/certs/* /etc/prometheus/rules/* /etc/prometheus/targets/* /etc/grafana/paxos"
    command = f"sudo sh -c 'ls -d {installed_paths} {monitoring_paths} 2>/dev/null'"
    for name, expected in ("node1", []), ("node4", []), ("monitor", unrelated):
        output = run("./paxoslab", "ssh", name, f"{command}; systemctl is-active paxosnode || true")
        assert output.split() == [*expected, "inactive"]
    assert not SECRETS.exists()
