"""The command line: what is wrong is said before the reactor runs."""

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

from paxos_twisted import __version__
from paxos_twisted.common.address import Address
from paxos_twisted.config.config import load, make_config
from paxos_twisted.server import options as options_module
from paxos_twisted.server.options import Options
from paxos_twisted.storage.directory import Lock
from paxos_twisted_lab.local.ports import free_ports
from tests.relaxed_timeouts import STEADY


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A folder with a cluster.yml of three nodes; node 1 has a new disk, 2 has run before, 3 is half made."""
    (tmp_path / "cluster.yml").write_text(make_config(1))
    (tmp_path / "data/2").mkdir(parents=True)
    (tmp_path / "data/2/node.db").write_text("")
    (tmp_path / "data/1/lost+found").mkdir(parents=True)
    (tmp_path / "data/3").mkdir()
    (tmp_path / "data/3/node.db.new").write_text("")
    (tmp_path / "bad.yml").write_text("cluster: demo\napplication: bnk\nalpha: 0\nnodes: []\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Options, "environ", {})
    monkeypatch.setattr(options_module, "_log_choice", {})
    yield tmp_path


def parsed(*arguments: str) -> Options:
    options = Options()
    options.parseOptions(list(arguments))
    return options


NODE = ("--config", "cluster.yml", "--node-id")


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        pytest.param(["-c", "cluster.yml"], "missing node ID; pass --node-id N or set PAXOS_NODE_ID", id="no node"),
        pytest.param([*NODE, "one"], '--node-id: "one" is not a number', id="a node id that is no number"),
        pytest.param([*NODE, "-1"], '--node-id: "-1" is not a number', id="a negative node id"),
        pytest.param([*NODE, "2", "--listen", "7101"], '--listen: "7101" has no port; write host:port', id="listen"),
        pytest.param([*NODE, "2", "--http", "h:0"], '--http: "h:0": port 0 is not in 1..65535', id="http"),
        pytest.param(
            [*NODE, "2", "--log-level", "loud"],
            '--log-level: "loud" is not one of debug, info, warn, error, critical',
            id="log level",
        ),
        pytest.param(
            ["--config", "cluster.yml", "--check", "--http", "h:1"],
            "--http requires --node-id",
            id="a node's option without a node",
        ),
        pytest.param([*NODE, "2", "now"], "Wrong number of arguments.", id="an argument too many"),
        pytest.param(["--colour"], "option --colour not recognized", id="an unknown option"),
    ],
)
@pytest.mark.usefixtures("folder")
def test_wrong_command_line_is_a_usage_error(arguments: list[str], said: str) -> None:
    with pytest.raises(UsageError) as caught:
        parsed(*arguments)
    assert str(caught.value) == said


@pytest.mark.usefixtures("folder")
def test_an_address_does_not_move_to_the_leader_where_every_node_serves() -> None:
    Path("epaxos.yml").write_text(make_config(1, engine="epaxos"))
    with pytest.raises(UsageError, match="--on-lead is not supported by the epaxos engine"):
        parsed("--config", "epaxos.yml", "--node-id", "2", "--on-lead", "ip address add 192.0.2.10 dev eth0")


BAD = """\
bad.yml:2: application: "bnk" is not known; did you mean "bank"?
bad.yml:3: alpha: 0 is not in 1..65536
bad.yml:4: nodes: there are no nodes; write 1, 3, 5, 7 or 9 of them (2F+1 nodes survive F failures)
"""


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        pytest.param([*NODE, "4"], "cluster.yml: nodes: there is no node 4; the file has 1, 2, 3\n", id="no such node"),
        pytest.param(["-c", "no.yml", "-i", "1"], "no.yml: cannot be read: No such file or directory\n", id="no file"),
        pytest.param(["-c", "bad.yml", "-i", "1"], BAD, id="three problems at a start"),
        pytest.param(["-c", "bad.yml", "--check"], BAD, id="three problems at a check"),
        pytest.param(
            [*NODE, "1", "--data-dir", "bad.yml/1"],
            "cluster.yml: data_dir of node 1 (nodes[0]): 1 cannot be created in %s/bad.yml, which is not a directory\n",
            id="no directory for the data",
        ),
        pytest.param(
            [*NODE, "1"],
            "cluster.yml: node 1 has no data in %s/data/1. If it is new, add --first-start.\n"
            "If the node has lost its data, add it back to the cluster with paxosctl members set "
            "(docs/operations.md#change-the-members).\n",
            id="a start on an empty directory",
        ),
        pytest.param(
            [*NODE, "2", "--first-start"],
            "cluster.yml: cannot use --first-start: node 2 has data in %s/data/2 (node.db). "
            "Omit the option to restart it.\n",
            id="a first start on a full directory",
        ),
        pytest.param(
            [*NODE, "3", "--first-start"],
            "cluster.yml: cannot use --first-start: %s/data/3 is not empty (node.db.new) but has no database. "
            "If initialization or `paxosctl restore` was interrupted, empty the directory and try again.\n",
            id="a first start on a directory that is half made",
        ),
    ],
)  # fmt: skip
def test_unusable_configuration_is_told_on_stderr_and_exits_with_2(
    folder: Path, capsys: pytest.CaptureFixture[str], arguments: list[str], said: str
) -> None:
    with pytest.raises(SystemExit) as caught:
        parsed(*arguments)
    assert caught.value.code == 2
    assert capsys.readouterr() == ("", said.replace("%s", str(folder)))


def test_options_of_one_node_arrive(folder: Path) -> None:
    options = parsed(*NODE, "2", "--listen", "0.0.0.0:1", "--http", "127.0.0.1:2", "--data-dir", "data/2")
    assert options.node_id == 2
    node = options.config.node(2)
    assert (node.listen, node.http, node.data_dir) == (
        Address("0.0.0.0", 1),
        Address("127.0.0.1", 2),
        folder / "data/2",
    )
    assert options.config.shared == load("cluster.yml").shared


@pytest.mark.usefixtures("folder")
def test_environment_stands_in_for_options_and_options_win(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Options, "environ", {"PAXOS_CONFIG": "cluster.yml", "PAXOS_NODE_ID": "2"})
    assert parsed().node_id == 2
    assert parsed("--node-id", "1", "--first-start").node_id == 1


@pytest.mark.usefixtures("folder")
def test_first_start_is_for_a_directory_that_is_missing_or_empty() -> None:
    Path("data/3/node.db.new").unlink()
    assert parsed(*NODE, "1", "--first-start")["first-start"]
    assert parsed(*NODE, "3", "--first-start")["first-start"]


def test_a_node_that_runs_is_not_started_again(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Its ports would only say that they are in use."""
    lock = Lock(folder / "data/2")
    try:
        with pytest.raises(SystemExit):
            parsed(*NODE, "2")
    finally:
        lock.release()
    assert capsys.readouterr().err == f"cluster.yml: node 2 is already running with PID {os.getpid()}\n"


@pytest.mark.usefixtures("folder")
@pytest.mark.parametrize("node", [[], ["--node-id", "1"]], ids=["the file", "one node"])
def test_check_prints_the_effective_configuration(capsys: pytest.CaptureFixture[str], node: list[str]) -> None:
    with pytest.raises(SystemExit) as caught:
        parsed("--config", "cluster.yml", "--check", *node)
    assert caught.value.code == 0
    out, err = capsys.readouterr()
    assert out == load("cluster.yml").effective(1 if node else None)
    assert err == ""


@pytest.mark.usefixtures("folder")
def test_help_and_version(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as caught:
        parsed("--version")
    assert caught.value.code == 0
    assert capsys.readouterr().out == f"paxosnode, version {__version__}\n"
    with pytest.raises(SystemExit):
        parsed("-V")
    assert capsys.readouterr().out == f"paxosnode, version {__version__}\n"
    with pytest.raises(SystemExit) as caught:
        parsed("-h")
    assert caught.value.code == 0
    text = str(Options())
    assert all(f"--{option[0]}" in text for option in (*Options.optParameters, *Options.optFlags))


@pytest.mark.usefixtures("folder")
def test_our_observer_writes_the_log_unless_twistd_was_told_otherwise() -> None:
    class Twistd(dict[str, object]):
        subCommand = "paxosnode"

    def chosen(*arguments: str, **twistd: object) -> object:
        options = Options()
        parent = Twistd(twistd)
        options.parent = parent  # type: ignore[assignment]
        options.parseOptions([*NODE, "2", *arguments])
        return parent.get("logger")

    ours = "paxos_twisted.server.options.log_observer"
    assert chosen(nodaemon=1) == ours
    assert chosen(nodaemon=0) == ours
    assert chosen("--json-log", nodaemon=1, logfile="x") == ours
    assert chosen(nodaemon=1, logger="other") == "other"
    with pytest.raises(UsageError, match="--json-log cannot be combined"):
        chosen("--json-log", nodaemon=1, logger="other")
    with pytest.raises(UsageError, match="a daemon cannot log to stdout"):
        chosen(nodaemon=0, logfile="-")


def test_twistd_finds_the_plugin() -> None:
    (maker,) = [maker for maker in getPlugins(IServiceMaker) if maker.tapname == "paxosnode"]
    assert maker.options is Options
    assert maker.makeService is options_module.makeService


# As processes

NODE_COMMAND = [sys.executable, "-m", "paxos_twisted.server"]
TWISTD = [sys.executable, "-c", "import sys; sys.argv[0] = 'twistd'; from twisted.scripts.twistd import run; run()"]
TWISTD_NODE = [*TWISTD, "-n", "--pidfile=", "paxosnode"]


def run(command: list[str], folder: Path) -> tuple[int, str, str]:
    clean = {name: value for name, value in os.environ.items() if name not in ("PAXOS_CONFIG", "PAXOS_NODE_ID")}
    done = subprocess.run(command, cwd=folder, env=clean, capture_output=True, text=True, timeout=60, check=False)
    return done.returncode, done.stdout, done.stderr


@pytest.mark.integration
@pytest.mark.parametrize("command", [NODE_COMMAND, TWISTD_NODE], ids=["paxosnode", "twistd"])
def test_check_as_a_process(folder: Path, command: list[str]) -> None:
    code, out, err = run([*command, "--config", "cluster.yml", "--check"], folder)
    assert (code, out, err) == (0, load("cluster.yml").effective(), "")
    assert run([*command, "--config", "bad.yml", "--check"], folder) == (2, "", BAD)


@pytest.mark.integration
def test_wrong_command_line_as_a_process(folder: Path) -> None:
    code, out, err = run([*NODE_COMMAND, "--config", "cluster.yml"], folder)
    assert (code, out) == (2, "")
    assert err == "paxosnode: missing node ID; pass --node-id N or set PAXOS_NODE_ID\nTry: paxosnode --help\n"
    code, out, err = run([*TWISTD_NODE, "--config", "cluster.yml"], folder)
    assert (code, out) == (2, "")
    assert err.splitlines() == [
        "twistd paxosnode: missing node ID; pass --node-id N or set PAXOS_NODE_ID",
        "Try: twistd paxosnode --help",
    ]


@pytest.mark.integration
@pytest.mark.parametrize(
    ("arguments", "message"),
    [([], "paxosctl config make"), (["--bogus"], "--bogus not recognized"), (["--pidfile=1.pid"], "go before")],
)
def test_twistd_errors_are_short(tmp_path: Path, arguments: list[str], message: str) -> None:
    code, out, err = run([*TWISTD, "paxosnode", *arguments], tmp_path)
    assert (code, out) == (2, "")
    assert message in err
    assert len(err.splitlines()) <= 3


@pytest.mark.integration
def test_daemon_reports_a_port_conflict_before_creating_data(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        ports = [(listener.getsockname()[1], free_ports(1)[0])]
        (tmp_path / "cluster.yml").write_text(make_config(0, ports=ports, more="security: clear"))
        code, _, err = run([*TWISTD, "paxosnode", "--node-id", "1", "--first-start"], tmp_path)
    assert code == 2
    assert "address already in use" in err
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize("directory", [".", "data"])
@pytest.mark.parametrize("selector", ["--node-id=2", "-uid=1"])
def test_node_discovers_the_configuration(
    folder: Path, monkeypatch: pytest.MonkeyPatch, directory: str, selector: str
) -> None:
    monkeypatch.chdir(directory)
    options = parsed(selector)
    assert options.node_id == 2
    assert options.config.node(2).data_dir == folder / "data/2"


@pytest.mark.integration
def test_node_refuses_to_run_without_assertions(folder: Path) -> None:
    command = [sys.executable, "-O", *NODE_COMMAND[1:], "--config", "cluster.yml", "--node-id", "2"]
    code, _, err = run(command, folder)
    assert code == 2
    assert err.startswith("paxosnode: python -O is not supported because the node relies on assertions\n")


@pytest.mark.integration
def test_help_of_both_commands(folder: Path) -> None:
    code, out, _ = run([*NODE_COMMAND, "--help"], folder)
    assert code == 0
    assert out.startswith("Usage: paxosnode [options]\n")
    code, out, _ = run([*TWISTD_NODE, "--help"], folder)
    assert code == 0
    assert out.startswith("Usage: twistd [options] paxosnode [options]\n")
    assert "paxosnode        A replica of a Paxos-Twisted cluster." in run([*TWISTD, "--help"], folder)[1]


@pytest.mark.integration
def test_node_starts_logs_as_asked_and_ends_on_sigterm(folder: Path) -> None:
    port, http = free_ports(2)
    Path("one.yml").write_text(make_config(0, ports=[(port, http)], more=f"{STEADY}security: clear"))
    command = [*NODE_COMMAND, "--config", "one.yml", "--node-id", "1", "--first-start", "--json-log"]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as node:
        assert node.stdout is not None
        try:
            seen = []
            for line in node.stdout:
                seen.append(json.loads(line))
                if "this node leads" in seen[-1]["message"]:
                    break
            with urllib.request.urlopen(f"http://127.0.0.1:{http}/readyz", timeout=10) as page:
                assert (page.status, page.read()) == (200, b"ready\n")
            node.terminate()
            seen += [json.loads(line) for line in node.stdout]
            assert node.wait(10) == -signal.SIGTERM
        finally:
            node.kill()
    assert {entry["node"] for entry in seen} == {1}
    assert not [entry for entry in seen if entry["level"] not in ("debug", "info")]
    code, _, err = run(command, folder)
    assert code == 2
    assert "one.yml: cannot use --first-start: node 1 has data in" in err
    Path("one.yml").write_text(
        make_config(0, ports=[(port, http)], more="security: clear").replace("application: bank", "application: kv")
    )
    code, out, _ = run([word for word in command if word != "--first-start"], folder)
    assert code == 70
    assert "was written with application bank (the configuration says kv). That cannot change" in out


@pytest.mark.integration
def test_a_node_whose_log_nobody_reads_serves_and_ends(folder: Path) -> None:
    port, http = free_ports(2)
    Path("one.yml").write_text(make_config(0, ports=[(port, http)], more="security: clear"))
    ours, its = os.pipe()
    os.set_blocking(its, False)
    with contextlib.suppress(BlockingIOError):
        while os.write(its, b"full\n" * 1000):  # as a terminal after ctrl-S
            pass
    os.set_blocking(its, True)
    command = [*NODE_COMMAND, "--config", "one.yml", "--node-id", "1", "--first-start"]
    with subprocess.Popen(command, cwd=folder, stdout=its, stderr=its) as node:
        os.close(its)
        try:
            deadline = time.monotonic() + 30
            while not is_ready(http):
                assert time.monotonic() < deadline
                time.sleep(0.05)
            with open(ours, errors="replace") as file:  # now somebody does
                log = iter(file.readline, "")
                assert next(line for line in log if "this node leads" in line)
                node.terminate()
                assert list(log)[-1].endswith("Server Shut Down.\n")
            assert node.wait(10) == -signal.SIGTERM
        finally:
            node.kill()


def is_ready(http: int) -> bool:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{http}/readyz", timeout=2) as page:
            return bool(page.status == 200)
    except OSError:
        return False


@pytest.mark.integration
@pytest.mark.parametrize("where", [["--logfile=node.log"], []], ids=["to a file", "as a daemon"])
def test_twistd_logs_where_it_was_told_in_our_words(folder: Path, where: list[str]) -> None:
    port, http = free_ports(2)
    Path("one.yml").write_text(make_config(0, ports=[(port, http)], more="security: clear"))
    twistd = [*TWISTD, *where, "--pidfile=node.pid", *(["-n"] if where else []), "paxosnode"]
    command = [*twistd, "--config", "one.yml", "--node-id", "1", "--first-start"]
    with subprocess.Popen(command, cwd=folder) as started:
        log, pid = folder / ("node.log" if where else "twistd.log"), folder / "node.pid"
        deadline = time.monotonic() + 30
        while not (log.exists() and "this node leads" in log.read_text()):
            assert time.monotonic() < deadline
            time.sleep(0.05)
        os.kill(int(pid.read_text()), signal.SIGTERM)
        while "Server Shut Down." not in log.read_text():
            assert time.monotonic() < deadline
            time.sleep(0.05)
        started.wait(10)
    assert log.read_text().count("starting up") == 1


@pytest.mark.integration
def test_options_do_not_install_a_reactor(folder: Path) -> None:
    program = (
        "import sys, paxos_twisted.server.options, paxos_twisted.server.web.http, paxos_twisted.observability.logs, "
    )
    program += (
        "paxos_twisted.observability.metrics, paxos_twisted.server.systemd; "
        "print('twisted.internet.reactor' in sys.modules)"
    )
    assert run([sys.executable, "-c", program], folder) == (0, "False\n", "")
