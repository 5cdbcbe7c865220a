"""Very large operations succeed with the default timeouts, in bounded memory and without an election."""

import re
from contextlib import closing
from pathlib import Path
from typing import Final

import pytest

from benchmarks.clusters import run_cluster
from benchmarks.large_operations import OPERATIONS, Client, Operation

pytestmark = pytest.mark.stage("compat")

GROWTH_MIB_MAX: Final = 128


@pytest.mark.parametrize("operation", OPERATIONS)
def test_large_operation_does_not_disturb_the_leader(operation: Operation, tmp_path: Path) -> None:
    with run_cluster(tmp_path, nodes=3, application="etcd", extra_config="security: plaintext\n") as cluster:
        leader = cluster.leader()
        process = Path(f"/proc/{cluster.apis[leader].status().pid}")

        def read_peak_mib() -> int:
            return int(re.findall(r"VmHWM:\s*(\d+)", (process / "status").read_text())[0]) // 1024

        with closing(Client(str(cluster.config.node(leader).etcd))) as client:
            next(steps := operation(client))
            (process / "clear_refs").write_text("5")  # Reset the peak.
            before_mib, term = read_peak_mib(), client.start("Put", key=b"k").result().header.raft_term
            next(steps, None)
            print(f"peak memory rose from {before_mib} to {read_peak_mib()} MiB")
            assert client.start("Put", key=b"k").result().header.raft_term == term
            assert read_peak_mib() - before_mib < GROWTH_MIB_MAX
