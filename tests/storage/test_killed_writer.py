"""Durability test that repeatedly kills a writer in the middle of its commits."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from paxos_twisted.storage.directory import create
from tests.storage import killed_writer
from tests.storage.stores import CLUSTER, NODE, recover_from


@pytest.mark.integration
def test_every_acknowledged_record_survives_kill_9(tmp_path: Path) -> None:
    create(tmp_path, CLUSTER, NODE)
    acknowledged = 0
    for round_no in range(8):
        process = subprocess.Popen(
            [sys.executable, killed_writer.__file__, str(tmp_path)], stdout=subprocess.PIPE, env={**os.environ}
        )
        assert process.stdout is not None
        kill_at_seq = acknowledged + 1 + 97 * round_no
        try:
            for line in process.stdout:
                acknowledged = int(line)
                if acknowledged >= kill_at_seq:
                    break
        finally:
            os.kill(process.pid, signal.SIGKILL)
            for line in process.stdout.read().split():  # Output written before the signal arrived.
                acknowledged = int(line)
            process.stdout.close()
            assert process.wait() == -signal.SIGKILL
        recovered = recover_from(tmp_path)
        assert recovered.findings == []
        assert recovered.last_seq >= acknowledged
        retained_seqs = range(recovered.end_marker.first_seq, recovered.last_seq + 1)
        assert recovered.records == [killed_writer.make_record(seq) for seq in retained_seqs]
    assert recovered.end_marker.first_seq > killed_writer.SNAPSHOT_INTERVAL
    assert recovered.snapshot is not None
