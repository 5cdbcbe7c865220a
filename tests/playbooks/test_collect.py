"""Tests of the module and the action behind collect.yml. `virtual_lab/test_recipes.py` runs it on deployed hosts."""

import json
import os
import subprocess
import sys
import tarfile
import time
from pathlib import Path

import pytest

from tests.playbooks.test_inventory_checks import ANSIBLE, load_module
from tests.playbooks.test_playbooks import find_program, run

pytestmark = pytest.mark.ansible

NOON_US = 1_767_268_800_000_000  # 2026-01-01T12:00:00Z
TOKEN = "aB3" * 14 + "A"


@pytest.fixture(scope="module")
def diagnostics():
    return load_module(ANSIBLE / "plugins/modules/paxos_diagnostics.py")


@pytest.fixture(scope="module")
def report():
    return load_module(ANSIBLE / "plugins/action/paxos_bug_report.py")


def json_line(clock, message):
    return json.dumps({"time": f"2026-01-01T{clock}Z", "level": "info", "node": 1, "message": message})


def make_daemon_host(directory, logs, **params):
    """Return the module's options for a host whose daemons have written these logs."""
    (directory / "run").mkdir(parents=True)
    for name, text in logs.items():
        (directory / "run" / name).write_bytes(text.encode(errors="surrogateescape"))
    layout = {f"{name}_dir": str(directory / name) for name in ("run", "install", "state", "client", "node", "unit")}
    layout |= {"manager": "daemon", "units": {"paxosnode": "paxosnode.service"}}
    return {"layout": layout, "parts": ["node_log"], "age_s": 0, "log_bytes": 10**6, "prometheus_port": ""} | params


def make_journal(directory, *records):
    """Return a stand-in for journalctl that has these (time, program, message) records."""
    keys = ("__REALTIME_TIMESTAMP", "SYSLOG_IDENTIFIER", "MESSAGE")
    lines = [json.dumps(dict(zip(keys, record, strict=True))) + "\n" for record in reversed(records)]
    (directory / "journal").write_text("".join(lines))
    return ["sh", "-c", f"cat {directory}/journal"]


def test_logs_of_all_hosts_are_merged_in_time_order(tmp_path, monkeypatch, diagnostics, report):
    first = json_line("12:00:01.000000", "first")
    daemons = make_daemon_host(
        tmp_path / "daemons",
        {
            "paxosnode.log.1": first[:30],  # The rotation splits this line.
            "paxosnode.log": f"{first[30:]}\n2026-01-01T12:00:03.000Z node 1 error failed\n    in apply\n"
            f"Traceback \udcff\x1b[2J\n  File x\n{json_line('12:00:07.000000', 'started')}\n",
            "supervisord.log": "2026-01-01 21:00:08,500 INFO success: paxosnode\n",
        },
    )
    systemd = make_daemon_host(tmp_path / "systemd", {})
    systemd["layout"] |= {
        "manager": "system",
        "journal": make_journal(
            tmp_path,
            (NOON_US + 3_500_000, "paxosnode", json_line("12:00:02.000000", "received late\nsecond line")),
            (NOON_US + 5_000_000, "systemd", "Main process exited"),
            (NOON_US + 500_000, "paxosnode", list(b"after a clock step \xff")),
        ),
    }
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "JST-9")
        time.tzset()
        results = {"node1": diagnostics.collect(daemons), "node2": diagnostics.collect(systemd)}
    time.tzset()
    assert [line.removeprefix("2026-01-01T12:00:") for line in report.merge_logs(results, "nodes")] == [
        "00.500000Z node2 paxosnode: after a clock step \ufffd",
        "01.000000Z node1 paxosnode: info  first",
        "02.000000Z node2 paxosnode: info  received late",
        "02.000000Z node2 paxosnode:     second line",
        "03.000000Z node1 paxosnode: error failed",
        "03.000000Z node1 paxosnode:     in apply",
        "05.000000Z node2 systemd: Main process exited",
        "07.000000Z node1 paxosnode: Traceback \ufffd\\u001b[2J",
        "07.000000Z node1 paxosnode:   File x",
        "07.000000Z node1 paxosnode: info  started",
        "08.500000Z node1 supervisord: INFO success: paxosnode",
    ]


def test_error_without_a_time_is_kept_although_the_previous_entry_is_old(tmp_path, diagnostics, report):
    log = f"{json_line('12:00:00.000000', 'old')}\ncluster.yml: unknown key\n"
    result = diagnostics.collect(make_daemon_host(tmp_path, {"paxosnode.log": log}, age_s=3600))
    (line,) = report.merge_logs({"node1": result}, "nodes")
    assert line.endswith("cluster.yml: unknown key")


@pytest.mark.parametrize("manager", ["daemon", "system"])
def test_large_log_keeps_its_newest_entries_and_says_so(tmp_path, diagnostics, report, manager):
    lines = [json_line(f"12:00:00.{index:06}", f"entry {index}") for index in range(2000)]
    params = make_daemon_host(tmp_path, {"paxosnode.log.1": "\n".join(lines[:1990]) + "\n"}, log_bytes=5000)
    (tmp_path / "run/paxosnode.log").write_text("\n".join(lines[1990:]))
    journal = make_journal(tmp_path, *((NOON_US, "paxosnode", line) for line in lines))
    params["layout"] |= {"manager": manager, "journal": journal}
    result = diagnostics.collect(params)
    numbers = [int(line.split()[-1]) for line in report.merge_logs({"node1": result}, "nodes")]
    assert 10 < len(numbers) < 100
    assert numbers == list(range(2000 - len(numbers), 2000))
    assert "older entries were left out" in result["problems"][0]


def test_unreadable_journal_is_reported(tmp_path, diagnostics):
    params = make_daemon_host(tmp_path, {})
    params["layout"] |= {"manager": "user", "journal": ["sh", "-c", "echo insufficient permissions >&2; exit 1"]}
    assert diagnostics.collect(params)["problems"][0] == "the node's journal: insufficient permissions"


@pytest.mark.parametrize(
    "line",
    [
        "sudo: ann : command not allowed ; ENV=PAXOS_TOKEN=ann:hunter2 ; COMMAND=/usr/local/bin/bankclient",
        "COMMAND=/usr/bin/curl -H 'Authorization: Bearer ann:hunter2' node1:7201",
        "COMMAND=/usr/bin/tool --password hunter2",
        "COMMAND=/usr/sbin/grafana cli admin reset-admin-password hunter2",
        "GF_SECURITY_ADMIN_PASSWORD='two hunter2'",
        '{"user": "ann", "password": "hunter2"}',
        "remote write to amqp://ann:hunter2@example.com/write failed",
        r'ts=2026-01-01T12:00:00Z err="Post \"https://hooks.example.com/services/hunter2\": EOF"',
        "notify https://hunter2.example.com failed",
        f"unknown credential ann:{TOKEN}",
        f"-----BEGIN PRIVATE KEY-----\n{'hunter2+' * 8}\nhunter2=\n-----END PRIVATE KEY-----",
    ],
)
def test_credentials_that_other_programs_log_are_removed(tmp_path, diagnostics, report, line):
    params = make_daemon_host(tmp_path, {"paxos-alertmanager.log": f"{line}\nthe next line"}, parts=["other_logs"])
    logs = {"other": diagnostics.pack(json.dumps(entry).encode() + b"\n" for entry in read_other(diagnostics, params))}
    text = "\n".join(report.merge_logs({"monitor": {"logs": logs}}, "other"))
    assert "hunter2" not in text and TOKEN not in text
    assert "REDACTED" in text and text.endswith("the next line")


def read_other(diagnostics, params):
    """Return the entries of the first log, without this machine's own warnings."""
    _, _, read = next(diagnostics.plan_logs(params["layout"], params["parts"]))
    return read(0, 10**6)[0]


@pytest.mark.parametrize("plant", [os.symlink, os.link, lambda _, path: os.mkfifo(path)], ids=["soft", "hard", "FIFO"])
def test_node_cannot_have_another_file_collected_as_its_audit_log(tmp_path, diagnostics, plant):
    (key := tmp_path / "ca.key").write_text("secret")
    plant(key, tmp_path / "audit.json")
    content, problem = diagnostics.collect_file(lambda: diagnostics.read_file(str(tmp_path / "audit.json")))
    assert (content, bool(problem)) == (b"", True)


def test_wrong_clock_is_reported(report):
    hosts = {
        name: {"result": {"problems": [], "period_s": [at, at]}} for name, at in (("a", 40), ("b", 105), ("c", 200))
    }
    assert [problem.partition(", which")[0] for problem in report.list_problems(hosts, 100, 110)] == [
        "a: its clock is at least 60 s behind",
        "c: its clock is at least 90 s ahead",
    ]


def test_start_of_the_logs_is_a_past_time():
    age_seconds = load_module(ANSIBLE / "plugins/filter/durations.py").age_seconds
    assert [age_seconds(text, "since") for text in ("-1h", "90min", "2 days ago")] == [3600, 5400, 172800]
    assert age_seconds("2026-01-01T12:00Z", "since") - age_seconds("2026-01-01 12:00-01:00", "since") > 3500
    for text in ("", "soon", "2", "2999-01-01", "2026-13-01"):
        with pytest.raises(Exception, match="since is"):
            age_seconds(text, "since")


@pytest.mark.skipif(sys.platform != "linux", reason="hosts run Linux")
def test_dead_cluster_with_an_unreachable_host_yields_one_private_archive(tmp_path: Path):
    local = {"ansible_connection": "local", "ansible_python_interpreter": sys.executable, "paxosnode_id": 1}
    unreachable = {"ansible_host": "127.0.0.1", "ansible_port": 1, "ansible_ssh_executable": str(tmp_path / "ssh")}
    (tmp_path / "ssh").write_text("#!/bin/sh\necho 'No route to host' >&2\nexit 255\n")
    (tmp_path / "ssh").chmod(0o700)
    variables = {"ansible_become": False, "cluster_name": "never-deployed", "collect_to": str(tmp_path / "out")}
    hosts = {"node1": local, "node2": unreachable | {"paxosnode_id": 2}}
    inventory = {"all": {"vars": variables}, "paxosnodes": {"hosts": hosts}, "clients": {}, "monitoring": {}}
    (tmp_path / "hosts.json").write_text(json.dumps(inventory))
    output = run(find_program("ansible-playbook"), "-i", str(tmp_path / "hosts.json"), "collect.yml", code=0)
    assert "changed=1" not in output
    assert sorted(path.name for path in tmp_path.iterdir()) == [".paxos", "hosts.json", "out.tar.gz", "ssh"]
    assert [path.name for path in (tmp_path / ".paxos").iterdir()] == [".gitignore"]
    assert (tmp_path / "out.tar.gz").stat().st_mode & 0o077 == 0
    with tarfile.open(tmp_path / "out.tar.gz") as archive:
        files = {member.name: archive.extractfile(member).read().decode() for member in archive}
    assert subprocess.check_output(["uname", "-r"], text=True).strip() in files["out/hosts/node1/versions.txt"]
    assert "out/nodes.log" in files
    for text in (output, files["out/README.txt"]):
        assert "node2: nothing was collected: no response" in text
        assert "cluster: no client host could run paxosctl" in text


def test_ordinary_text_is_not_mistaken_for_a_credential(report):
    text = "AmbientCapabilities=\ninvalid or revoked password or token: ann\nhttps://10.0.0.1:7201/metrics\n"
    assert report.redact(text) == text
