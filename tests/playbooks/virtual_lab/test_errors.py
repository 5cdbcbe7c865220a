"""Broken hosts, unsafe changes, attacks and data loss. The first tests need hosts without a deployment."""

import base64
import json
import re
import shutil
import socket
import ssl
import subprocess
import urllib.error
import urllib.request
from contextlib import nullcontext
from itertools import product
from pathlib import Path

import msgspec
import pytest
from virtual.plan import Lab

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NodeId
from paxos_twisted.config import config
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, HandshakeRejected, PeerHello
from tests.playbooks.test_playbooks import PLAYBOOKS
from tests.playbooks.virtual_lab.helpers import (
    NETWORK,
    SECRETS,
    SUBNET,
    Run,
    Versions,
    node_pids,
    parse_recap,
    playbook,
    run_on_monitor,
)

pytestmark = pytest.mark.stage("lab-errors")

READ_ONLY_PLAYBOOKS = {"check_inventory.yml", "collect.yml", "status.yml"}

SO_RCVBUFFORCE = 33
"""The socket option that lets root exceed the receive buffer limit."""


def test_power_loss_discards_only_unsynced_writes(run: Run) -> None:
    write = "cd /var/lib/paxosnode-virtual; echo old | tee synced unsynced; sync synced unsynced .;"
    write += "echo new | dd of=synced conv=notrunc,fsync; echo new | dd of=unsynced conv=notrunc; cat unsynced"
    read = "cd /var/lib/paxosnode-virtual; cat synced unsynced; rm synced unsynced; sync ."
    for _ in range(3):  # The host may write the page back early, for example if another process calls sync.
        assert run_on_monitor(run, write).split() == ["old", "new"]
        run("./paxoslab", "power-cut", "monitor")
        run("./paxoslab", "boot", "monitor")
        synced, unsynced = run_on_monitor(run, read).split()
        assert synced == "new"
        if unsynced == "old":
            return
    pytest.fail("an unsynced write survived every power loss")


def test_installation_waits_for_the_apt_lock(run: Run, tmp_path: Path) -> None:
    """Without python3-apt, Ansible's module runs apt-get to install that, and ignores its own `lock_timeout`."""
    run_on_monitor(run, "dpkg --remove --force-depends python3-apt")
    hold = "import fcntl, time; file = open('/var/lib/apt/lists/lock', 'w'); fcntl.lockf(file, 2); time.sleep(15)"
    run_on_monitor(run, f'systemd-run --quiet --unit=holder python3 -c "{hold}"')
    run_on_monitor(run, "until lslocks | grep -q lists/lock; do sleep 0.1; done")
    tasks = [
        {"paxos.twisted.paxos_apt": {"name": "python3-apt", "update_cache": True}},
    ]
    (tmp_path / "apt.yml").write_text(json.dumps([{"hosts": "monitor", "become": True, "tasks": tasks}]))
    run(*playbook(str(tmp_path / "apt")))
    run_on_monitor(run, "python3 -c 'import apt'")


def test_preflight_reports_all_host_problems(run: Run) -> None:
    """Cover a port conflict, a full disk and a powered-off host in a single run."""
    listen = "sudo systemd-run --quiet --unit=squatter /usr/bin/python3 -m http.server 7101"
    run("./paxoslab", "ssh", "node1", listen)
    run("./paxoslab", "ssh", "node1", "until ss --listening --numeric --tcp | grep -q :7101; do sleep 0.1; done")
    run("./paxoslab", "ssh", "node2", "sudo fallocate --length 250M /var/lib/paxosnode-virtual/photos")
    run("./paxoslab", "power-cut", "node3")
    output = run(*playbook("deploy", "-e", "ansible_timeout=10"), code=2)
    text = " ".join(output.split())
    assert "Host preflight checks failed. No changes were made." in text
    assert "node1: port 7101 is in use by python3 (pid" in text
    assert re.search(r"node2: has \d+ MB left at /var/lib/paxosnode-virtual, but a node needs 100 or more", text)
    assert "node3 cannot be reached: no response; check the address and that the host is up" in text
    assert all(row["changed"] == 0 for row in parse_recap(output).values())
    run("./paxoslab", "ssh", "node1", "sudo systemctl stop squatter.service")
    run("./paxoslab", "ssh", "node2", "sudo rm /var/lib/paxosnode-virtual/photos")
    run("./paxoslab", "boot", "node3")


def test_wrong_ssh_key_is_reported(run: Run, tmp_path: Path) -> None:
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(tmp_path / "key")], check=True)
    (tmp_path / "ssh").mkdir()
    wrong_key = ("-e", f"ansible_ssh_private_key_file={tmp_path / 'key'}")
    output = run(*playbook("deploy", *wrong_key), code=2, ANSIBLE_SSH_CONTROL_PATH_DIR=str(tmp_path / "ssh"))
    assert output.count("cannot be reached: SSH authentication failed; check ansible_user") >= 4


@pytest.mark.usefixtures("deployed_lab")
def test_eavesdropper_with_config_gains_no_access(run: Run, tmp_path: Path) -> None:
    def run_on_node(command: str) -> str:
        return run("./paxoslab", "ssh", "node1", f"sudo PAXOS_CONFIG=/etc/paxosnode-virtual/cluster.yml {command}")

    before, account = node_pids(run), 4711471147
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)) as sniffer:
        sniffer.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 26)
        sniffer.bind((Lab.from_subnet(SUBNET).machine("node1").veth, 0))
        sniffer.settimeout(60)
        run_on_node("paxosctl user add evelyn")
        token = run_on_node("paxosctl user token evelyn").strip()
        run_on_node(f"bankclient deposit {account} 100")
        assert "requires 'account 1'" in run_on_node(f"PAXOS_TOKEN={token} bankclient withdraw 1 1 2>&1 || true")
        urllib.request.urlopen(f"http://{NETWORK}.1:7201/livez", timeout=30).close()
        # This plaintext request marks the end of the capture.
        while b"GET /livez" not in (packet := sniffer.recv(1 << 17)):
            assert not any(item in packet for item in (b"evelyn", token[-20:].encode(), account.to_bytes(8, "big")))

    (tmp_path / "cluster.yml").write_text(run_on_node("cat /etc/paxosnode-virtual/cluster.yml"))
    stolen = config.load(tmp_path / "cluster.yml")
    ensure_certificates(stolen)
    anonymous, forger = (ssl._create_unverified_context() for _ in range(2))
    forger.load_cert_chain(stolen.cert_dir / "node-2.crt", stolen.cert_dir / "node-2.key")
    handshakes = (
        PeerHello(LATEST_FORMAT, "virtual", NodeId(2), NodeId(1), stolen.shared.peer_settings),
        ClientHello(PROTOCOL_VERSION, "virtual", "bank", 1, "evelyn:guess"),
    )
    for context, handshake in product((None, anonymous, forger), handshakes):
        plain = socket.create_connection((f"{NETWORK}.1", 7101), timeout=30)
        outcome = pytest.raises((ssl.SSLError, ConnectionError)) if context is forger else nullcontext()
        with context.wrap_socket(plain) if context else plain as connection, outcome:
            connection.sendall(encode_frame(msgspec.msgpack.encode(handshake)))
            rejection = msgspec.msgpack.decode(connection.recv(4096)[4:], type=HandshakeRejected)
            assert rejection.reason == ("certificate" if context else "security")
    for page, body in ("status", None), ("admin/backup", b"{}"), ("admin/handover", b"{}"), ("admin/fault", b"{}"):
        request = urllib.request.Request(f"https://{NETWORK}.1:7201/{page}", body, {"Content-Type": "application/json"})
        with pytest.raises(urllib.error.HTTPError, match="403") as refused:
            urllib.request.urlopen(request, timeout=30, context=anonymous)
        refused.value.close()
    assert "balance 100" in run_on_node(f"bankclient balance {account}")
    assert node_pids(run) == before


@pytest.mark.usefixtures("deployed_lab")
def test_node_starts_after_late_disk_mount(run: Run) -> None:
    path = "/var/lib/paxosnode-virtual"
    unmount = f"mkdir /mnt/disk && mount --bind {path} /mnt/disk && umount {path}"
    remount = f"mount --bind /mnt/disk {path} && umount /mnt/disk"
    refused = "until systemctl show --property=ExecMainStatus paxosnode@virtual | grep -q =2; do sleep 0.2; done"
    served = "until systemctl is-active --quiet paxosnode@virtual; do sleep 0.2; done"
    script = " && ".join(
        [
            "systemctl stop paxosnode@virtual",
            unmount,
            "systemctl start --no-block paxosnode@virtual",
            refused,
            remount,
            served,
        ]
    )
    run("./paxoslab", "ssh", "node2", f"sudo timeout 120 sh -c '{script}'")


@pytest.mark.usefixtures("deployed_lab")
@pytest.mark.parametrize(
    ("settings", "message"),
    [
        pytest.param(
            ["cluster_port=7111"],
            f"address of node 1: {NETWORK}.1:7101 becomes {NETWORK}.1:7111",
            id="a port that all nodes would have to change at once",
        ),
        pytest.param(["cluster_name=other"], "node1: port 7101 is in use by paxosnode", id="another cluster's ports"),
        pytest.param(["ansible_become=false"], "it was deployed with root", id="the same cluster without root"),
        pytest.param(
            ["cluster_application=kv"], "the nodes' data was written with different settings", id="another application"
        ),
    ],
)
def test_unsafe_change_leaves_cluster_untouched(run: Run, settings: list[str], message: str) -> None:
    before = node_pids(run)
    output = run(*playbook("deploy", *(item for setting in settings for item in ("-e", setting))), code=2)
    assert message in " ".join(output.split())
    assert "No changes were made" in output
    assert node_pids(run) == before


@pytest.mark.usefixtures("deployed_lab")
@pytest.mark.parametrize("name", sorted(set(PLAYBOOKS) - READ_ONLY_PLAYBOOKS))
def test_playbook_spares_another_cluster_with_the_same_name(run: Run, tmp_path: Path, name: str) -> None:
    settings = f"cluster_cert_dir={tmp_path} confirm=virtual deploy_stop_all=yes replace_node=node2"
    settings += f" paxosnode_restore_from={__file__}" if name == "restore.yml" else ""
    output = run(*playbook(name.removesuffix(".yml"), "-e", settings), code=2)
    assert "monitor and cluster_cert_dir do not have the same CA" in " ".join(output.split())
    assert not any(row["changed"] for row in parse_recap(output).values())


@pytest.mark.usefixtures("deployed_lab")
def test_monitoring_host_of_another_cluster_is_recognized(run: Run, tmp_path: Path) -> None:
    """The host has no client configuration, so only the CA of its Prometheus identifies it."""
    run_on_monitor(run, "mv /etc/paxos-twisted-virtual /etc/away")
    try:
        output = run(*playbook("check_hosts", "--limit", "monitor", "-e", f"cluster_cert_dir={tmp_path}"), code=2)
    finally:
        run_on_monitor(run, "mv /etc/away /etc/paxos-twisted-virtual")
    assert "monitor and cluster_cert_dir do not have the same CA" in " ".join(output.split())


@pytest.mark.usefixtures("deployed_lab")
def test_destroy_spares_a_cluster_that_it_cannot_identify(run: Run, tmp_path: Path) -> None:
    """The cluster first appears to use plaintext, and then to have left only its data behind."""
    destroy = playbook("destroy", "--limit", "node2", "-e", f"confirm=virtual cluster_cert_dir={tmp_path}")
    for path, message in (
        ("/etc/paxosnode-virtual/certs", "confirm_ca=none"),
        ("/etc/paxosnode-virtual", "its cluster is unknown"),
    ):
        run("./paxoslab", "ssh", "node2", f"sudo mv {path} /etc/away && sudo mv /etc/paxos-twisted-virtual /etc/client")
        try:
            output = run(*destroy, code=2)
        finally:
            run(
                "./paxoslab",
                "ssh",
                "node2",
                f"sudo mv /etc/away {path} && sudo mv /etc/client /etc/paxos-twisted-virtual",
            )
        assert message in " ".join(output.split())
        assert not any(row["changed"] for row in parse_recap(output).values())


@pytest.mark.usefixtures("deployed_lab")
def test_lost_ca_is_replaced_after_confirmation(run: Run) -> None:
    shutil.rmtree(SECRETS)
    deploy = playbook("deploy", "-e", "deploy_stop_all=yes")
    (confirmation,) = set(re.findall(r"confirm_ca=\w+", run(*deploy, code=2)))
    run(*deploy, "-e", confirmation)
    run(*playbook("check_hosts"))


@pytest.mark.usefixtures("deployed_lab")
def test_node_with_missing_or_foreign_data_is_not_started(run: Run) -> None:
    before = node_pids(run)
    data = "/var/lib/paxosnode-virtual"
    run("./paxoslab", "ssh", "node2", f"sudo systemctl stop paxosnode@virtual && sudo mv {data}/data {data}/away")
    output = run(*playbook("deploy"), code=2)
    assert "node2 has no data, but node1 and node3 have data." in output
    assert "Is its disk mounted?" in output
    run("./paxoslab", "ssh", "node1", f"sudo tar -C {data} -cf - data > /tmp/data.tar && sudo chmod 644 /tmp/data.tar")
    key, known_hosts = Lab.from_subnet(SUBNET).key, Lab.from_subnet(SUBNET).known_hosts
    archive = subprocess.run(
        ["ssh", "-i", str(key), "-o", f"UserKnownHostsFile={known_hosts}", f"lab@{NETWORK}.1", "cat /tmp/data.tar"],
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
            f"lab@{NETWORK}.2",
            f"sudo tar -C {data} -xf -",
        ],
        input=archive,
        check=True,
    )
    output = " ".join(run(*playbook("deploy", "--tags", "nodes"), code=2).split())
    assert f"node2: {data}/data belongs to node 1, but the inventory makes this host node 2" in output
    run("./paxoslab", "ssh", "node2", f"sudo rm -r {data}/data && sudo mv {data}/away {data}/data")
    run("./paxoslab", "ssh", "node2", "sudo systemctl start paxosnode@virtual")
    after = node_pids(run)
    assert (after["node1"], after["node3"]) == (before["node1"], before["node3"])


@pytest.mark.usefixtures("deployed_lab")
def test_new_cluster_is_restored_from_backup(run: Run, versions: Versions, tmp_path: Path) -> None:
    """Restore onto the broken release, so that the next test needs no deployment of its own."""
    run("./paxoslab", "ssh", "node1", "sudo bankclient --config /etc/paxosnode-virtual/cluster.yml deposit 9009 100")
    paxosctl = "sudo -i paxosctl --output json"
    before = json.loads(run("./paxoslab", "ssh", "monitor", f"{paxosctl} backup /tmp/last.backup"))
    backup = tmp_path / "last.backup"
    backup.write_bytes(base64.b64decode(run("./paxoslab", "ssh", "monitor", "sudo base64 /tmp/last.backup")))
    deploy = playbook("restore", "--tags", "nodes", "-e", f"paxosnode_restore_from={backup}")
    assert "sets aside the data of node1, node2, node3" in " ".join(run(*deploy, code=2).split())
    for name in ("node1", "node2", "node3"):
        run(
            "./paxoslab",
            "ssh",
            name,
            "sudo systemctl stop paxosnode@virtual && sudo rm -r /var/lib/paxosnode-virtual/data",
        )
    run(*deploy, code=2)  # The disks may only be unmounted, so this still needs the confirmation.
    run(*deploy, *versions["broken"], "-e", "confirm=virtual confirm_older=release")  # That source tree has no history.
    after = json.loads(run("./paxoslab", "ssh", "monitor", f"{paxosctl} backup /tmp/again.backup"))
    assert after["digest"] == before["digest"]


@pytest.mark.usefixtures("deployed_lab")
def test_failover_test_detects_injected_bug(run: Run, tmp_path: Path) -> None:
    """With deduplication disabled, retries after lost replies are applied twice."""
    args = ("-e", "crash_test_scenarios=lossy-clients", "-e", f"crash_test_report_dir={tmp_path / 'run'}")
    output = run(*playbook("failover_test", *args), code=2)
    assert "✗ each request was applied exactly once" in output
    assert "A check failed" in output
