"""The Ansible modules and daemonctl, run as programs on this host."""

import ast
import json
import os
import platform
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.playbooks.test_inventory_checks import ANSIBLE, load_module

pytestmark = [pytest.mark.ansible, pytest.mark.skipif(sys.platform != "linux", reason="the modules run on Linux")]

host_files = load_module(ANSIBLE / "filter_plugins" / "host_files.py")


def run_module(module: str, **arguments: Any) -> dict[str, Any]:
    command = sys.executable, ANSIBLE / "library" / f"{module}.py"
    request = json.dumps({"ANSIBLE_MODULE_ARGS": arguments})
    output = subprocess.run(command, input=request, capture_output=True, text=True, check=False)
    assert output.stdout, output.stderr
    return dict(json.loads(output.stdout))


def test_files_are_written_once_and_drift_is_repaired(tmp_path: Path) -> None:
    file, link, stale = tmp_path / "new" / "file", tmp_path / "link", tmp_path / "new" / "stale"
    files = [
        {"path": str(file), "content": "text", "mode": "0600"},
        {"path": str(link), "state": "link", "target": "new"},
    ]

    def sync(**options: bool) -> list[str]:
        return list(run_module("paxos_files", files=files, prune=[f"{tmp_path}/new/*"], **options)["changed_paths"])

    assert sync(_ansible_check_mode=True) == [str(file), str(link)]
    assert not list(tmp_path.iterdir())
    assert sync() == [str(file), str(link)]
    assert sync() == []
    drifts: list[tuple[Callable[[], object], Path]] = [
        (lambda: file.write_text("edited"), file),
        (lambda: file.chmod(0o644), file),
        (link.unlink, link),
        (stale.touch, stale),
    ]
    for drift, path in drifts:
        drift()
        assert sync() == [str(path)]
    assert (file.read_text(), file.stat().st_mode & 0o777, stale.exists()) == ("text", 0o600, False)


def test_invalid_file_is_not_installed(tmp_path: Path) -> None:
    path = tmp_path / "config"
    path.write_text("good")
    result = run_module("paxos_files", files=[{"path": str(path), "content": "bad", "validate": "grep good %s"}])
    assert result["failed"]
    assert [entry.read_text() for entry in tmp_path.iterdir()] == ["good"]


def test_private_keys_appear_in_no_output(tmp_path: Path) -> None:
    (tmp_path / "copy").mkdir()
    for name in ("node.key", "node.crt"):
        (tmp_path / name).write_text(f"new {name}")
        (tmp_path / "copy" / name).write_text(f"old {name}")
    files = host_files.copy_files(["node.key", "node.crt"], str(tmp_path), str(tmp_path / "copy"))
    output = str(run_module("paxos_files", files=files, _ansible_diff=True, _ansible_verbosity=3))
    assert [text in output for text in ("old node.crt", "old node.key", "new node.key")] == [True, False, False]
    assert (tmp_path / "copy" / "node.key").read_text() == "new node.key"


@pytest.mark.requires(root=True)
@pytest.mark.parametrize("mode", [0o1777, 0o1770], ids=oct)
def test_directory_that_another_user_has_planted_is_rejected(tmp_path: Path, mode: int) -> None:
    victim, planted = tmp_path / "victim", tmp_path / "public" / "paxosnode-lab"
    victim.mkdir(0o755)
    planted.mkdir(parents=True)
    planted.parent.chmod(mode)
    (planted / "data").symlink_to(victim)
    os.chown(planted, 54321, 54321)
    result = run_module("paxos_files", files=[{"path": f"{planted}/data", "state": "directory", "mode": "0700"}])
    assert result["msg"] == f"{planted} belongs to another user"
    assert victim.stat().st_mode & 0o777 == 0o755
    facts = run_module("paxos_facts", name="lab", data_root=str(planted.parent), user_root="~/unused")["facts"]
    assert facts["foreign_dirs"] == [str(planted)]


@pytest.mark.requires(root=True)
def test_program_that_another_user_has_planted_is_not_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    planted = tmp_path / "public" / "paxos"
    base = planted / "lab" / platform.node().partition(".")[0]
    (base / "units").mkdir(parents=True)
    (base / "units" / "paxosnode.service").touch()
    (base / "daemonctl").write_text(f"open('{tmp_path}/ran', 'w')")
    planted.parent.chmod(0o1777)
    os.chown(planted, 54321, 54321)
    facts = load_module(ANSIBLE / "library" / "paxos_facts.py")
    monkeypatch.setattr(os, "geteuid", lambda: facts.pwd.getpwnam("nobody").pw_uid)
    with monkeypatch.context() as patch:  # The directory may appear just after the check.
        patch.setattr(facts, "find_foreign_directories", lambda *_: [])
        facts.inspect_host("lab", "", "", "", "", str(planted))
    assert not (tmp_path / "ran").exists()
    with pytest.raises(PermissionError, match=f"{planted} belongs to another user"):
        facts.inspect_host("lab", "", "", "", "", str(planted))


def test_prometheus_without_targets_still_has_an_owner(tmp_path: Path) -> None:
    (tmp_path / "machine.yml").write_text("# The machines of cluster a.b. Written by ansible/deploy.yml.\n[]\n")
    assert load_module(ANSIBLE / "library" / "paxos_facts.py").find_cluster_name(tmp_path / "machine.yml") == "a.b"


def test_secrets_do_not_reach_the_system_log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "sitecustomize.py").write_text(
        "import sys, syslog; sys.modules['systemd'] = None\n"
        f"syslog.syslog = lambda _, text: open('{tmp_path}/log', 'a').write(text)"
    )
    (tmp_path / "log").touch()
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    files = [{"path": str(tmp_path / "key"), "secret": "BEGIN\nprivate-key\n"}]
    assert run_module("paxos_files", files=files, _ansible_no_log=False)["changed"]
    assert "private-key" not in (tmp_path / "log").read_text()


def test_removal_follows_no_link(tmp_path: Path) -> None:
    (tmp_path / "theirs").mkdir()
    (tmp_path / "theirs" / "file").touch()
    (tmp_path / "link").symlink_to("theirs")
    files = host_files.absent_files([f"{tmp_path}/link"]) + host_files.absent_files([f"{tmp_path}/theirs"], True)
    assert run_module("paxos_files", files=files)["changed_paths"] == [f"{tmp_path}/link"]
    assert (tmp_path / "theirs" / "file").exists()


@pytest.mark.parametrize(
    ("path", "expected"),
    [("/home/ann/x", ("/home", "nfs4")), ("/home/local", ("/home/local", "xfs")), ("/homework", ("/", "ext4"))],
)
def test_file_system_is_that_of_the_innermost_mount(path: str, expected: tuple[str, str]) -> None:
    mounts = "a / ext4 rw\nb /home autofs rw\nc /home nfs4 rw\nd /home/local xfs rw\n"
    assert load_module(ANSIBLE / "library" / "paxos_facts.py").find_mount(path, mounts) == expected


def test_clusters_share_no_path_unit_or_account() -> None:
    facts = load_module(ANSIBLE / "library" / "paxos_facts.py")
    layouts = [facts.plan_system_layout("a", True, "", "")]
    layouts += [
        facts.plan_system_layout(name, False, "/srv", "/srv") for name in ("a", "A", "verify", "x" * 62, "x" * 63)
    ]
    shared = ("manager", "control", "journal", "unit_dir", "runtime_unit_dir", "base_dir", "suffix", "units")
    names = [value for layout in layouts for key, value in layout.items() if key not in shared]
    names += [unit for layout in layouts for unit in layout["units"].values()]
    assert len(names) == len(set(names))
    assert all(len(layout["node_account"]) <= 32 for layout in layouts)


@pytest.fixture
def layout(tmp_path: Path) -> Iterator[dict[str, Any]]:
    """Yield the layout of a host that runs daemons, and stop them afterward."""
    control = [sys.executable, str(shutil.copy(ANSIBLE / "roles/cluster/files/daemonctl", tmp_path))]
    units = {"job": "job.service"}
    yield {
        "manager": "daemon",
        "control": control,
        "journal": [*control, "log"],
        "unit_dir": f"{tmp_path}/units",
        "units": units,
    }
    subprocess.run([*control, "stop"], check=True)


def start_daemon(layout: dict[str, Any], argv: list[str], **service: Any) -> dict[str, Any]:
    service |= {"name": "job", "description": "A job", "argv": argv}
    run_module("paxos_files", files=[host_files.unit_file(service, {"layout": layout, "hostname": "host"})])
    return run_module("paxos_service", layout=layout, name="job.service", state="started", enabled=True)


def test_daemon_gets_its_exact_arguments_and_starts_only_once(layout: dict[str, Any]) -> None:
    text = """a "b" $HOME 100% \\ 'c'"""
    argv = ["sh", "-c", 'printf "%s|%s" "$0" "$TEXT"; exec sleep 600', text]
    environment = {"TEXT": text, "PAXOS_DEPLOYMENT": "one"}
    assert start_daemon(layout, argv, environment=environment)["changed"]
    while not (log := run_module("paxos_service", layout=layout, name="job.service", log_lines=1)["log"]):
        time.sleep(0.05)
    assert log == f"{text}|{text}"
    again = start_daemon(layout, argv, environment={"PAXOS_DEPLOYMENT": "two"})
    assert (again["changed"], again["deployment"]) == (False, "one")
    stops = [run_module("paxos_service", layout=layout, name="job.service", state="stopped") for _ in range(2)]
    assert [result["changed"] for result in stops] == [True, False]


def test_daemonctl_spares_a_process_that_reuses_the_id(layout: dict[str, Any], tmp_path: Path) -> None:
    start_daemon(layout, ["sleep", "600"])
    identity = tmp_path / "run" / "job.process"
    _, start = identity.read_text().split(maxsplit=1)
    subprocess.run([*layout["control"], "stop", "job"], check=True)
    with subprocess.Popen(["sleep", "600"]) as stranger:
        identity.write_text(f"{stranger.pid} {start}")
        subprocess.run([*layout["control"], "stop", "job"], check=True)
        is_running = stranger.poll() is None
        stranger.kill()
    assert is_running


def test_daemon_starts_after_a_power_loss_zeroes_its_process_file(layout: dict[str, Any], tmp_path: Path) -> None:
    (tmp_path / "run").mkdir()
    (tmp_path / "run" / "job.process").write_bytes(bytes(50))
    assert start_daemon(layout, ["sleep", "600"]).get("changed")


def test_daemon_is_found_although_daemonctl_died_during_the_start(layout: dict[str, Any], tmp_path: Path) -> None:
    pid_file = tmp_path / "pid"
    start_daemon(layout, ["sh", "-c", f"(sleep 600; :) & echo $! > {pid_file}"], settings={"PIDFile": pid_file})
    group = os.getpgid(pid := int(pid_file.read_text()))
    (tmp_path / "run" / "job.process").unlink()
    try:
        assert f"MainPID={pid}\n" in subprocess.check_output([*layout["control"], "show"], text=True)
        pid_file.write_text(str(os.getpid()))
        assert "MainPID=0\n" in subprocess.check_output([*layout["control"], "show"], text=True)
    finally:
        pid_file.unlink()
        os.killpg(group, signal.SIGKILL)


@pytest.mark.parametrize("verb", ["start", "restart"])
def test_daemonctl_starts_only_named_units(layout: dict[str, Any], tmp_path: Path, verb: str) -> None:
    (tmp_path / "units").mkdir()
    (tmp_path / "units" / "paxos-load.service").write_text("ExecStart=sleep 600")
    result = subprocess.run([*layout["control"], verb], capture_output=True, text=True, check=False)
    assert not (tmp_path / "run" / "paxos-load.process").exists()
    assert f"{verb} requires a unit" in result.stderr


def test_daemon_that_fails_to_start_is_reported_with_its_output(layout: dict[str, Any], tmp_path: Path) -> None:
    result = start_daemon(layout, ["sh", "-c", "echo no disk; false"], settings={"PIDFile": tmp_path / "pid"})
    assert "job failed to start:\nno disk" in result["msg"]


def test_programs_for_the_hosts_use_no_syntax_newer_than_python_3_8() -> None:
    for path in [*(ANSIBLE / "library").glob("*.py"), ANSIBLE / "roles/cluster/files/daemonctl"]:
        ast.parse(path.read_text(), feature_version=(3, 8))
