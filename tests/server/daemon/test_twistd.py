"""Each option and signal of twistd works with a real node, or is refused at the start."""

import os
import pty
import pwd
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from paxos_twisted.config.config import load, make_config
from paxos_twisted.storage.directory import get_lock_holder
from paxos_twisted_client import connect
from paxos_twisted_lab.local.ports import allocate_ports
from tests.cluster_tools import COMMAND_TIMEOUT_S
from tests.relaxed_timeouts import RELAXED_CONFIG

pytestmark = pytest.mark.integration

TWISTD = str(Path(sys.executable).with_name("twistd"))
PAXOSCTL = Path(sys.executable).with_name("paxosctl")
NODE = ("paxosnode", "--node-id", "1")


def wait_until(condition):
    deadline = time.monotonic() + COMMAND_TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


class Host:
    """A directory with the configuration of a cluster of one node."""

    def __init__(self, path):
        self.path = path
        self.config = path / "cluster.yml"
        self.log = path / "twistd.log"
        self.pid_file = path / "twistd.pid"
        self.write_config("security: plaintext")

    def write_config(self, settings):
        self.config.write_text(make_config(0, ports=[tuple(allocate_ports(2))], extra_config=RELAXED_CONFIG + settings))

    def run(self, *arguments):
        return subprocess.run(
            [TWISTD, *arguments], cwd=self.path, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False
        )

    def start(self, *arguments):
        result = self.run(*arguments)
        assert result.returncode == 0, result.stderr
        assert self.pid == int(self.pid_file.read_text())

    @property
    def pid(self):
        holder = get_lock_holder(self.path / "data/1")
        return holder and int(holder)

    def deposit(self):
        with connect(self.config, application="bank", timeout=COMMAND_TIMEOUT_S) as bank:
            return bank.deposit(17, 1)

    def stop(self, number=signal.SIGTERM):
        if self.pid:
            process = psutil.Process(self.pid)
            process.send_signal(number)
            with suppress(psutil.NoSuchProcess):
                wait_until(lambda: process.status() == psutil.STATUS_ZOMBIE)

    def wait_for_log(self, text):
        wait_until(lambda: self.log.exists() and text in self.log.read_text())


@pytest.fixture
def host():
    with tempfile.TemporaryDirectory() as name:  # Unlike `tmp_path`, another account can be given access to it.
        host = Host(Path(name))
        yield host
        host.stop(signal.SIGKILL)


@pytest.fixture
def nobody(host):
    """An account that can run this installation."""
    account = pwd.getpwnam("nobody")
    probe = ["test", "-r", os.__file__, "-a", "-r", __file__, "-a", "-r", TWISTD]
    if subprocess.run(probe, user=account.pw_uid, group=account.pw_gid, extra_groups=[], check=False).returncode:
        account = None
    host.path.chmod(0o755)
    return account


@pytest.mark.parametrize("number", [signal.SIGUSR1, signal.SIGHUP])
def test_signal_starts_a_new_log_after_a_rename(host, number):
    host.start(*NODE, "--init")
    host.log.rename(host.path / "yesterday")
    os.kill(host.pid, number)
    host.wait_for_log(f"received {number.name}")
    assert host.deposit() == 1


def test_sigusr1_rotates_the_log_and_sigusr2_is_ignored(host):
    host.start(*NODE, "--init")
    os.kill(host.pid, signal.SIGUSR1)
    wait_until((host.path / "twistd.log.1").exists)
    assert "starting up" in (host.path / "twistd.log.1").read_text()
    os.kill(host.pid, signal.SIGUSR2)
    host.wait_for_log("received SIGUSR2")
    assert host.deposit() == 1


def test_foreground_node_survives_sighup_until_its_terminal_closes(host):
    terminal, node_side = pty.openpty()
    # If the tests run under nohup, the node would inherit that, and rightly outlive its terminal.
    launcher = ["env", "--default-signal=HUP", shutil.which("setsid"), "--ctty"]
    command = [*launcher, TWISTD, "-n", "--logfile", host.log, *NODE, "--init"]
    with subprocess.Popen(command, cwd=host.path, stdin=node_side) as node:
        os.close(node_side)
        try:
            with os.fdopen(terminal):
                assert host.deposit() == 1
                node.send_signal(signal.SIGHUP)
                host.wait_for_log("received SIGHUP")
                assert host.deposit() == 2
            host.wait_for_log("Server Shut Down.")
        finally:
            node.kill()  # Otherwise, a failure would wait for the node forever.


@pytest.mark.parametrize("content", ["", "\0\0\0\0\0", "1", str(os.getpid())], ids=["empty", "zeros", "init", "reused"])
def test_stale_pid_file_does_not_block_a_start(host, content):
    host.pid_file.write_text(content)
    host.start(*NODE, "--init")


def test_pid_file_of_another_daemon_is_kept_only_if_that_daemon_wrote_it(host, tmp_path):
    neighbor = Host(tmp_path)
    try:
        neighbor.start(*NODE, "--init")
        result = host.run("--pidfile", neighbor.pid_file, *NODE, "--init")
        assert "Another twistd server is running" in result.stderr
        assert int(neighbor.pid_file.read_text()) == neighbor.pid
        shutil.copy(neighbor.pid_file, host.pid_file)  # After a reboot, the nodes may have swapped their PIDs.
        host.start(*NODE, "--init")
    finally:
        neighbor.stop(signal.SIGKILL)


def test_pid_file_of_a_daemon_that_has_changed_its_directory_is_kept(host, tmp_path):
    neighbor = Host(tmp_path)
    host.start("--rundir", tmp_path, *NODE, "--init")
    result = host.run(*NODE, "--init", "--config", neighbor.config)
    neighbor.stop(signal.SIGKILL)
    assert "Another twistd server is running" in result.stderr
    assert int(host.pid_file.read_text()) == host.pid


def test_daemon_starts_without_standard_streams(host):
    subprocess.run(["sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh", TWISTD, *NODE, "--init"], cwd=host.path, check=True)
    assert host.deposit() == 1
    host.wait_for_log("became leader")


def test_file_that_is_no_pid_file_is_kept(host):
    text = host.config.read_text()
    assert host.run("--pidfile", "cluster.yml", *NODE, "--init").returncode != 0
    assert host.config.read_text() == text


def test_daemon_that_cannot_open_its_data_fails_the_command(host):
    host.start(*NODE, "--init")
    assert host.deposit() == 1
    host.stop()
    host.config.write_text(host.config.read_text().replace("application: bank", "application: kv"))
    result = host.run(*NODE)
    assert result.returncode == 70
    assert "was written with application bank" in result.stderr
    assert not host.pid
    assert not host.pid_file.exists()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--chroot", "."], "--chroot"),
        (["--spew"], "--spew"),
        (["--python", "service.tac"], "--python"),
        (["--source", "service.tas"], "--source"),
        (["--file", "service.tap"], "--file"),
        (["--encrypted"], "--encrypted"),
        (["--reactor", "select"], "--reactor select"),
        (["--rundir", "missing"], "--rundir"),
        (["--uid", "54321"], "--uid"),
        (["--logfile", "missing/node.log"], "--logfile"),
        (["--syslog", "--logfile", "node.log"], "--syslog"),
        (["--logfile", "-"], "a daemon cannot log to stdout"),
        (["--pidfile", "missing/node.pid"], "--pidfile"),
        (["--profile", "missing/profile"], "--profile"),
    ],
)
def test_unusable_option_is_refused_before_any_data_is_created(host, options, message):
    result = host.run(*options, *NODE, "--init")
    assert result.returncode == 2
    assert message in result.stderr
    assert "Traceback" not in result.stderr
    assert not (host.path / "data").exists()


@pytest.mark.parametrize("reactor", ["epoll", "poll", "asyncio"])
def test_daemon_serves_with_other_options(host, reactor):
    host.write_config("")  # With TLS, the node must find its certificates from another directory.
    generate = [PAXOSCTL, "config", "generate", "--hosts", "127.0.0.1", "--cluster", load(host.config).shared.cluster]
    subprocess.run([*generate, "--out", host.path / "generated.yml"], check=True)
    (host.path / "run").mkdir()
    options = "--reactor", reactor, "--rundir", "run", "--umask", "027", "--profile", "profile", "--no_save"
    host.start(*options, *NODE, "--config", "cluster.yml", "--init", "--applied-log", "applied")
    assert host.deposit() == 1
    host.stop()
    assert "function calls" in (host.path / "run/profile").read_text()
    assert (host.path / "applied").stat().st_mode & 0o777 == 0o640
    assert not host.pid_file.exists()


@pytest.mark.requires(root=True)
@pytest.mark.parametrize("euid", [[], ["--euid"]], ids=["uid", "euid"])
def test_data_belongs_to_the_account_that_runs_the_node(host, nobody, euid):
    command = "--uid", "nobody", *euid, *NODE
    result = host.run(*command, "--init")
    assert result.returncode == 2
    if nobody is None:
        assert "cannot read" in result.stderr
        return
    assert "Permission denied" in result.stderr
    (host.path / "data").mkdir()
    os.chown(host.path / "data", nobody.pw_uid, nobody.pw_gid)
    for count, init in enumerate((["--init"], []), 1):
        host.start(*command, *init)
        assert host.deposit() == count
        assert psutil.Process(host.pid).uids().effective == nobody.pw_uid
        host.stop()
    assert {path.stat().st_uid for path in (host.path / "data").rglob("*")} == {nobody.pw_uid}
