"""Integration tests that run `bankclient` against a fake cluster over real sockets."""

import json
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pexpect
import pytest
from twisted.internet.selectreactor import SelectReactor

from paxos_twisted.apps.bank.cli import BANK_CLI
from paxos_twisted.common.address import Address
from paxos_twisted.transport.transport import TcpEndpoint
from paxos_twisted_client.adapters.twisted import close_pool, make_reactor_io
from paxos_twisted_client.cli.benchmark.generator import Bench, BenchPlan
from paxos_twisted_client.cli.cli_options import parse_addresses
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_client.limits import OUTSTANDING_MAX
from tests.relaxed_timeouts import program_argv

pytestmark = pytest.mark.integration

BANKCLIENT = program_argv("bankclient")
SERVER_SCRIPT = Path(__file__).parents[1] / "single_node_server.py"
TIMEOUT_S = 60


@dataclass
class ServerProcess:
    """A running `single_node_server.py` with three fake nodes."""

    process: subprocess.Popen[str]
    ports: list[int]
    control: Path

    def address(self, number: int) -> str:
        return f"127.0.0.1:{self.ports[number - 1]}"

    def endpoints(self, *numbers: int) -> str:
        return ",".join(self.address(number) for number in numbers or (1, 2, 3))

    def send_commands(self, *lines: str) -> None:
        """Send control commands and wait until they have taken effect."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        for line in lines:
            self.process.stdin.write(f"{line}\n")
        self.process.stdin.write("?\n")
        self.process.stdin.flush()
        assert self.process.stdout.readline() == "done\n"

    def stop_and_get_totals(self) -> dict[str, int]:
        """Stop the server and return its final counters."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.close()
        totals: dict[str, int] = json.loads(self.process.stdout.readline())
        return totals


@pytest.fixture
def server(tmp_path: Path) -> Iterator[ServerProcess]:
    control = tmp_path / "control"
    with subprocess.Popen(
        [sys.executable, str(SERVER_SCRIPT), "--nodes", "3", "--control", str(control)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            assert process.stdout is not None
            yield ServerProcess(process, json.loads(process.stdout.readline())["ports"], control)
        finally:
            process.kill()


def make_env(home: Path, **extra_env: str) -> dict[str, str]:
    base_env = {name: value for name, value in os.environ.items() if not name.startswith(("PAXOS_", "XDG_"))}
    return base_env | {"HOME": str(home), "NO_COLOR": "1", "COLUMNS": "80", "PAXOS_PLAINTEXT": "1"} | extra_env


def run(home: Path, *arguments: str, stdin: str = "", **extra_env: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*BANKCLIENT, *arguments],
        input=stdin,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        cwd=home,
        env=make_env(home, **extra_env),
        check=False,
    )


def run_in_bash(home: Path, line: str) -> subprocess.CompletedProcess[str]:
    """Run a Bash command line in which `bankclient` is defined, to test redirections."""
    executable = shlex.join(BANKCLIENT)
    return subprocess.run(
        ["bash", "-c", f'bankclient() {{ {executable} "$@"; }}\n{line}'],
        capture_output=True, text=True, timeout=TIMEOUT_S, env=make_env(home), check=False,
    )  # fmt: skip


DISK_FULL_MESSAGE = "could not be written: No space left on device\n"


# Single transactions


def test_transaction_output_and_exit_codes(server: ServerProcess, tmp_path: Path) -> None:
    for arguments, code, out, err in [
        (("deposit", "17", "100"), 0, "account 17: balance 100\n", ""),
        (("withdraw", "17", "30"), 0, "account 17: balance 70\n", ""),
        (("balance", "17"), 0, "account 17: balance 70\n", ""),
        (("transfer", "17", "18", "20"), 0, "account 17: balance 50, account 18: balance 20\n", ""),
        (
            ("withdraw", "17", "51"),
            1,
            "",
            "rejected: insufficient funds: account 17 has 50, requested 51\n",
        ),
        (("deposit", "17", "-5"), 1, "", "rejected: cannot deposit a negative amount (-5)\n"),
    ]:
        result = run(tmp_path, *arguments, PAXOS_ENDPOINTS=server.endpoints())
        assert (result.returncode, result.stdout, result.stderr) == (code, out, err)


@pytest.mark.parametrize(
    ("arguments", "stdout", "code", "err"),
    [
        pytest.param(
            "deposit 17 1",
            ">/dev/full",
            5,
            f"the request was applied, but the result {DISK_FULL_MESSAGE}",
            id="disk full",
        ),
        pytest.param(
            "deposit 17 1",
            ">&-",
            5,
            "the request was applied, but the result could not be written: Bad file descriptor\n",
            id="closed",
        ),
        pytest.param(
            "deposit 17 1",
            "> >(exec true)",
            5,
            "the request was applied, but the result could not be written: Broken pipe\n",
            id="broken pipe",
        ),
        pytest.param("withdraw 17 1 --output json", ">/dev/full", 1, f"the result {DISK_FULL_MESSAGE}", id="rejected"),
    ],
)
def test_output_error_after_transaction(
    server: ServerProcess, tmp_path: Path, arguments: str, stdout: str, code: int, err: str
) -> None:
    result = run_in_bash(tmp_path, f"bankclient {arguments} --endpoints {server.endpoints()} {stdout}")
    assert (result.returncode, result.stderr) == (code, err)
    assert server.stop_and_get_totals()["commands"] == 1


def test_output_error_stops_piped_commands(server: ServerProcess, tmp_path: Path) -> None:
    result = run_in_bash(
        tmp_path, f"yes deposit 17 1 | head -9 | bankclient --endpoints {server.endpoints()} >/dev/full"
    )
    assert (result.returncode, result.stderr) == (5, f"stopped: the last result {DISK_FULL_MESSAGE}")
    assert server.stop_and_get_totals()["commands"] == 1


def test_json_output(server: ServerProcess, tmp_path: Path) -> None:
    result = run(tmp_path, "transfer", "1", "2", "5", "--endpoints", server.endpoints(), "--output", "json")
    output = json.loads(result.stdout)
    assert result.returncode == 1
    assert output["outcome"] == "ok"
    assert output["op"] == {"kind": "transfer", "account": 1, "amount": 5, "to": 2}
    assert output["result"]["error"] == "funds"
    assert output["text"].startswith("rejected: insufficient funds")
    assert output["node"] == f"node 1 at {server.address(1)}"
    assert (output["seq"], output["attempts"]) == (1, 1)


def test_unreachable_cluster_times_out(server: ServerProcess, tmp_path: Path) -> None:
    server.send_commands("1 down", "2 down", "3 down")
    result = run(tmp_path, "balance", "17", "--timeout", "2s", "--endpoints", server.endpoints())
    assert result.returncode == 4
    assert result.stdout == ""
    assert re.fullmatch(
        r"not applied: no reply within 2 s \(127\.0\.0\.1:\d+: .*refused.*\)", result.stderr.splitlines()[-1]
    )


def test_unresponsive_cluster_gives_unknown_outcome(server: ServerProcess, tmp_path: Path) -> None:
    server.send_commands("1 no-reply", "2 no-reply", "3 no-reply")
    result = run(
        tmp_path, "deposit", "17", "1", "--timeout", "2s", "--endpoints", server.endpoints(), "--output", "json"
    )
    assert result.returncode == 4
    assert json.loads(result.stdout)["outcome"] == "unknown"


def test_wrong_cluster_fails_immediately(server: ServerProcess, tmp_path: Path) -> None:
    """The request timeout exceeds the test's timeout, so waiting for it would fail the test."""
    result = run(
        tmp_path, "balance", "17", "--cluster", "other", "--timeout", "1000s", "--endpoints", server.endpoints()
    )
    assert result.returncode == 1
    assert "this is cluster 'local', not 'other'" in result.stderr


@pytest.mark.parametrize("command", ["balance 17", "--bench -n 2 --clients 2", ""])
def test_verbose_client_shows_redirect(server: ServerProcess, tmp_path: Path, command: str) -> None:
    nodes = "".join(f"  - {{id: {number}, address: {server.address(number)}}}\n" for number in (1, 2, 3))
    (tmp_path / "cluster.yml").write_text(f"cluster: local\napplication: bank\nsecurity: plaintext\nnodes:\n{nodes}")
    result = run(tmp_path, "--node", "2", *command.split(), "-v", stdin="balance 17\n")
    assert result.returncode == 0
    assert [line.strip("( )") for line in result.stderr.splitlines()] == [
        f"{server.address(2)} redirected to node 1 at {server.address(1)}",
        f"connected to node 1 at {server.address(1)}",
    ]


def test_cluster_file(server: ServerProcess, tmp_path: Path) -> None:
    nodes = "".join(f"  - {{id: {number}, address: {server.address(number)}}}\n" for number in (3, 2, 1))
    (tmp_path / "cluster.yml").write_text(f"cluster: local\napplication: bank\nsecurity: plaintext\nnodes:\n{nodes}")
    assert run(tmp_path, "deposit", "1", "7").stdout == "account 1: balance 7\n", "found in the working directory"
    other_dir = tmp_path / "elsewhere"
    other_dir.mkdir()
    assert run(other_dir, "balance", "1", "--config", "../cluster.yml").stdout == "account 1: balance 7\n"
    assert run(other_dir, "balance", "1", PAXOS_CONFIG="../cluster.yml").stdout == "account 1: balance 7\n"


# Benchmarks with node faults


def run_bench(home: Path, *arguments: str, **extra_env: str) -> tuple[int, dict[str, Any]]:
    result = run(home, "--bench", "--output", "json", "--seed", "1", *arguments, **extra_env)
    assert result.stdout, result.stderr
    report: dict[str, Any] = json.loads(result.stdout)
    assert report["exit_code"] == result.returncode
    return result.returncode, report


@pytest.mark.parametrize(
    ("mode", "causes"),
    [
        pytest.param("follow", {"redirect"}, id="redirect"),
        pytest.param("no-leader", {"no_leader"}, id="no leader"),
        pytest.param("down", {"error"}, id="a closed port"),
        pytest.param("resetting", {"error"}, id="connection reset"),
        pytest.param("garbage", {"error"}, id="invalid frames"),
        pytest.param("rejecting", {"error"}, id="handshake rejected"),
        pytest.param("drop-reply", {"closed"}, id="reply lost"),
    ],
)
def test_bench_fails_over(server: ServerProcess, tmp_path: Path, mode: str, causes: set[str]) -> None:
    server.send_commands("2 lead", f"1 {mode}")
    code, report = run_bench(tmp_path, "-n", "50", "--endpoints", server.endpoints())
    assert code == 0
    assert report["totals"]["answered"] == 50
    assert {cause for cause, count in report["reconnects"].items() if count} == causes
    assert sum(report["reconnects"].values()) == 1
    totals = server.stop_and_get_totals()
    assert totals["commands"] == 50
    assert totals["requests"] == 50 + (mode == "drop-reply")


@pytest.mark.parametrize(("mode", "timeout_kind"), [("no-reply", "read"), ("no-handshake", "dial")])
def test_bench_leaves_unresponsive_node(server: ServerProcess, tmp_path: Path, mode: str, timeout_kind: str) -> None:
    """Only the first reconnect is checked, because the next node may also time out on a busy host."""
    server.send_commands("2 lead", f"1 {mode}")
    code, report = run_bench(tmp_path, "-n", "50", "--endpoints", server.endpoints(), f"--{timeout_kind}-timeout=200ms")
    assert (code, report["totals"]["answered"], server.stop_and_get_totals()["commands"]) == (0, 50, 50)
    assert (report["reconnect_events"][0]["address"], report["reconnect_events"][0]["cause"]) == (
        server.address(1),
        f"timeout_{timeout_kind}",
    )


class SmallBufferEndpoint:
    """An endpoint with a small socket send buffer, so that writes block without megabytes of requests."""

    def __init__(self, reactor: Any, address: Address) -> None:
        self.endpoint = TcpEndpoint(reactor, address)

    def connect(self, factory: Any) -> Any:
        def shrink(protocol: Any) -> Any:
            protocol.transport.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
            return protocol

        return self.endpoint.connect(factory).addCallback(shrink)


def test_write_timeout_triggers_failover(server: ServerProcess) -> None:
    server.send_commands("2 lead", "1 no-read")
    reactor: Any = SelectReactor()
    stalled_address = parse_addresses(server.endpoints(1))[0]
    pool = Pool(
        parse_addresses(server.endpoints()),
        cluster="local",
        application="bank",
        timeouts=Timeouts(dial_s=20, write_s=0.5, read_s=20, request_s=TIMEOUT_S),
        io=make_reactor_io(
            reactor,
            endpoint=lambda address: (SmallBufferEndpoint if address == stalled_address else TcpEndpoint)(
                reactor, address
            ),
        ),
    )
    plan = BenchPlan(requests=OUTSTANDING_MAX, outstanding=OUTSTANDING_MAX, clients=16)
    bench = Bench(reactor, [pool], plan, app_cli=BANK_CLI)
    bench.finished.addCallback(lambda _: close_pool(pool)).addCallback(lambda _: reactor.stop())
    reactor.callWhenRunning(bench.start)
    watchdog = reactor.callLater(TIMEOUT_S, reactor.stop)
    reactor.run(installSignalHandlers=False)
    assert watchdog.active(), "the benchmark timed out"
    assert bench.answered == bench.total
    assert {cause: count for cause, count in pool.log.reconnects.items() if count} == {"timeout_write": 1}
    assert server.stop_and_get_totals()["commands"] == bench.total


def test_dial_timeout_triggers_failover(server: ServerProcess, tmp_path: Path) -> None:
    """A full listen backlog makes the kernel drop SYNs, which simulates an unreachable host."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener:
        fillers = []
        for _ in range(4):
            filler = socket.socket()
            filler.setblocking(False)
            filler.connect_ex(listener.getsockname())
            fillers.append(filler)
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        code, report = run_bench(
            tmp_path, "-n", "20", "--endpoints", f"{address},{server.endpoints(1)}", "--dial-timeout=200ms"
        )
        for filler in fillers:
            filler.close()
    assert code == 0
    assert (report["reconnect_events"][0]["address"], report["reconnect_events"][0]["cause"]) == (
        address,
        "timeout_dial",
    )
    assert report["reconnect_events"][0]["waited_s"] == pytest.approx(0.2)


@pytest.mark.parametrize(
    ("clients", "outstanding", "share"),
    [
        pytest.param(1, 1, False, id="one synchronous client"),
        pytest.param(3, 1, False, id="three clients, a connection each"),
        pytest.param(3, 32, True, id="three clients with many requests on one connection"),
    ],
)
def test_commands_apply_exactly_once_across_leader_crash(
    server: ServerProcess, tmp_path: Path, clients: int, outstanding: int, share: bool
) -> None:
    history = tmp_path / "history.jsonl"
    total = clients * 500
    server.send_commands(f"1 {total // 2 + 100}")  # Keep the benchmark from finishing before the trigger runs.
    code, report = run_bench(
        tmp_path, "-n", "500", "--clients", str(clients), "--outstanding", str(outstanding),
        *(["--shared-connection"] * share), "--endpoints", server.endpoints(), "--history", str(history),
        "--at", str(total // 2), "--run", f"printf '2 lead\\n1 down\\n' > {server.control}",
    )  # fmt: skip
    assert code == 0
    assert report["totals"]["answered"] == total
    # The cause depends on whether the redirect or the disconnect arrives first.
    assert sum(report["reconnects"][cause] for cause in ("error", "closed", "redirect")) >= 1
    (trigger,) = report["triggers"]
    assert trigger["exit_code"] == 0
    assert 0 < trigger["seconds"] < report["seconds"]
    totals = server.stop_and_get_totals()
    assert totals["commands"] == total, "every command must be applied exactly once"
    lines = [json.loads(line) for line in history.read_text().splitlines()]
    answered = {(line["client"], line["seq"]): line for line in lines if line["type"] == "ok"}
    assert len(answered) == total
    assert len(lines) == 2 * total
    money = sum(
        {"deposit": 1, "withdraw": -1}.get(line["op"]["kind"], 0) * line["op"]["amount"]
        for line in answered.values()
        if line["result"]["error"] is None
    )
    assert totals["money"] == money


@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_bench_prints_partial_report(server: ServerProcess, tmp_path: Path, signum: int) -> None:
    with subprocess.Popen(
        [*BANKCLIENT, "--bench", "-n", "10000000", "--endpoints", server.endpoints(), "--output", "json"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=make_env(tmp_path),
        start_new_session=True,
    ) as process:
        wait_for_traffic(server, process)
        process.send_signal(signum)
        out, err = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == 130, err
    assert 0 < json.loads(out)["totals"]["answered"] < 10_000_000


@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_transaction_exits_with_130(server: ServerProcess, tmp_path: Path, signum: int) -> None:
    server.send_commands("1 no-reply")
    with subprocess.Popen(
        [*BANKCLIENT, "deposit", "17", "1", "--endpoints", server.endpoints(1)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=make_env(tmp_path),
    ) as process:
        wait_for_traffic(server, process, hellos=1)
        process.send_signal(signum)
        out, err = process.communicate(timeout=TIMEOUT_S)
    assert (process.returncode, out) == (130, "")
    assert err == "interrupted: requests in flight may or may not have been executed\n"


def wait_for_traffic(
    server: ServerProcess, process: subprocess.Popen[str], requests: int = 100, hellos: int = 0
) -> None:
    """Wait until the server has seen enough requests or handshakes, or the client has exited."""
    assert server.process.stdin is not None
    assert server.process.stdout is not None
    while process.poll() is None:
        server.process.stdin.write("!\n")
        server.process.stdin.flush()
        totals = json.loads(server.process.stdout.readline())
        if totals["requests"] >= requests or (hellos and totals["hellos"] >= hellos):
            return


@pytest.mark.parametrize("requests", [pytest.param(5, id="on close"), pytest.param(100_000, id="mid-run")])
def test_history_write_error_stops_bench(server: ServerProcess, tmp_path: Path, requests: int) -> None:
    arguments = ["--bench", "-n", str(requests), "--clients", "4", "--outstanding", "50", "--history", "/dev/full"]
    result = run(tmp_path, *arguments, "--endpoints", server.endpoints(), "--output", "json")
    assert (result.returncode, result.stderr) == (5, "--history /dev/full: No space left on device\n")
    report = json.loads(result.stdout)
    assert report["exit_code"] == 5
    assert 0 < report["totals"]["answered"] <= 4 * requests


def test_report_goes_to_stdout_and_progress_to_stderr(server: ServerProcess, tmp_path: Path) -> None:
    result = run(
        tmp_path,
        "--bench",
        "-n",
        "100",
        "--clients",
        "2",
        "--progress",
        "--seed",
        "1",
        PAXOS_ENDPOINTS=server.endpoints(),
    )
    assert result.returncode == 0
    assert result.stdout.startswith("2 clients x 100 transactions, 1 in flight per client, test ledger, seed 1")
    assert "total" in result.stdout
    assert "reconnects" in result.stdout
    assert "200/200" in result.stderr
    assert "\x1b" not in result.stdout


def test_open_loop(server: ServerProcess, tmp_path: Path) -> None:
    code, report = run_bench(
        tmp_path, "-n", "100", "--clients", "2", "--rate", "1000", "--endpoints", server.endpoints()
    )
    assert code == 0
    assert report["seconds"] > 0.19
    assert report["methods"]["rtt"] == "from the time at which a request was due"


# Manual mode


def test_piped_commands(server: ServerProcess, tmp_path: Path) -> None:
    lines = "# comment\ndeposit 17 100\n\nwithdraw 17 30\nb 17\nbalance 17\n"
    result = run(tmp_path, stdin=lines, PAXOS_ENDPOINTS=server.endpoints())
    assert (result.returncode, result.stderr) == (0, "")
    assert result.stdout.splitlines() == [
        "account 17: balance 100",
        "account 17: balance 70",
        "account 17: balance 70",
        "account 17: balance 70",
    ]


def test_piped_commands_with_errors(server: ServerProcess, tmp_path: Path) -> None:
    result = run(
        tmp_path,
        stdin="deposit 17 100\nwithdraw 17 101\nfrobnicate\nquit\ndeposit 1 1\n",
        PAXOS_ENDPOINTS=server.endpoints(),
    )
    assert result.returncode == 2
    assert result.stdout == "account 17: balance 100\n"
    assert result.stderr.splitlines() == [
        "rejected: insufficient funds: account 17 has 100, requested 101",
        "<stdin>:3: unknown command 'frobnicate'; "
        "expected one of balance, deposit, withdraw, transfer, status, help, quit",
    ]


def test_piped_lines_do_not_answer_prompts(server: ServerProcess, tmp_path: Path) -> None:
    result = run(tmp_path, stdin="deposit 17\n100\nhelp\nbalance 17\n", PAXOS_ENDPOINTS=server.endpoints())
    assert result.returncode == 2
    assert result.stderr.splitlines() == [
        "<stdin>:1: missing argument AMOUNT; usage: deposit ACCOUNT AMOUNT",
        "<stdin>:2: missing command; write each transaction on one line: deposit 17 100",
    ]
    assert "transfer ACCOUNT TO AMOUNT" in result.stdout
    assert result.stdout.endswith("account 17: balance 0\n")


def test_invalid_utf8_ends_the_input(server: ServerProcess, tmp_path: Path) -> None:
    lines = "deposit 17 1\\ndeposit \\xff 1\\ndeposit 17 1\\n"
    result = run_in_bash(
        tmp_path, f"printf '{lines}' | PYTHONIOENCODING=utf-8 bankclient --endpoints {server.endpoints()}"
    )
    assert (result.returncode, result.stdout) == (2, "account 17: balance 1\n")
    assert "<stdin>:2: not UTF-8 text" in result.stderr


def test_commands_from_file_with_json_output(server: ServerProcess, tmp_path: Path) -> None:
    lines = tmp_path / "lines"
    lines.write_text("deposit 1 5\nbalance 1\n")
    with lines.open() as stdin:
        result = subprocess.run(
            [*BANKCLIENT, "--endpoints", server.endpoints(), "--output", "json"],
            stdin=stdin, capture_output=True, text=True, timeout=TIMEOUT_S, env=make_env(tmp_path), check=False,
        )  # fmt: skip
    assert [json.loads(line)["result"]["balance"] for line in result.stdout.splitlines()] == [5, 5]


@pytest.fixture
def spawn_repl(server: ServerProcess, tmp_path: Path) -> Iterator[Callable[..., Any]]:
    children: list[Any] = []

    def start(*numbers: int) -> Any:
        child = pexpect.spawn(
            BANKCLIENT[0], [*BANKCLIENT[1:], "--endpoints", server.endpoints(*numbers)],
            env=make_env(tmp_path, TERM="xterm", PROMPT_TOOLKIT_NO_CPR="1"), encoding="utf-8",
            timeout=TIMEOUT_S, dimensions=(24, 100),
        )  # fmt: skip
        children.append(child)
        child.expect("bank>")
        return child

    yield start
    for child in children:
        child.close(force=True)


def test_interactive_session(spawn_repl: Callable[..., Any], tmp_path: Path) -> None:
    child = spawn_repl()
    child.send("deposit 17 100\r")
    child.expect("account 17: balance 100")
    child.expect("bank>")
    child.send("\r")  # An empty line prompts for the account, transaction and amount.
    child.expect("account:")
    child.send("help\r")
    child.expect("transfer ACCOUNT TO AMOUNT")
    child.expect("account:")
    child.send("17\r")
    child.expect("transaction .*:")
    child.send("withdraw\r")
    child.expect("amount:")
    child.send("abc\r")
    child.expect("amount: 'abc' is not an integer")
    child.expect("amount:")
    child.send("30\r")
    child.expect("account 17: balance 70")
    child.send("withdraw 17 1000\r")
    child.expect("rejected: insufficient funds")
    child.send("depsoit 1 1\r")
    child.expect("did you mean deposit")
    child.send("help\r")
    child.expect("transfer ACCOUNT TO AMOUNT")
    child.send("bal\t 17\r")  # Tab completion
    child.expect("account 17: balance 70")
    child.send("deposit\r")
    child.expect("account:")
    child.send("\x03")  # Ctrl-C cancels the command.
    child.expect("bank>")
    child.send("status\r")
    child.expect("transactions completed")
    child.expect("bank>")  # Between prompts, the terminal driver would consume Ctrl-D.
    child.send("\x04")  # Ctrl-D
    child.expect(pexpect.EOF)
    child.wait()
    assert child.exitstatus == 0
    saved_history = (tmp_path / ".local/state/paxos-twisted/bankclient-history").read_text()
    assert "+deposit 17 100" in saved_history


def test_command_history_persists_across_runs(spawn_repl: Callable[..., Any]) -> None:
    child = spawn_repl()
    child.send("deposit 5 55\r")
    child.expect("account 5: balance 55")
    child.expect("bank>")
    child.send("\x04")
    child.expect(pexpect.EOF)
    child.wait()
    second_run = spawn_repl()
    second_run.send("\x1b[A\r")  # Up arrow
    second_run.expect("account 5: balance 110")


def test_repl_shows_redirect(spawn_repl: Callable[..., Any], server: ServerProcess) -> None:
    child = spawn_repl(2, 1)
    child.send("deposit 17 100\r")
    child.expect(re.escape(f"{server.address(2)} redirected to node 1 at {server.address(1)}"))
    child.expect("account 17: balance 100")


def test_repl_survives_failover(spawn_repl: Callable[..., Any], server: ServerProcess) -> None:
    child = spawn_repl()
    child.send("deposit 17 100\r")
    child.expect("account 17: balance 100")
    server.send_commands("2 lead", "1 down")
    child.send("deposit 17 100\r")
    child.expect("account 17: balance 200")
