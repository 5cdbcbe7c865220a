"""The Ansible modules and daemonctl, run as programs on this host."""

import ast
import json
import os
import platform
import pwd
import re
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psutil
import pytest

from paxos_twisted.admin.monitoring_files import adapt_prometheus_config
from tests.playbooks.test_inventory_checks import ANSIBLE, load_module

pytestmark = [pytest.mark.ansible, pytest.mark.skipif(sys.platform != "linux", reason="the modules run on Linux")]

host_files = load_module(ANSIBLE / "plugins/filter" / "host_files.py")

MODULE_UTILS = ANSIBLE / "plugins/module_utils"


def run_module(module: str, **arguments: Any) -> dict[str, Any]:
    command = sys.executable, ANSIBLE / "plugins/modules" / f"{module}.py"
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


def test_invalid_file_prevents_all_changes(tmp_path: Path) -> None:
    path = tmp_path / "config"
    path.write_text("good")
    files = [
        {"path": str(tmp_path / "earlier"), "content": "text"},
        {"path": str(path), "content": "bad", "validate": "grep good %s"},
    ]
    assert run_module("paxos_files", files=files, prune=[f"{tmp_path}/*"])["failed"]
    assert [entry.read_text() for entry in tmp_path.iterdir()] == ["good"]


def test_only_long_differences_are_summarized(tmp_path: Path) -> None:
    text = "".join(f"line {number}\n" for number in range(1000))
    (tmp_path / "edited").write_text(text + "extra\n")
    files = [{"path": str(tmp_path / name), "content": text} for name in ("new", "edited")]
    new, edited = run_module("paxos_files", files=files, _ansible_diff=True, _ansible_check_mode=True)["diff"]
    assert new == {"prepared": f"{tmp_path}/new: new, 1000 lines (not shown)"}
    assert edited["after"] == text


@pytest.mark.parametrize(("address", "can_bind"), [("127.0.0.1", True), ("203.0.113.1", False), ("a..b", False)])
def test_facts_tell_whether_the_address_can_be_bound(address: str, can_bind: bool) -> None:
    facts = load_module(ANSIBLE / "plugins/modules" / "paxos_facts.py")
    assert (facts.inspect_address(address)["bind_error"] == "") == can_bind


def test_facts_omit_link_local_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    facts = load_module(ANSIBLE / "plugins/modules" / "paxos_facts.py")
    results = [(socket.AF_INET6, 0, 0, "", ("fe80::1", 0, 0, 2)), (socket.AF_INET, 0, 0, "", ("192.0.2.1", 0))]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: results)
    monkeypatch.setattr(facts, "find_bind_error", lambda *_: "")
    assert facts.inspect_address("node1")["local_ips"] == ["192.0.2.1"]
    del results[1]
    assert "link-local" in facts.inspect_address("node1")["bind_error"]


def test_private_keys_appear_in_no_output(tmp_path: Path) -> None:
    (tmp_path / "copy").mkdir()
    for name in ("node.key", "node.crt"):
        (tmp_path / name).write_text(f"new {name}")
        (tmp_path / "copy" / name).write_text(f"old {name}")
    files = host_files.copy_files(["node.key", "node.crt"], str(tmp_path), str(tmp_path / "copy"))
    result = run_module("paxos_files", files=files, _ansible_diff=True, _ansible_verbosity=3)
    result.pop("_ansible_new_secrets", None)  # Ansible 2.22 removes this list, and masks its items in all output.
    output = str(result)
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
    facts = run_module("paxos_facts", name="lab", data_root=str(planted.parent), user_root="~/unused")
    assert facts["msg"].startswith(f"{planted} belongs to another user")


@pytest.mark.requires(root=True)
def test_program_that_another_user_has_planted_is_not_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    planted = tmp_path / "public" / "paxos"
    base = planted / "lab" / platform.node().partition(".")[0]
    (base / "units").mkdir(parents=True)
    (base / "units" / "paxosnode.service").touch()
    (base / "daemonctl").write_text(f"open('{tmp_path}/ran', 'w')")
    planted.parent.chmod(0o1777)
    os.chown(planted, 54321, 54321)
    facts = load_module(ANSIBLE / "plugins/modules" / "paxos_facts.py")
    monkeypatch.setattr(os, "geteuid", lambda: facts.pwd.getpwnam("nobody").pw_uid)
    with monkeypatch.context() as patch:  # The directory may appear just after the check.
        patch.setattr(facts, "check_protected", lambda *_: [])
        facts.inspect_host("lab", "", "", "", "", str(planted), trusted_accounts=[], programs=[])
    assert not (tmp_path / "ran").exists()
    with pytest.raises(PermissionError, match=f"{planted} belongs to another user"):
        facts.inspect_host("lab", "", "", "", "", str(planted), trusted_accounts=[], programs=[])


@pytest.mark.parametrize(
    ("directory", "file"),
    [("node", "cluster.yml"), ("client", "cluster.yml"), ("monitoring/prometheus", "targets/machine.yml")],
)
def test_configuration_without_a_deployment_record_is_obsolete(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, directory: str, file: str
) -> None:
    module, uid = (
        load_module(ANSIBLE / "plugins/modules" / "paxos_facts.py"),
        os.geteuid() or pwd.getpwnam("nobody").pw_uid,
    )
    monkeypatch.setattr(os, "geteuid", lambda: uid)

    def inspect() -> tuple[str, int | str | None]:
        facts = module.inspect_host("lab", "", "", "", "", str(tmp_path), trusted_accounts=[], programs=[])
        return facts["obsolete_dir"], facts["base_port"]

    path = tmp_path / "lab" / platform.node().partition(".")[0] / directory
    (path / file).parent.mkdir(parents=True)
    assert inspect() == ("", None)  # A first deployment was interrupted.
    (path / file).write_text("cluster: lab")
    assert inspect() == (str(path), None)
    for written, expected in (12340, 12340), ("standard", "standard"), ("damaged", None):
        record = host_files.deployment_record(str(path), written)
        Path(record["path"]).write_text(record["content"])
        assert inspect() == ("", expected)


@pytest.mark.parametrize("use_tls", [True, False])
def test_prometheus_configuration_follows_the_cluster(use_tls: bool) -> None:
    config = adapt_prometheus_config((ANSIBLE.parent / "prometheus/prometheus.yml").read_text(), "/p", use_tls)
    job = config["scrape_configs"][0]
    assert config["rule_files"] + job["file_sd_configs"][0]["files"] == ["/p/rules/*.yml", "/p/targets/paxosnode*.yml"]
    expected = ("https", "/p/certs/ca.crt") if use_tls else (None, None)
    assert (job.get("scheme"), job.get("tls_config", {}).get("ca_file")) == expected
    (benchmarks,) = (job for job in config["scrape_configs"] if job["job_name"] == "bankclient")
    expected = ("https", "/p/certs/prometheus.key") if use_tls else (None, None)
    assert (benchmarks.get("scheme"), benchmarks.get("tls_config", {}).get("key_file")) == expected


def test_prometheus_without_targets_still_has_an_owner(tmp_path: Path) -> None:
    (tmp_path / "machine.yml").write_text("# The machines of cluster a.b. Written by ansible/deploy.yml.\n[]\n")
    assert (
        load_module(ANSIBLE / "plugins/modules" / "paxos_facts.py").find_cluster_name(tmp_path / "machine.yml") == "a.b"
    )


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
    assert load_module(ANSIBLE / "plugins/modules" / "paxos_facts.py").find_mount(path, mounts) == expected


def test_only_unused_versions_of_an_archive_are_superseded() -> None:
    archive, layout = {"name": "grafana", "source": "new.tar", "checksum": "", "binary": ""}, {"install_dir": "/opt"}
    old, new = (host_files.archive_dir(archive | {"source": source}, layout) for source in ("old.tar", "new.tar"))
    facts = {"layout": layout, "programs": {"archives": [old, new, old.replace("grafana", "prometheus")]}}
    assert host_files.superseded_archives(archive, facts) == [old]
    assert host_files.superseded_archives(archive | {"binary": f"{old}/bin/grafana"}, facts) == []


def test_clusters_share_no_path_unit_or_account() -> None:
    facts = load_module(ANSIBLE / "plugins/modules" / "paxos_facts.py")
    layouts = [facts.plan_system_layout(name, "/srv", "/srv") for name in ("a", "A", "verify", "x" * 62, "x" * 63)]
    shared = ("manager", "control", "journal", "unit_dir", "runtime_unit_dir", "base_dir", "suffix", "units")
    names = [value for layout in layouts for key, value in layout.items() if key not in shared]
    names += [unit for layout in layouts for unit in layout["units"].values()]
    assert len(names) == len(set(names))
    assert all(len(layout["node_account"]) <= 32 for layout in layouts)


@pytest.fixture(scope="module")
def supervisor_wheel(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Pack the installed Supervisor, which has the locked version."""
    site_packages = Path(str(pytest.importorskip("supervisor").__file__)).parents[1]
    return shutil.make_archive(str(tmp_path_factory.mktemp("wheel") / "supervisor"), "zip", site_packages, "supervisor")


@pytest.fixture
def layout(tmp_path: Path, supervisor_wheel: str) -> Iterator[dict[str, Any]]:
    """Yield the layout of a host that runs daemons, and stop them afterward."""
    base = tmp_path / ("too-long-for-a-socket" * 6)
    base.mkdir()
    shutil.copy(supervisor_wheel, base / "supervisor.whl")
    control = [sys.executable, str(shutil.copy(ANSIBLE / "roles/cluster/files/daemonctl", base))]
    units = {"job": "job.service"}
    yield {
        "manager": "daemon",
        "control": control,
        "journal": [*control, "log"],
        "unit_dir": f"{base}/units",
        "startup_dir": f"{base}/startup",
        "units": units,
    }
    subprocess.run([*control, "shutdown"], check=True)


def start_daemon(layout: dict[str, Any], argv: list[str], **service: Any) -> dict[str, Any]:
    service |= {"name": "job", "description": "A job", "argv": argv}
    facts = {"layout": layout, "hostname": "host", "python_executable": sys.executable, "trusted_accounts": []}
    run_module("paxos_files", files=[host_files.owner_check_file(facts), host_files.unit_file(service, facts)])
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


def daemonctl(layout: dict[str, Any], *arguments: str) -> str:
    return subprocess.check_output([*layout["control"], *arguments], text=True).strip()


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)


def has_exited(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def wait_for_start(layout: dict[str, Any], count: int) -> psutil.Process:
    """Return the job's process once it has started `count` times."""
    wait_until(lambda: daemonctl(layout, "log").count("started") == count)
    return psutil.Process(int(re.findall(r"started (\d+)", daemonctl(layout, "log"))[-1]))


@pytest.fixture
def job(layout: dict[str, Any]) -> psutil.Process:
    """Start and enable a permanent service that logs its starts and graceful stops."""
    script = "trap 'echo graceful; exit' TERM; echo started $$; while :; do sleep 1 & wait; done"
    start_daemon(layout, ["sh", "-c", script], is_permanent=True)
    return wait_for_start(layout, 1)


def test_daemon_returns_after_a_crash(layout: dict[str, Any], job: psutil.Process) -> None:
    job.kill()
    assert f"MainPID={wait_for_start(layout, 2).pid}" in daemonctl(layout, "show")


@pytest.mark.parametrize("command", ["kill --signal=KILL", "stop --no-block"])
def test_injected_crash_lasts_until_it_is_healed(layout: dict[str, Any], job: psutil.Process, command: str) -> None:
    daemonctl(layout, *command.split(), "job")
    wait_until(lambda: daemonctl(layout, "is-active") == "inactive")
    daemonctl(layout, "boot")  # cron runs this periodically.
    assert has_exited(job) and daemonctl(layout, "is-active") == "inactive"
    assert ("graceful" in daemonctl(layout, "log")) == command.startswith("stop")
    daemonctl(layout, "start", "job")
    wait_for_start(layout, 2)


def test_boot_recovers_from_a_killed_supervisor_and_damaged_files(layout: dict[str, Any], job: psutil.Process) -> None:
    run_dir = Path(job.cwd())
    psutil.Process(job.ppid()).kill()
    wait_until(lambda: has_exited(job))
    for name in ("supervisord.conf", "supervisord.pid", "lib/supervisor/options.py"):
        (run_dir / name).write_bytes(bytes(50))
    daemonctl(layout, "boot")
    wait_for_start(layout, 2)


def test_disabled_daemon_does_not_start_at_boot(layout: dict[str, Any], job: psutil.Process) -> None:
    supervisor = psutil.Process(job.ppid())
    run_module("paxos_service", layout=layout, name="job.service", enabled=False)
    daemonctl(layout, "shutdown")
    assert has_exited(job)
    wait_until(lambda: has_exited(supervisor))
    daemonctl(layout, "boot")
    assert daemonctl(layout, "is-active") == "inactive"


@pytest.mark.requires(root=True)
@pytest.mark.parametrize("source", ["argument", "option", "environment"])
def test_service_does_not_start_with_a_planted_directory(layout: dict[str, Any], tmp_path: Path, source: str) -> None:
    (planted := tmp_path / "planted").mkdir()
    os.chown(planted, 54321, 54321)
    argument = {"argument": str(planted), "option": f"--config.file={planted}/file"}.get(source, "")
    start_daemon(layout, ["echo", "has run", argument], environment={} if argument else {"DATA": str(planted)})
    wait_until(lambda: daemonctl(layout, "is-active") == "inactive")
    log = daemonctl(layout, "log")
    assert f"{planted} belongs to another user" in log and "has run" not in log


def test_supervisor_does_not_run_a_recreated_daemonctl(layout: dict[str, Any], job: psutil.Process) -> None:
    base = Path(layout["unit_dir"]).parent
    moved = base.rename(base.with_name("moved"))
    try:
        base.mkdir()
        (base / "daemonctl").write_text("print('started the impostor')")
        job.kill()
        wait_until(lambda: len((moved / "run/job.log").read_text().splitlines()) > 1)
    finally:
        shutil.rmtree(base)
        moved.rename(base)
    assert "impostor" not in daemonctl(layout, "log")


def test_every_unit_is_written_with_the_ownership_check() -> None:
    for path in [*ANSIBLE.glob("roles/*/tasks/*"), *ANSIBLE.glob("roles/*/templates/*")]:
        assert path.read_text().count("| owner_check_file") >= path.read_text().count("| unit_file("), path


@pytest.mark.requires("ss")
@pytest.mark.parametrize("is_ours", [True, False])
def test_grafana_password_goes_only_to_its_account(is_ours: bool) -> None:
    # Like Go, listen for IPv4 on an IPv6 socket if possible.
    is_dual = socket.has_dualstack_ipv6()
    address, family = ("::ffff:127.0.0.1", socket.AF_INET6) if is_dual else ("127.0.0.1", socket.AF_INET)
    with (
        socket.create_server((address, 0), family=family, dualstack_ipv6=is_dual) as server,
        ThreadPoolExecutor() as threads,
    ):
        server.settimeout(120)
        url = f"http://127.0.0.1:{server.getsockname()[1]}/api"
        account = pwd.getpwuid(os.getuid()).pw_name if is_ours else "daemon"
        result = threads.submit(run_module, "paxos_grafana", url=url, account=account, password="secret")
        with server.accept()[0] as connection:
            if request := connection.recv(4096):
                connection.sendall(b"HTTP/1.0 200 OK\r\n\r\n{}")
    assert (b"Authorization" in request, result.result()["status"]) == (is_ours, 200 if is_ours else -1)


def test_temporary_job_runs_once(layout: dict[str, Any]) -> None:
    start_daemon(layout, ["sh", "-c", "echo no disk; false"])
    wait_until(lambda: daemonctl(layout, "is-active") == "inactive")
    for verb in ("shutdown", "boot"):
        daemonctl(layout, verb)
    assert (daemonctl(layout, "is-active"), daemonctl(layout, "log")) == ("inactive", "no disk")


def test_daemon_that_keeps_failing_can_be_stopped(layout: dict[str, Any]) -> None:
    start_daemon(layout, ["false"], is_permanent=True)
    wait_until(lambda: daemonctl(layout, "is-active") == "activating")
    assert run_module("paxos_service", layout=layout, name="job.service", state="stopped")["changed"]
    assert daemonctl(layout, "is-active") == "inactive"


@pytest.mark.parametrize("verb", ["start", "restart", "enable"])
def test_daemonctl_starts_only_named_units(layout: dict[str, Any], verb: str) -> None:
    result = subprocess.run([*layout["control"], verb], capture_output=True, text=True, check=False)
    assert result.returncode and f"{verb} requires a unit" in result.stderr


def test_programs_for_the_hosts_use_no_syntax_newer_than_python_3_9() -> None:
    for path in [
        *(ANSIBLE / "plugins/modules").glob("*.py"),
        *MODULE_UTILS.glob("*.py"),
        ANSIBLE / "roles/cluster/files/daemonctl",
    ]:
        ast.parse(path.read_text(), feature_version=(3, 9))
