"""End-to-end tests of an application with methods: the clients, the development loop, embedding and the runbook."""

import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import COMMAND_TIMEOUT_S, check_output, run

pytestmark = pytest.mark.integration

ROOT = Path(__file__).parents[2]

CLIENTS = """\
import asyncio
import math
from collections.abc import AsyncIterator
from typing import Any, assert_type

from jobs import Job, Jobs
from paxos_twisted_client import AsyncioRunner, Client, ClientClosedError, connect
from twisted.internet.defer import Deferred
from twisted.internet.task import react

type JobId = int


async def consume(jobs: Client[AsyncioRunner], start: int) -> list[int]:
    received: list[int] = []
    async for _, job_id in jobs.subscribe("ready", start, event_type=int, incarnation=jobs.incarnation):
        received.append(assert_type(job_id, int))
        if job_id == 3:
            break
    return received


async def use_asyncio() -> None:
    async with connect(application=Jobs, timeout=60) as jobs:
        assert_type(await jobs.call(Jobs.count), int)
        consumers = asyncio.gather(*(consume(jobs, start) for start in (0, 0, 3, 1)))
        for _ in range(3):
            await jobs.call(Jobs.submit, payload="later")
        assert await consumers == [[0, 1, 2, 3], [0, 1, 2, 3], [3], [1, 2, 3]]


async def use_twisted(reactor: Any) -> None:
    async with connect(application=Jobs, timeout=60).with_reactor(reactor) as jobs:
        assert assert_type(await jobs.call(Jobs.claim, 600), tuple[int, Job] | None) == (0, Job("first", 1, True))
        events = jobs.subscribe("ready", -1, event_type=JobId)
        assert await anext(assert_type(events, AsyncIterator[tuple[int, int]])) == (3, 3)


client = connect(application=Jobs, timeout=60).open()
assert assert_type(client.call(Jobs.submit, "first"), int) == 0
assert assert_type(next(client.subscribe("ready")), tuple[int, Any]) == (0, 0)
try:
    assert_type(next(client.subscribe("ready", event_type=Job | None)), tuple[int, Job | None])
except TypeError:
    print("another type")
client.close()
try:
    client.call(Jobs.submit, 1)  # type: ignore[arg-type]
except TypeError:
    try:
        client.call(Jobs.count)
    except ClientClosedError:
        print("closed")
with connect(application="jobs.py", max_staleness=math.inf):
    pass
asyncio.run(use_asyncio())
react(lambda reactor: Deferred.fromCoroutine(use_twisted(reactor)))
"""

EMBEDDED = """\
import asyncio, threading
from paxos_twisted.server.embedding import embedded_node
from paxos_twisted_client import connect

async def main():
    for _ in range(2):
        async with embedded_node("cluster.yml", 1) as node:
            await node.wait_ready()
            async with connect("cluster.yml", "bank", timeout=60) as bank:
                print(await bank.deposit(1, 5), await node.is_leader())

asyncio.run(main())
print([thread.name for thread in threading.enumerate()])
"""

POISON = """\
from paxos_twisted.api import Application, Rejected, Table, command

class Poison(Application):
    def __init__(self) -> None:
        self.totals = Table("totals", int, int)

    @command
    def add(self, amount: int) -> int:
        if amount == 13:
            STATEMENT
        self.totals[0] = self.totals.get(0, 0) + amount
        return self.totals[0]
"""


def run_python(directory: Path, *args: str) -> str:
    result = subprocess.run(
        [sys.executable, *args], cwd=directory, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def call(directory: Path, module: str, arguments: str, timeout_s: int = 60) -> str:
    client = f"connect(application={module.title()}, timeout={timeout_s}).open()"
    imports = f"from {module} import *; from paxos_twisted_client import connect"
    return run_python(directory, "-c", f"{imports}; print({client}.call({arguments}))")


def test_three_client_styles_and_a_fresh_start(tmp_path: Path) -> None:
    source = Path(shutil.copy(ROOT / "examples" / "jobs.py", tmp_path))
    up = "paxoscluster", "up", "--application", "jobs.py", "--detach"
    try:
        check_output(*up, cwd=tmp_path)
        assert run_python(tmp_path, "-c", CLIENTS) == "another type\nclosed\n"
        source.write_text(source.read_text().replace("len(self.jobs)", "len(self.jobs) + 100"))
        check_output(*up, "--fresh", cwd=tmp_path)
        assert call(tmp_path, "jobs", "Jobs.count") == "100\n"
    finally:
        run("paxoscluster", "down", cwd=tmp_path)


def test_examples_and_clients_pass_strict_mypy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = [
        shutil.copy(ROOT / "examples" / name, tmp_path)
        for name in ("counter.py", "jobs.py", "test_jobs.py", "scheduler.py")
    ]
    (tmp_path / "clients.py").write_text(CLIENTS)
    monkeypatch.setenv("MYPYPATH", os.pathsep.join(str(ROOT / path) for path in (".", "client", "lab")))
    run_python(tmp_path, "-m", "mypy", "--strict", "--follow-imports=silent", "clients.py", *files)


def test_embedded_node_restarts_and_lets_an_asyncio_program_exit(tmp_path: Path) -> None:
    LocalCluster.create(tmp_path, nodes=1)
    assert run_python(tmp_path, "-c", EMBEDDED) == "5 True\n10 True\n['MainThread']\n"


@pytest.mark.parametrize("statement", ["raise MemoryError", "while True: pass"], ids=["stops", "hangs"])
def test_runbook_recovers_from_a_command_that_takes_down_every_node(tmp_path: Path, statement: str) -> None:
    source = tmp_path / "poison.py"
    source.write_text(POISON.replace("STATEMENT", statement))
    up = "paxoscluster", "up", "--application", "poison.py", "--detach"

    def read_logs() -> str:
        return "".join(path.read_text() for path in tmp_path.rglob("*.log"))

    try:
        check_output(*up, cwd=tmp_path)
        assert call(tmp_path, "poison", "Poison.add, 1") == "1\n"
        with pytest.raises(AssertionError, match="OutcomeUnknownError"):
            call(tmp_path, "poison", "Poison.add, 13", timeout_s=10)
        for process in psutil.process_iter(["cmdline"]):
            if str(tmp_path) in " ".join(process.info["cmdline"] or ()):
                with suppress(psutil.NoSuchProcess):
                    process.send_signal(signal.SIGABRT)
        check_output("paxoscluster", "down", cwd=tmp_path)
        assert re.search(r'poison.py", line 10,? in add', read_logs())

        source.write_text(POISON.replace("STATEMENT", 'raise Rejected("unlucky")'))
        assert run(*up, cwd=tmp_path).returncode
        check_output("paxoscluster", "down", cwd=tmp_path)
        source.write_text(source.read_text() + "    " + re.findall("`(harmless_edits.*?)`", read_logs())[-1])
        check_output(*up, cwd=tmp_path)
        assert call(tmp_path, "poison", "Poison.add, 2") == "3\n"
    finally:
        run("paxoscluster", "kill", "all", cwd=tmp_path)
