"""End-to-end test of an application upgrade under load, with a changed rule and a new operation."""

import importlib
import json
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path

import pytest

from paxos_twisted.apps.registry import APPLICATIONS, find_application
from paxos_twisted.cli.export import export_rows
from paxos_twisted.cli.point_in_time import read_archive
from paxos_twisted.storage.archive import list_logs
from paxos_twisted.storage.directory import read_metadata
from paxos_twisted_client import RejectedError, connect
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output, run, start
from tests.relaxed_timeouts import wait_for_convergence
from tests.versioned_application import EDITED_VERSION_1, VERSION_1, VERSION_2

pytestmark = pytest.mark.integration


def test_upgrade_under_load_keeps_earlier_results(tmp_path: Path) -> None:
    source, archive, backup = tmp_path / "tally.py", tmp_path / "archive", tmp_path / "old.backup"
    source.write_text(VERSION_2)  # The clients in this process already know the new operation.
    find_application(str(source))
    totals, is_done = [0], threading.Event()
    with LocalCluster.create(tmp_path / "cluster", application="tally") as cluster, ExitStack() as stack:
        stack.callback(APPLICATIONS.pop, "tally")
        stack.callback(sys.modules.pop, "tally")
        stack.callback(sys.path.remove, str(tmp_path))
        tally, config = importlib.import_module("tally"), str(cluster.config.path)
        env = {"PAXOS_CONFIG": config}
        first, second, third = cluster.config.members

        def add_until_done() -> None:
            while not is_done.wait(0.02):
                totals.append(client.call(tally.Tally.add, "ann", 10))

        def wait_for_progress() -> None:
            target = len(totals) + 3
            cluster.wait_until(lambda: len(totals) >= target or load.done(), 120, "the client is not being served")

        def assert_refuses_to_start(code: str, message: str) -> None:
            cluster.stop(first)
            source.write_text(code)
            result = run("paxosnode", "--config", config, "--node-id", first)
            assert result.returncode != 0
            assert message in result.stdout + result.stderr

        source.write_text(VERSION_1)
        cluster.start()
        cluster.wait_ready()
        client = stack.enter_context(connect(config, "tally", timeout=120))
        load = stack.enter_context(ThreadPoolExecutor(1)).submit(add_until_done)
        stack.callback(is_done.set)
        wait_for_progress()
        assert_refuses_to_start(EDITED_VERSION_1, "class Tally or code that it uses was edited")

        source.write_text(VERSION_2)
        cluster.start(first)
        cluster.wait_ready()
        assert "node 2 has version 1" in run("paxosctl", "upgrade", "finalize", env=env).stderr
        (old_source := tmp_path / "old" / source.name).parent.mkdir()
        old_source.write_text(VERSION_1)
        command = [Path(sys.executable).with_name("paxosclient"), old_source, "--timeout=60s", "add", "ann", "0"]
        subprocess.run(command, env=os.environ | env, check=True)
        for node in second, third:
            with pytest.raises(RejectedError, match="no such operation"):
                client.call(tally.TallyV2.fees, "ann")
            cluster.stop(node)
            if node == third:  # A learner with the new code must adopt the old version.
                maintenance.wipe_data(cluster, node)
            cluster.start(node)
            if node == third:
                maintenance.wait_responsive(cluster, node)
                check_output("paxosctl", "member", "apply", env=env)
            cluster.wait_ready()
        archiver = stack.enter_context(start("paxosctl", "archive", archive, env=env))
        stack.callback(archiver.terminate)
        cluster.wait_until(lambda: archive.exists() and bool(list_logs(archive)), 120, "nothing was archived")
        backup.write_bytes(min(archive.glob("*.backup")).read_bytes())
        wait_for_progress()
        count_before = len(totals) - 1
        check_output("paxosctl", "upgrade", "finalize", env=env)
        wait_for_progress()
        is_done.set()
        load.result()

        fees = client.call(tally.TallyV2.fees, "ann")
        old_count = len(totals) - 1 - fees
        assert fees > 0
        assert old_count >= count_before
        assert [after - before for before, after in pairwise(totals)] == [10] * old_count + [9] * fees
        assert cluster.alive() == [first, second, third]
        cluster.restart(second)
        cluster.wait_ready()
        wait_for_convergence(cluster)
        check_output("paxosctl", "verify", env=env)

        def is_archived() -> bool:
            rows = [json.loads(line)["row"] for line in export_rows(read_archive(archive, None))][1:-1]
            return rows == [{"total": totals[-1], "fees": fees}]

        cluster.wait_until(is_archived, 60, "replaying the archive gives different results")
        assert_refuses_to_start(VERSION_1, "but version 1 is installed")

        data_dir = cluster.config.node(first).data_dir
        data_dir.rename(tmp_path / "old-data")
        source.write_text(EDITED_VERSION_1)
        assert "was edited" in run("paxosctl", "restore", backup, first, env=env).stderr
        source.write_text(VERSION_2)
        check_output("paxosctl", "restore", backup, first, env=env)
        assert str(read_metadata(data_dir).application_version).startswith("version 1 ")


TALLY_WITH_FEES = """\
from paxos_twisted.api import Application, Table, command

FEES = {"add": 0}

class Tally(Application):
    def __init__(self):
        self.totals = Table("totals", str, int)

    @command
    def add(self, amount: int) -> int:
        self.totals["all"] = self.totals.get("all", 0) + amount - FEES["add"]
        return self.totals["all"]
"""

VERSION_THAT_CHANGES_FEES = """
class TallyV2(Tally):
    version = 2

    def __init__(self):
        super().__init__()
        FEES["add"] = 1
"""


@pytest.mark.parametrize("engine", [pytest.param("multipaxos", marks=pytest.mark.stage("core")), "epaxos"])
def test_new_version_cannot_change_a_constant_of_the_old_one(tmp_path: Path, engine: str) -> None:
    name = f"tally_{engine}"  # The registry caches the classes of a module name.
    source = tmp_path / f"{name}.py"
    source.write_text(TALLY_WITH_FEES)
    find_application(str(source))
    with LocalCluster.create(tmp_path / "cluster", engine=engine, application=name) as cluster, ExitStack() as stack:
        stack.callback(APPLICATIONS.pop, name)
        stack.callback(sys.modules.pop, name)
        stack.callback(sys.path.remove, str(tmp_path))
        tally, config, node = importlib.import_module(name), str(cluster.config.path), cluster.config.members[0]
        cluster.start()
        cluster.wait_ready()
        client = stack.enter_context(connect(config, name, timeout=120))
        assert [client.call(tally.Tally.add, 10) for _ in range(10)][-1] == 100
        wait_for_convergence(cluster)

        cluster.stop(node)
        source.write_text(TALLY_WITH_FEES + VERSION_THAT_CHANGES_FEES)
        result = run("paxosnode", "--config", config, "--node-id", node)
        assert result.returncode == 70
        assert "produced other results" in result.stdout + result.stderr

        source.write_text(TALLY_WITH_FEES)
        cluster.start(node)
        cluster.wait_ready()
        assert client.call(tally.Tally.add, 0) == 100
        wait_for_convergence(cluster)
        check_output("paxosctl", "--config", config, "verify")

        cluster.stop(*cluster.alive())
        source.write_text(TALLY_WITH_FEES + VERSION_THAT_CHANGES_FEES)
        assert "produced other results" in check_output(
            "paxosctl", "--config", config, "force-new-cluster", node, "--yes"
        )
