"""The whole of it, for real and shortened: make machines, deploy and deploy again, bad days, break the leader, find a
bug, remove all.

Needs root, the Debian packages that `paxoslab` asks for, and Ansible (`make setup`). The tests of this file
run in their order, on the same machines.
"""

import base64
import json
import os
import platform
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
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import nullcontext
from itertools import product
from pathlib import Path
from string import Template
from urllib.parse import urlencode

import msgspec
import pytest
from virtual import host, image, machine, network
from virtual.main import _traces
from virtual.plan import Lab, LabError

from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.types import NodeId
from paxos_twisted.config import config
from paxos_twisted.config.certificates import make_certificates
from paxos_twisted.protocol.frames import frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, PeerHello, Rejected
from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.monitoring.expressions import of_dashboards
from tests.playbooks.grafana_repository import serve_repository
from tests.playbooks.test_inventory_checks import load

ANSIBLE = Path(__file__).resolve().parents[2] / "ansible"

SUBNET = "10.79.79.0/24"
"""Not the one of the lab that a person may be using."""

SECRETS = ANSIBLE / ".secrets" / "virtual-10.79.79"

PROGRAMS = f"{Path(sys.executable).parent}{os.pathsep}{os.environ.get('PATH', '')}"

SO_RCVBUFFORCE = 33
"""Lets root have a buffer of any size."""

pytestmark = [pytest.mark.integration, pytest.mark.lab]

Run = Callable[..., str]
Versions = dict[str, Future[tuple[str, ...]]]


def reason_why_not() -> str | None:
    """What is missing here, in a sentence."""
    try:
        host.demand()
    except LabError as error:
        return "; ".join(str(error).splitlines())
    if shutil.which("ansible-playbook", path=PROGRAMS) is None:
        return "ansible-playbook is not here; run: make setup"
    if not image.image_path().is_dir():
        try:
            urllib.request.urlopen(f"{image.MIRROR}/dists/{image.SUITE}/Release", timeout=15).close()
        except (OSError, urllib.error.URLError) as error:
            return f"the Debian mirror that machines are made from cannot be reached: {image.MIRROR}: {error}"
    return None


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Run]:
    """Runs a command in the folder ansible, with the lab made before and gone afterwards."""
    why = reason_why_not()
    if why is not None:
        pytest.skip(why)
    sockets = tmp_path_factory.mktemp("ssh")
    temporary = tmp_path_factory.mktemp("ansible")
    environ = {
        **os.environ,
        "PATH": PROGRAMS,
        "PAXOSLAB_SUBNET": SUBNET,
        "PAXOSLAB_MEMBERS": "3",
        "ANSIBLE_SSH_CONTROL_PATH_DIR": str(sockets),
        "ANSIBLE_LOCAL_TEMP": str(temporary),
        "ANSIBLE_NOCOLOR": "1",
    }

    def run(*words: str, code: int = 0, **environment: str) -> str:
        done = subprocess.run(
            words,
            cwd=ANSIBLE,
            env=environ | environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=1200,
            check=False,
        )
        assert done.returncode == code, f"{' '.join(words)}: {done.returncode}\n{done.stdout[-6000:]}\n{done.stderr}"
        for verdict in re.findall(r"\d+ commands answered, none failed; [a-z ]+ \d+ ms", " ".join(done.stdout.split())):
            print(f"under load: {words[3]}: {verdict}")
        return done.stdout

    run("./paxoslab", "down")
    try:
        run("./paxoslab", "up", "--data-mb", "300")
        yield run
    finally:
        for path in sockets.iterdir():
            subprocess.run(["ssh", "-o", f"ControlPath={path}", "-O", "exit", "lab"], capture_output=True, check=False)
        run("./paxoslab", "down")
        shutil.rmtree(SECRETS, ignore_errors=True)
    assert _traces(Lab.of(SUBNET)) == []


@pytest.fixture(scope="module", autouse=True)
def versions(run: Run, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Versions]:
    """The options that deploy the "next" version, and a "broken" one. They are built while the first tests wait."""
    folder = tmp_path_factory.mktemp("versions")
    for version, name in product(("next", "broken"), load(ANSIBLE / "tools" / "release.py").SOURCES):
        place = folder / version / name
        place.parent.mkdir(parents=True, exist_ok=True)
        (shutil.copytree if (ANSIBLE.parent / name).is_dir() else shutil.copy2)(ANSIBLE.parent / name, place)
    with (folder / "next/paxos_twisted/__init__.py").open("a") as file:
        file.write("\nfrom paxos_twisted_lab.next_version import pretend\npretend()\n")
    # Disable request deduplication, so that retried commands are applied twice and failover_test.yml must fail.
    with (folder / "broken/paxos_twisted/server/options.py").open("a") as file:
        file.write("\nfrom paxos_twisted_lab.simulator.mutants import MUTANTS\n")
        file.write("MUTANTS['no-session-table'].patch(setattr)\n")

    def build(source: Path) -> tuple[str, ...]:
        words = (f"--target=3.11-{platform.machine()}", f"--source={source}", f"--out={source}-built")
        run("nice", sys.executable, "tools/release.py", *words)
        return ("-e", f"cluster_source={source}", "-e", f"cluster_build_dir={source}-built")

    with ThreadPoolExecutor(1) as threads:
        yield {name: threads.submit(build, folder / name) for name in ("next", "broken")}
        threads.shutdown(cancel_futures=True)


def playbook(name: str, *words: str) -> tuple[str, ...]:
    offline = ("-e", "grafana_repo=http://127.0.0.1:1")  # Behave the same with and without internet access.
    return ("ansible-playbook", "-i", "inventories/virtual", f"{name}.yml", *offline, *words)


def recap(output: str) -> dict[str, dict[str, int]]:
    """The numbers of PLAY RECAP, by host."""
    lines = output.partition("PLAY RECAP")[2].splitlines()
    rows = {line.split(" :")[0].strip(): re.findall(r"(\w+)=(\d+)", line) for line in lines if " : " in line}
    return {name: {key: int(value) for key, value in row} for name, row in rows.items()}


def processes(run: Run) -> dict[str, str]:
    """The node's process on each machine: the same number as before means that nobody has touched it."""
    show = ("sudo", "systemctl", "show", "--property=MainPID", "--value", "paxosnode.service")
    return {name: run("./paxoslab", "ssh", name, *show).strip() for name in ("node1", "node2", "node3")}


OLD_PYTHON = """\
sudo mkdir -p /opt/old/lib
printf '#!/bin/sh\\nexec env PYTHONPATH=/opt/old/lib /usr/bin/python3 "$@"\\n' | sudo tee /opt/old/python >/dev/null
sudo chmod 755 /opt/old/python
sudo tee /opt/old/lib/sitecustomize.py >/dev/null <<'PY'
import collections, sys
sys.version_info = collections.namedtuple("V", "major minor micro releaselevel serial")(3, 10, 12, "final", 0)
PY
"""
"""A Python that takes itself for an older one; Debian 12 has no such."""


def test_everything_that_is_wrong_with_bare_machines_is_told_at_once(run: Run, tmp_path: Path) -> None:
    """A port that is taken, a full disk, a machine that is off, an old Python: a sentence each, and nothing touched."""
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
    assert all(row["changed"] == 0 for row in recap(output).values())
    run("./paxoslab", "ssh", "node1", "sudo systemctl stop squatter.service")
    run("./paxoslab", "ssh", "node2", "sudo rm /var/lib/paxosnode/photos")
    run("./paxoslab", "boot", "node3")


def test_a_wrong_key_is_told(run: Run, tmp_path: Path) -> None:
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(tmp_path / "key")], check=True)
    (tmp_path / "ssh").mkdir()
    wrong = ("-e", f"ansible_ssh_private_key_file={tmp_path / 'key'}")
    output = run(*playbook("deploy", *wrong), code=2, ANSIBLE_SSH_CONTROL_PATH_DIR=str(tmp_path / "ssh"))
    assert output.count("cannot be reached: SSH authentication failed; check ansible_user") >= 4


def test_deploy_serves_and_a_second_run_changes_nothing(run: Run) -> None:
    checked = recap(run(*playbook("deploy", "--check", "--diff")))
    assert all(row["failed"] == 0 and row["changed"] > 0 for row in checked.values())
    first = run(*playbook("deploy"))
    assert "all nodes agree" in first
    assert "Skipping Grafana: monitor cannot download" in first
    assert re.search(r"Leader: +node\d.*http://10.79.79.100:9090.*Grafana:.*bankclient --bench", first, re.DOTALL)
    second = recap(run(*playbook("deploy")))
    assert {name: row["changed"] for name, row in second.items()} == dict.fromkeys(second, 0)


def run_on_monitor(run: Run, script: str) -> str:
    """Run a shell script as root on the monitoring host and return its output."""
    return run("./paxoslab", "ssh", "monitor", f"sudo sh -ec {shlex.quote(script)}")


def run_roles(run: Run, directory: Path, roles: str, *options: str, entry: str = "main", code: int = 0) -> str:
    """Run the space-separated `roles` on the monitoring host, from a playbook outside the repository."""
    tasks = [{"include_role": {"name": role, "tasks_from": entry}} for role in roles.split()]
    (directory / "roles.yml").write_text(json.dumps([{"hosts": "monitoring", "become": True, "tasks": tasks}]))
    paths = json.dumps({"cluster_certs": str(SECRETS), "cluster_source": str(ANSIBLE.parent)})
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


def test_playbooks_can_look_without_touching(run: Run) -> None:
    before = processes(run)
    verify = ("deploy", "--tags", "verify")
    looks = [verify, ("rolling_restart", "--check"), ("backup", "--check")]
    with ThreadPoolExecutor() as threads:
        verified, *_ = threads.map(lambda words: run(*playbook(*words)), looks)
    assert "all nodes agree" in verified
    assert processes(run) == before


def shown(page: str) -> set[str]:
    """The metrics of a node that have values."""
    return {re.split(r"[ {]", line)[0] for line in page.splitlines() if line and not line.startswith("#")}


def test_a_deployed_node_shows_the_metrics_of_a_local_one(run: Run, tmp_path: Path) -> None:
    """Its unit hides most of the machine from it."""
    with LocalCluster.create(tmp_path / "local") as cluster:
        cluster.start()
        cluster.wait_served()
        local = shown(cluster.apis[cluster.members[0]].metrics())
    assert "process_cpu_seconds_total" in local
    context = ssl.create_default_context(cafile=SECRETS / "ca.crt")  # as curl does: it looks at the address, too
    context.load_cert_chain(SECRETS / "prometheus.crt", SECRETS / "prometheus.key")
    with urllib.request.urlopen("https://10.79.79.1:7201/metrics", timeout=10, context=context) as page:
        assert shown(page.read().decode()) == local


def test_a_stranger_with_a_sniffer_and_the_configuration_gets_nothing(run: Run, tmp_path: Path) -> None:
    def inside(words: str) -> str:
        return run("./paxoslab", "ssh", "node1", f"sudo PAXOS_CONFIG=/etc/paxosnode/cluster.yml {words}")

    before, account = processes(run), 4711471147
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)) as wire:
        wire.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 26)
        wire.bind((Lab.of(SUBNET).machine("node1").cable, 0))
        wire.settimeout(60)
        inside("paxosctl users add evelyn")
        token = inside("paxosctl users token evelyn").strip()
        inside(f"bankclient deposit {account} 100")
        assert "it needs the right 'account 1'" in inside(f"PAXOS_TOKEN={token} bankclient withdraw 1 1 2>&1 || true")
        urllib.request.urlopen("http://10.79.79.1:7201/livez", timeout=30).close()
        while b"GET /livez" not in (packet := wire.recv(1 << 17)):  # this page is for everybody
            assert not any(word in packet for word in (b"evelyn", token[-20:].encode(), account.to_bytes(8, "big")))

    (tmp_path / "cluster.yml").write_text(inside("cat /etc/paxosnode/cluster.yml"))
    stolen = config.load(tmp_path / "cluster.yml")
    make_certificates(stolen)
    guest, forger = (ssl._create_unverified_context() for _ in range(2))
    forger.load_cert_chain(stolen.certs / "node-2.crt", stolen.certs / "node-2.key")
    hellos = (
        PeerHello(NEWEST, "virtual", NodeId(2), NodeId(1), stolen.shared.digest()),
        ClientHello(PROTOCOL_VERSION, "virtual", "bank", 1, "evelyn:guess"),
    )
    for context, hello in product((None, guest, forger), hellos):
        plain = socket.create_connection(("10.79.79.1", 7101), timeout=30)
        outcome = pytest.raises((ssl.SSLError, ConnectionError)) if context is forger else nullcontext()
        with context.wrap_socket(plain) if context else plain as line, outcome:
            line.sendall(frame(msgspec.msgpack.encode(hello)))
            told = msgspec.msgpack.decode(line.recv(4096)[4:], type=Rejected)
            assert told.reason == ("certificate" if context else "security")
    for page, order in ("status", None), ("admin/backup", b"{}"), ("admin/handover", b"{}"), ("admin/fault", b"{}"):
        request = urllib.request.Request(f"https://10.79.79.1:7201/{page}", order, {"Content-Type": "application/json"})
        with pytest.raises(urllib.error.HTTPError, match="403") as refused:
            urllib.request.urlopen(request, timeout=30, context=guest)
        refused.value.close()
    assert "balance 100" in inside(f"bankclient balance {account}")
    assert processes(run) == before


def test_a_data_disk_that_is_mounted_late_keeps_no_node_down(run: Run) -> None:
    place = "/var/lib/paxosnode"
    take = f"mkdir /mnt/disk && mount --bind {place} /mnt/disk && umount {place}"
    give = f"mount --bind /mnt/disk {place} && umount /mnt/disk"
    refused = "until systemctl show --property=ExecMainStatus paxosnode | grep -q =2; do sleep 0.2; done"
    served = "until systemctl is-active --quiet paxosnode; do sleep 0.2; done"
    script = (
        f"systemctl stop paxosnode && {take} && systemctl start --no-block paxosnode && {refused} && {give} && {served}"
    )
    run("./paxoslab", "ssh", "node2", f"sudo timeout 120 sh -c '{script}'")


@pytest.mark.parametrize(
    ("settings", "sentence"),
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
def test_a_live_cluster_is_left_as_it_is(run: Run, settings: list[str], sentence: str) -> None:
    before = processes(run)
    output = run(*playbook("deploy", *(word for setting in settings for word in ("-e", setting))), code=2)
    assert sentence in " ".join(output.split())
    assert "No changes were made" in output
    assert processes(run) == before


def test_a_node_whose_data_is_gone_or_not_its_own_is_not_started(run: Run) -> None:
    before = processes(run)
    data = "/var/lib/paxosnode"
    run("./paxoslab", "ssh", "node2", f"sudo systemctl stop paxosnode && sudo mv {data}/data {data}/away")
    output = run(*playbook("deploy"), code=2)
    assert "node2 has no data, but node1 and node3 have data." in output
    assert "Is its disk mounted?" in output
    # The data of another node is found by the program itself.
    run("./paxoslab", "ssh", "node1", f"sudo tar -C {data} -cf - data > /tmp/data.tar && sudo chmod 644 /tmp/data.tar")
    key, known = Lab.of(SUBNET).key, Lab.of(SUBNET).known_hosts
    archive = subprocess.run(
        ["ssh", "-i", str(key), "-o", f"UserKnownHostsFile={known}", "lab@10.79.79.1", "cat /tmp/data.tar"],
        capture_output=True,
        check=True,
    ).stdout
    subprocess.run(
        ["ssh", "-i", str(key), "-o", f"UserKnownHostsFile={known}", "lab@10.79.79.2", f"sudo tar -C {data} -xf -"],
        input=archive,
        check=True,
    )
    output = " ".join(run(*playbook("deploy", "--tags", "nodes"), code=2).split())
    assert f"node2: the data directory {data}/data cannot be used by node 2 of cluster virtual" in output
    run("./paxoslab", "ssh", "node2", f"sudo rm -r {data}/data && sudo mv {data}/away {data}/data")
    run("./paxoslab", "ssh", "node2", "sudo systemctl start paxosnode")
    after = processes(run)
    assert (after["node1"], after["node3"]) == (before["node1"], before["node3"])


@pytest.fixture
def customer(run: Run) -> Iterator[None]:
    """Pays in all the time, and sees by each balance that nothing was lost or done twice."""
    is_over = threading.Event()

    def pay() -> None:
        nodes = ",".join(f"10.79.79.{number}:7101" for number in (1, 2, 3))
        with connect(None, "bank", nodes=nodes, cluster="virtual", identity=str(SECRETS / "operator.crt")) as bank:
            balance = bank.balance(8008)
            while not is_over.wait(0.1):
                balance += 1
                assert bank.deposit(8008, 1) == balance

    with ThreadPoolExecutor(1) as threads:
        paying = threads.submit(pay)
        yield
        is_over.set()
        paying.result()


@pytest.mark.usefixtures("customer")
def test_a_lost_disk_is_replaced(run: Run) -> None:
    before = processes(run)
    run("./paxoslab", "ssh", "node2", "sudo systemctl stop paxosnode && sudo rm -r /var/lib/paxosnode/data")
    assert "The requested cluster change is unsafe" in run(
        *playbook("replace", "-e", "replace_node=node1"), code=2
    )  # the wrong node
    assert "none failed" in run(*playbook("replace", "--skip-tags", "monitoring", "-e", "replace_node=node2"))
    after = processes(run)
    assert (after["node1"], after["node3"]) == (before["node1"], before["node3"])
    for name in after:  # and systemd takes none of them for one that stops
        assert run("./paxoslab", "ssh", name, "systemctl is-active paxosnode").strip() == "active"


@pytest.mark.usefixtures("customer")
def test_the_cluster_grows_and_shrinks_under_load(run: Run) -> None:
    """The playbook itself judges what clients saw."""
    before = processes(run)
    run("./paxoslab", "up", "--nodes", "5", "--data-mb", "300")
    for members in ("5", "3"):
        output = run(*playbook("scale", "--skip-tags", "monitoring"), PAXOSLAB_MEMBERS=members)
        assert "none failed" in output
        told = run("./paxoslab", "ssh", "node1", "sudo paxosctl --config /etc/paxosnode/cluster.yml members")
        assert f"{members} members" in told
    assert processes(run) == before
    assert "inactive" in run("./paxoslab", "ssh", "node5", "systemctl is-active paxosnode || true")
    machine.discard(Lab.existing(SUBNET).machine("node5"))  # the tests go on with one that has left: node4


@pytest.mark.usefixtures("customer")
def test_backups_are_made_and_tried_and_the_oldest_go(run: Run) -> None:
    folder = "/var/backups/paxos-twisted"
    run("./paxoslab", "ssh", "monitor", f"sudo install -D /dev/null {folder}/2001-01-01T000000Z.backup")
    output = " ".join(run(*playbook("backup", "-e", "backup_keep=1")).split())  # it ends with restore.yml
    assert "is good: cluster virtual" in output
    assert "the second cluster has the same state" in output
    assert output.count("none failed") == 2
    look = f"sudo ls {folder}; cat /var/lib/prometheus/node-exporter/*.prom"
    told = r"\S+\.backup\s+paxos_backup_timestamp_seconds \d+\s+paxos_backup_tried_timestamp_seconds \d+"
    assert re.fullmatch(told, run("./paxoslab", "ssh", "monitor", look).strip())


def test_certificates_are_renewed_under_load(run: Run) -> None:
    before = processes(run)
    assert "none failed" in run(*playbook("renew"))
    assert processes(run) == before


@pytest.mark.usefixtures("customer")
def test_another_version_comes_and_goes_under_load(run: Run, versions: Versions) -> None:
    """The playbook itself judges what clients saw, and how often leadership moved."""
    status = "sudo paxosctl --config /etc/paxosnode/cluster.yml --output json status"
    for_good = ("-e", "upgrade_for_good=yes")  # nothing is new in this version: the shortest step that a load can have
    for words, loads, count in ((versions["next"].result(), 1, 3), (for_good, 2, 0)):
        output = run(*playbook("upgrade", *words))
        assert output.count("none failed") == loads
        assert run("./paxoslab", "ssh", "node1", status).count('"version": "0.3.0"') == count


def empty_panels(metric_pattern: str, since: float) -> set[str]:
    """Return the panels that use a matching metric and have had no data in the deployed Prometheus since `since`."""
    expressions = [entry for entry in of_dashboards() if re.search(metric_pattern, entry.expr)]
    assert expressions
    empty = set()
    for entry in expressions:
        query = Template(entry.expr).substitute(cluster="virtual", node=".*", __rate_interval="4s")
        form = urlencode({"query": query, "start": since, "end": time.time(), "step": 0.5}).encode()
        with urllib.request.urlopen("http://10.79.79.100:9090/api/v1/query_range", form, timeout=60) as response:
            result = json.load(response)["data"]["result"]
        if all(value == "NaN" for series in result for _, value in series["values"]):
            empty.add(entry.where)
    return empty


def test_benchmark_without_options_fills_the_dashboard(run: Run) -> None:
    started = time.time() + 5  # Exclude samples from the previous test's load.
    for _ in range(10):  # Scrapes can time out on a busy host.
        run("./paxoslab", "ssh", "monitor", "bankclient --bench")
        if time.time() > started and not empty_panels("bankclient_(?!failover)", started):
            return
    assert not empty_panels("bankclient_(?!failover)", started)


def test_the_leader_is_killed_and_cut_off(run: Run, tmp_path: Path) -> None:
    wanted = ["one-client", "three-clients", "lossy-clients", "leader-killed-lab", "leader-cut-off", "power-cut"]
    scenarios = f"crash_test_scenarios={','.join(wanted)}"
    started = time.time() + 5  # Exclude samples from the previous test's load.
    output = run(*playbook("failover_test", "-e", scenarios, "-e", f"crash_test_folder={tmp_path}"))
    assert "violation" not in output
    report = json.loads((tmp_path / "report.json").read_text())
    judged = {one["name"]: one["verdict"] for one in report["scenarios"]}
    assert judged.keys() == set(wanted)
    assert set(judged.values()) <= {"ok", "missed"}
    assert output.index("Show the result of one-client") < output.index("Run scenario three-clients (2 of 6)")
    assert not empty_panels("bankclient_|paxos_failover_", started)
    assert_archive_has_no_secrets(tmp_path)


def assert_archive_has_no_secrets(directory: Path) -> None:
    """Archive `directory`, following symlinks as `zip -r` does, and search it for keys and tokens."""
    archive = subprocess.run(["tar", "-chf", "-", "-C", directory, "."], capture_output=True, check=True).stdout
    assert b"report.json" in archive
    assert not re.findall(rb'PRIVATE KEY|token": ?"|_TOKEN=|machines\.json|grafana-admin-password', archive)


def test_a_story_is_played_on_machines(run: Run, tmp_path: Path) -> None:
    """The same one as on processes. Ansible tells the program how to reach them."""
    words = ("soak", "--rounds", "2", "--kind", "kill leader", "--kind", "deaf leader")
    output = run("paxoscluster", *words, "--inventory", "inventories/virtual", "--output", "json", f"--dir={tmp_path}")
    assert_archive_has_no_secrets(tmp_path)
    assert json.loads(output)["facts"]["nodes"] == "3, each on a machine of its own"


def test_two_people_at_two_machines_one_of_them_redirected(run: Run) -> None:
    """Each types transactions at a node that may not lead; one after the other they see the same account."""
    for number, (name, balance) in enumerate([("node1", 100), ("node2", 200), ("node3", 300)], 1):
        config = "--config /etc/paxosnode/cluster.yml"
        ask = f"sudo bankclient {config} --nodes 10.79.79.{number}:7101 --cluster virtual deposit 7007 100"
        assert f"account 7007: balance {balance}" in run("./paxoslab", "ssh", name, ask)


def test_the_lab_does_not_touch_other_networks(run: Run) -> None:
    ours = network.traces(Lab.of(SUBNET))
    assert ours and all("79-79" in trace or "79_79" in trace for trace in ours)


def test_a_new_cluster_begins_with_a_backup(run: Run, versions: Versions, tmp_path: Path) -> None:
    """It gets the program with a bug that the next test needs, which saves a deployment."""
    paxosctl = "sudo -i paxosctl --output json"
    before = json.loads(run("./paxoslab", "ssh", "monitor", f"{paxosctl} backup /tmp/last.backup"))
    backup = tmp_path / "last.backup"
    backup.write_bytes(base64.b64decode(run("./paxoslab", "ssh", "monitor", "sudo base64 /tmp/last.backup")))
    deploy = playbook("deploy", "--tags", "nodes", "-e", f"paxosnode_backup={backup}")
    assert "A backup can only be restored into a new cluster" in " ".join(run(*deploy, code=2).split())
    for name in ("node1", "node2", "node3"):
        run("./paxoslab", "ssh", name, "sudo systemctl stop paxosnode && sudo rm -r /var/lib/paxosnode/data")
    run(*deploy, *versions["broken"].result())
    after = json.loads(run("./paxoslab", "ssh", "monitor", f"{paxosctl} backup /tmp/again.backup"))
    assert after["digest"] == before["digest"]


def test_a_program_with_a_bug_is_found_out(run: Run, tmp_path: Path) -> None:
    """One safety rule is switched off: repeated requests are executed again. Clients that lose answers repeat them."""
    words = ("-e", "crash_test_scenarios=lossy-clients", "-e", f"crash_test_folder={tmp_path / 'run'}")
    output = run(*playbook("failover_test", *words), code=2)
    assert "✗ each request took effect once" in output
    assert "A check failed" in output


def test_destroy_leaves_nothing_of_ours_and_takes_nothing_of_others(run: Run) -> None:
    theirs = ["/etc/prometheus/rules/theirs.yml", "/opt/paxos-twisted/theirs"]
    run("./paxoslab", "ssh", "monitor", f"sudo touch {' '.join(theirs)}")
    run(*playbook("destroy", "-e", "confirm=yes"))
    places = "/opt/paxos-twisted/* /etc/paxos* /var/lib/paxosnode/data /usr/local/bin/* /usr/local/lib/paxos*"
    watching = "/etc/prometheus/certs/* /etc/prometheus/rules/* /etc/prometheus/targets/* /etc/grafana/paxos"
    look = f"sudo sh -c 'ls -d {places} {watching} 2>/dev/null'"
    for name, left in ("node1", []), ("node4", []), ("monitor", theirs):
        said = run("./paxoslab", "ssh", name, f"{look}; systemctl is-active paxosnode || true")
        assert said.split() == [*left, "inactive"]
    assert not SECRETS.exists()
