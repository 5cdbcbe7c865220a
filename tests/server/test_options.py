"""Tests for the node's command line and its startup checks."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from twisted.application.service import IServiceMaker
from twisted.plugin import getPlugins
from twisted.python.usage import UsageError
from twisted.scripts.twistd import ServerOptions

from paxos_twisted import __version__
from paxos_twisted.common.address import Address
from paxos_twisted.config.config import load, make_config
from paxos_twisted.config.effective import render_effective
from paxos_twisted.server import options as options_module
from paxos_twisted.server.daemon.log_output import get_observer
from paxos_twisted.server.options import Options
from paxos_twisted.storage.directory import DirectoryLock
from paxos_twisted.storage.errors import REPLACEMENT_ADVICE
from paxos_twisted_lab.local.ports import allocate_ports
from tests.relaxed_timeouts import RELAXED_CONFIG


@pytest.fixture
def workdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Create a three-node configuration in which node 1 is empty, 2 has data and 3 is partly initialized."""
    (tmp_path / "cluster.yml").write_text(make_config(1))
    (tmp_path / "data/2").mkdir(parents=True)
    (tmp_path / "data/2/node.db").write_text("")
    (tmp_path / "data/1/lost+found").mkdir(parents=True)
    (tmp_path / "data/3").mkdir()
    (tmp_path / "data/3/node.db.new").write_text("")
    (tmp_path / "bad.yml").write_text("cluster: demo\napplication: bnk\nalpha: 0\nnodes: []\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Options, "environ", {})
    yield tmp_path


def parse_options(*arguments: str) -> Options:
    options = Options()
    options.parseOptions(list(arguments))
    return options


NODE_ARGS = ("--config", "cluster.yml", "--node-id")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        pytest.param(["-c", "cluster.yml"], "missing node ID; pass --node-id N or set PAXOS_NODE_ID", id="no node"),
        pytest.param([*NODE_ARGS, "one"], '--node-id: "one" is not a number', id="non-numeric node ID"),
        pytest.param([*NODE_ARGS, "-1"], '--node-id: "-1" is not a number', id="negative node ID"),
        pytest.param(
            [*NODE_ARGS, "2", "--listen", "7101"], '--listen: "7101" has no port; expected host:port', id="listen"
        ),
        pytest.param(
            [*NODE_ARGS, "2", "--http", "h:0"], '--http: "h:0": port 0 must be between 1 and 65535', id="http"
        ),
        pytest.param(
            [*NODE_ARGS, "2", "--log-level", "loud"],
            '--log-level: "loud" is not one of debug, info, warn, error, critical',
            id="log level",
        ),
        pytest.param(
            ["--config", "cluster.yml", "--check", "--http", "h:1"],
            "--http requires --node-id",
            id="override without node ID",
        ),
        pytest.param(
            [*NODE_ARGS, "2", "now"], 'unexpected argument "now"; did you mean --config now?', id="extra argument"
        ),
        pytest.param(["--colour"], "option --colour not recognized", id="unknown option"),
    ],
)
@pytest.mark.usefixtures("workdir")
def test_invalid_command_line_is_usage_error(arguments: list[str], message: str) -> None:
    with pytest.raises(UsageError) as exc_info:
        parse_options(*arguments)
    assert str(exc_info.value) == message


@pytest.mark.usefixtures("workdir")
def test_promotion_hook_is_rejected_for_leaderless_engine() -> None:
    Path("epaxos.yml").write_text(make_config(1, engine="epaxos"))
    with pytest.raises(UsageError, match="--on-promote is not supported by the epaxos engine"):
        parse_options("--config", "epaxos.yml", "--node-id", "2", "--on-promote", "ip address add 192.0.2.10 dev eth0")


BAD_CONFIG_ERRORS = """\
bad.yml:2: application: "bnk" is not a valid choice; did you mean "bank"?
bad.yml:3: alpha: 0 must be between 1 and 65536
bad.yml:4: nodes: the list is empty; specify 1, 3, 5, 7 or 9 nodes (2F+1 nodes tolerate F failures)
"""


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        pytest.param(
            [*NODE_ARGS, "4"], "cluster.yml: nodes: unknown node 4; expected one of 1, 2, 3\n", id="no such node"
        ),
        pytest.param(["-c", "no.yml", "-i", "1"], "no.yml: cannot be read: No such file or directory\n", id="no file"),
        pytest.param(["-c", "bad.yml", "-i", "1"], BAD_CONFIG_ERRORS, id="invalid config at startup"),
        pytest.param(["-c", "bad.yml", "--check"], BAD_CONFIG_ERRORS, id="invalid config with --check"),
        pytest.param(
            [*NODE_ARGS, "1", "--data-dir", "bad.yml/1"],
            "cluster.yml: data_dir of node 1 (nodes[0]): 1 cannot be created in %s/bad.yml, which is not a directory\n",
            id="data directory under a file",
        ),
        pytest.param(
            [*NODE_ARGS, "1"],
            "cluster.yml: node 1 has no data in %s/data/1. If it is new, add --init.\n"
            "If another host has replaced this one, switch this one off.\n"
            "If the node has lost its data, add it back to the cluster with paxosctl member apply "
            "(see `paxosctl guide operations change-the-membership`).\n",
            id="empty directory without --init",
        ),
        pytest.param(
            [*NODE_ARGS, "2", "--init"],
            f"cluster.yml: cannot use --init: %s/data/2 is not empty, and its database is damaged. "
            f"{REPLACEMENT_ADVICE}.\n",
            id="--init with a damaged database",
        ),
        pytest.param(
            [*NODE_ARGS, "3", "--init", "--data-dir", "data"],
            "cluster.yml: cannot use --init: %s/data is not empty (1, 2, 3) but has no database. "
            "Move these files away, or choose another directory.\n",
            id="--init with other files",
        ),
    ],
)  # fmt: skip
def test_configuration_error_is_printed_and_exits_with_2(
    workdir: Path, capsys: pytest.CaptureFixture[str], arguments: list[str], message: str
) -> None:
    with pytest.raises(SystemExit) as exc_info:
        parse_options(*arguments)
    assert exc_info.value.code == 2
    assert capsys.readouterr() == ("", message.replace("%s", str(workdir)))


@pytest.mark.parametrize("file", ["node.db-wal", "last_commit"])
def test_node_that_lost_its_database_is_not_told_to_delete_the_rest(
    workdir: Path, capsys: pytest.CaptureFixture[str], file: str
) -> None:
    (workdir / "data/3" / file).touch()
    with pytest.raises(SystemExit):
        parse_options(*NODE_ARGS, "3", "--init")
    message = capsys.readouterr().err
    assert "move the whole directory away" in message
    assert "Move these files away" not in message


def test_node_overrides_are_applied(workdir: Path) -> None:
    options = parse_options(*NODE_ARGS, "2", "--listen", "0.0.0.0:1", "--http", "127.0.0.1:2", "--data-dir", "data/2")
    assert options.node_id == 2
    node = options.config.node(2)
    assert (node.listen, node.http, node.data_dir) == (
        Address("0.0.0.0", 1),
        Address("127.0.0.1", 2),
        workdir / "data/2",
    )
    assert options.config.shared == load("cluster.yml").shared


@pytest.mark.usefixtures("workdir")
def test_options_override_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Options, "environ", {"PAXOS_CONFIG": "cluster.yml", "PAXOS_NODE_ID": "2"})
    assert parse_options().node_id == 2
    assert parse_options("--node-id", "1", "--init").node_id == 1


@pytest.mark.usefixtures("workdir")
def test_init_accepts_an_empty_or_partly_initialized_directory() -> None:
    assert parse_options(*NODE_ARGS, "1", "--init")["init"]
    assert parse_options(*NODE_ARGS, "3", "--init")["init"]


def test_running_node_is_not_started_twice(workdir: Path, capsys: pytest.CaptureFixture[str]) -> None:
    lock = DirectoryLock(workdir / "data/2")
    try:
        with pytest.raises(SystemExit):
            parse_options(*NODE_ARGS, "2")
    finally:
        lock.release()
    assert capsys.readouterr().err == f"cluster.yml: node 2 is already running with PID {os.getpid()}\n"


@pytest.mark.usefixtures("workdir")
@pytest.mark.parametrize("node", [[], ["--node-id", "1"]], ids=["the file", "one node"])
def test_check_prints_the_effective_configuration(capsys: pytest.CaptureFixture[str], node: list[str]) -> None:
    with pytest.raises(SystemExit) as exc_info:
        parse_options("--config", "cluster.yml", "--check", *node)
    assert exc_info.value.code == 0
    out, err = capsys.readouterr()
    assert out == render_effective(load("cluster.yml"), 1 if node else None)
    assert err == ""


@pytest.mark.usefixtures("workdir")
def test_help_and_version(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exc_info:
        parse_options("--version")
    assert exc_info.value.code == 0
    assert capsys.readouterr().out == f"paxosnode, version {__version__}\n"
    with pytest.raises(SystemExit):
        parse_options("-V")
    assert capsys.readouterr().out == f"paxosnode, version {__version__}\n"
    with pytest.raises(SystemExit) as exc_info:
        parse_options("-h")
    assert exc_info.value.code == 0
    text = str(Options())
    assert all(f"--{option[0]}" in text for option in (*Options.optParameters, *Options.optFlags))


@pytest.mark.usefixtures("workdir")
def test_node_log_observer_is_used_unless_overridden(capsys: pytest.CaptureFixture[str]) -> None:
    def selected_logger(twistd_arguments: list[str], *arguments: str) -> object:
        twistd = ServerOptions()
        twistd.parseOptions([*twistd_arguments, "paxosnode", *NODE_ARGS, "2", *arguments])
        return twistd["logger"]

    assert selected_logger(["-n"]) is get_observer
    assert selected_logger(["-n", "--logfile=x"], "--json-log") is get_observer
    assert selected_logger(["-n", "--logger=builtins.print"]) is print
    for arguments, message in [
        ((["-n", "--logger=builtins.print"], "--json-log"), "cannot be combined"),
        ((["-n", "--logger=builtins.print"], "--log-level=debug"), "cannot be combined"),
        ((["-n"], "--applied-log=-"), "--applied-log needs a file"),
    ]:
        with pytest.raises(SystemExit):
            selected_logger(*arguments)
        assert message in capsys.readouterr().err


def test_twistd_finds_the_plugin() -> None:
    (maker,) = [maker for maker in getPlugins(IServiceMaker) if maker.tapname == "paxosnode"]
    assert maker.options is Options
    assert maker.makeService is options_module.makeService


# Subprocess tests

NODE_COMMAND = [sys.executable, "-m", "paxos_twisted.server"]
TWISTD = [sys.executable, "-c", "import sys; sys.argv[0] = 'twistd'; from twisted.scripts.twistd import run; run()"]
TWISTD_NODE = [*TWISTD, "-n", "--pidfile=", "paxosnode"]


def run(command: list[str], workdir: Path) -> tuple[int, str, str]:
    environment = {name: value for name, value in os.environ.items() if name not in ("PAXOS_CONFIG", "PAXOS_NODE_ID")}
    result = subprocess.run(
        command, cwd=workdir, env=environment, capture_output=True, text=True, timeout=60, check=False
    )
    return result.returncode, result.stdout, result.stderr


@pytest.mark.integration
@pytest.mark.parametrize("command", [NODE_COMMAND, TWISTD_NODE], ids=["paxosnode", "twistd"])
def test_check_in_subprocess(workdir: Path, command: list[str]) -> None:
    code, out, err = run([*command, "--config", "cluster.yml", "--check"], workdir)
    assert (code, out, err) == (0, render_effective(load("cluster.yml")), "")
    assert run([*command, "--config", "bad.yml", "--check"], workdir) == (2, "", BAD_CONFIG_ERRORS)


@pytest.mark.integration
def test_usage_error_in_subprocess(workdir: Path) -> None:
    code, out, err = run([*NODE_COMMAND, "--config", "cluster.yml"], workdir)
    assert (code, out) == (2, "")
    assert err == "paxosnode: missing node ID; pass --node-id N or set PAXOS_NODE_ID\nTry: paxosnode --help\n"
    code, out, err = run([*TWISTD_NODE, "--config", "cluster.yml"], workdir)
    assert (code, out) == (2, "")
    assert err.splitlines() == [
        "twistd paxosnode: missing node ID; pass --node-id N or set PAXOS_NODE_ID",
        "Try: twistd paxosnode --help",
    ]


@pytest.mark.integration
@pytest.mark.parametrize(
    ("arguments", "message"),
    [([], "paxosctl config generate"), (["--bogus"], "--bogus not recognized"), (["--pidfile=1.pid"], "go before")],
)
def test_twistd_errors_are_short(tmp_path: Path, arguments: list[str], message: str) -> None:
    code, out, err = run([*TWISTD, "paxosnode", *arguments], tmp_path)
    assert (code, out) == (2, "")
    assert message in err
    assert len(err.splitlines()) <= 3


@pytest.mark.integration
def test_daemon_reports_a_port_conflict_before_creating_data(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        ports = [(listener.getsockname()[1], allocate_ports(1)[0])]
        (tmp_path / "cluster.yml").write_text(make_config(0, ports=ports, extra_config="security: plaintext"))
        code, _, err = run([*TWISTD, "paxosnode", "--node-id", "1", "--init"], tmp_path)
    assert code == 2
    assert "address already in use" in err
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize("directory", [".", "data"])
@pytest.mark.parametrize("selector", ["--node-id=2", "-uid=1"])
def test_node_discovers_the_configuration(
    workdir: Path, monkeypatch: pytest.MonkeyPatch, directory: str, selector: str
) -> None:
    monkeypatch.chdir(directory)
    options = parse_options(selector)
    assert options.node_id == 2
    assert options.config.node(2).data_dir == workdir / "data/2"


@pytest.mark.integration
def test_node_refuses_to_run_without_assertions(workdir: Path) -> None:
    command = [sys.executable, "-O", *NODE_COMMAND[1:], "--config", "cluster.yml", "--node-id", "2"]
    code, _, err = run(command, workdir)
    assert code == 2
    assert err.startswith("paxosnode: python -O is not supported because the node relies on assertions\n")


@pytest.mark.integration
def test_help_of_both_commands(workdir: Path) -> None:
    code, out, _ = run([*NODE_COMMAND, "--help"], workdir)
    assert code == 0
    assert out.startswith("Usage: paxosnode [options]\n")
    code, out, _ = run([*TWISTD_NODE, "--help"], workdir)
    assert code == 0
    assert out.startswith("Usage: twistd [options] paxosnode [options]\n")
    assert "paxosnode        A replica of a Paxos-Twisted cluster." in run([*TWISTD, "--help"], workdir)[1]


@pytest.mark.integration
def test_node_starts_logs_json_and_exits_on_sigterm(workdir: Path) -> None:
    settings = "security: plaintext\nstate_quota_mib: 1"  # The default quota causes a warning on a small host.
    port, http = allocate_ports(2)
    Path("one.yml").write_text(make_config(0, ports=[(port, http)], extra_config=f"{RELAXED_CONFIG}{settings}"))
    command = [*NODE_COMMAND, "--config", "one.yml", "--node-id", "1", "--init", "--json-log"]
    with subprocess.Popen(command, cwd=workdir, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as node:
        assert node.stdout is not None
        try:
            entries = []
            for line in node.stdout:
                entries.append(json.loads(line))
                if "became leader" in entries[-1]["message"]:
                    break
            with urllib.request.urlopen(f"http://127.0.0.1:{http}/readyz", timeout=10) as response:
                assert (response.status, response.read()) == (200, b"ready\n")
            node.terminate()
            entries += [json.loads(line) for line in node.stdout]
            assert node.wait(10) == -signal.SIGTERM
        finally:
            node.kill()
    assert {entry["node"] for entry in entries} == {1}
    assert not [entry for entry in entries if entry["level"] not in ("debug", "info")]
    code, _, err = run(command, workdir)
    assert code == 2
    assert "node 1 has already joined a cluster with it. To restart the node, run it without --init" in err
    Path("one.yml").write_text(
        make_config(0, ports=[(port, http)], extra_config=settings).replace("application: bank", "application: kv")
    )
    code, out, _ = run([argument for argument in command if argument != "--init"], workdir)
    assert code == 70
    assert "was written with application bank (configured: kv). These settings are immutable" in out


@pytest.mark.integration
def test_node_serves_while_stdout_is_blocked(workdir: Path) -> None:
    port, http = allocate_ports(2)
    Path("one.yml").write_text(make_config(0, ports=[(port, http)], extra_config="security: plaintext"))
    read_fd, write_fd = os.pipe()
    os.set_blocking(write_fd, False)
    with contextlib.suppress(BlockingIOError):
        while os.write(write_fd, b"full\n" * 1000):  # Fill the pipe, like a terminal after Ctrl-S.
            pass
    os.set_blocking(write_fd, True)
    command = [*NODE_COMMAND, "--config", "one.yml", "--node-id", "1", "--init"]
    with subprocess.Popen(command, cwd=workdir, stdout=write_fd, stderr=write_fd) as node:
        os.close(write_fd)
        try:
            deadline = time.monotonic() + 30
            while not is_ready(http):
                assert time.monotonic() < deadline
                time.sleep(0.05)
            with open(read_fd, errors="replace") as file:  # Start draining the pipe.
                log = iter(file.readline, "")
                assert next(line for line in log if "became leader" in line)
                node.terminate()
                assert list(log)[-1].endswith("Server Shut Down.\n")
            assert node.wait(10) == -signal.SIGTERM
        finally:
            node.kill()


def is_ready(http: int) -> bool:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{http}/readyz", timeout=2) as response:
            return bool(response.status == 200)
    except OSError:
        return False


@pytest.mark.integration
@pytest.mark.parametrize("log_args", [["--logfile=node.log"], []], ids=["to a file", "as a daemon"])
def test_twistd_log_destination_is_respected(workdir: Path, log_args: list[str]) -> None:
    port, http = allocate_ports(2)
    Path("one.yml").write_text(make_config(0, ports=[(port, http)], extra_config="security: plaintext"))
    twistd = [*TWISTD, *log_args, "--pidfile=node.pid", *(["-n"] if log_args else []), "paxosnode"]
    command = [*twistd, "--config", "one.yml", "--node-id", "1", "--init"]
    with subprocess.Popen(command, cwd=workdir) as process:
        log, pid = workdir / ("node.log" if log_args else "twistd.log"), workdir / "node.pid"
        deadline = time.monotonic() + 30
        while not (log.exists() and "became leader" in log.read_text()):
            assert time.monotonic() < deadline
            time.sleep(0.05)
        os.kill(int(pid.read_text()), signal.SIGTERM)
        while "Server Shut Down." not in log.read_text():
            assert time.monotonic() < deadline
            time.sleep(0.05)
        process.wait(10)
    assert log.read_text().count("starting up") == 1


@pytest.mark.integration
def test_options_do_not_install_a_reactor(workdir: Path) -> None:
    program = (
        "import sys, paxos_twisted.server.options, paxos_twisted.server.web.http, paxos_twisted.observability.logs, "
    )
    program += (
        "paxos_twisted.observability.metrics.catalog, paxos_twisted.server.subservices.systemd; "
        "print('twisted.internet.reactor' in sys.modules)"
    )
    assert run([sys.executable, "-c", program], workdir) == (0, "False\n", "")
