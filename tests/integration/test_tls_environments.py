"""End-to-end tests of TLS on hardened hosts and on hosts with a wrong clock."""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest

from paxos_twisted.admin.admin_client import AdminClient
from paxos_twisted.security.certificates import DAY_S
from paxos_twisted.security.identity import make_token_identity
from paxos_twisted.statemachine.users import hash_token
from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output
from tests.relaxed_timeouts import RELAXED_CONFIG

pytestmark = pytest.mark.integration

PR_SET_MDWE, PR_MDWE_REFUSE_EXEC_GAIN = 65, 1
DENY_WRITE_EXECUTE = f"import ctypes; ctypes.CDLL(None).prctl({PR_SET_MDWE}, {PR_MDWE_REFUSE_EXEC_GAIN}, 0, 0, 0)"
"""The call with which systemd implements `MemoryDenyWriteExecute`."""

HIDE_PYOPENSSL = "import sys; sys.modules.update(OpenSSL=None, service_identity=None)"

SKEW_S = 370 * DAY_S
SKEW_CLOCK = f"""
import time
real_time_ns = time.time_ns
time.time_ns = lambda: real_time_ns() + {SKEW_S} * 10**9
time.time = lambda: time.time_ns() / 10**9
"""


@contextmanager
def startup_code(directory: Path, source: str) -> Iterator[None]:
    """Run `source` in every Python process that starts within the block."""
    (directory / "sitecustomize.py").write_text(source)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(directory), prepend=os.pathsep)
        yield


def test_tls_works_without_pyopenssl_or_writable_executable_memory(tmp_path: Path) -> None:
    with startup_code(tmp_path, f"{DENY_WRITE_EXECUTE}; {HIDE_PYOPENSSL}"):
        probe = [sys.executable, "-c", "import mmap; mmap.mmap(-1, 4096, prot=mmap.PROT_WRITE | mmap.PROT_EXEC)"]
        if b"PermissionError" not in subprocess.run(probe, capture_output=True, check=False).stderr:
            pytest.skip("PR_SET_MDWE needs Linux 6.3")
        with LocalCluster.create(tmp_path / "cluster", extra_config=RELAXED_CONFIG) as cluster:
            cluster.start()
            cluster.wait_ready()
            output = check_output("bankclient", "-c", cluster.config_path, "--timeout", "60s", "deposit", 17, 100)
            assert output == "account 17: balance 100\n"
        with LocalCluster.create(tmp_path / "etcd", 0, application="etcd", extra_config=RELAXED_CONFIG) as cluster:
            cluster.start()
            cluster.wait_ready()
            files = [
                (cluster.config.cert_dir / name).read_bytes() for name in ("ca.crt", "operator.key", "operator.crt")
            ]
            address = str(cluster.config.nodes[0].etcd)
            with grpc.secure_channel(address, grpc.ssl_channel_credentials(*files)) as channel:  # This requires ALPN.
                assert b"3.6.0" in channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", timeout=60)


def test_leader_with_wrong_clock_accepts_certificates_and_tokens(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "cluster", extra_config=RELAXED_CONFIG) as cluster:
        *others, skewed = cluster.members
        with startup_code(tmp_path, SKEW_CLOCK):
            cluster.start(skewed)
        cluster.start(*others)
        cluster.wait_ready()
        api = cluster.apis[skewed]
        assert api.clock_ns() / 10**9 > time.time() + SKEW_S - DAY_S
        while (leader := cluster.leader()) != skewed:
            cluster.kill(leader)
            cluster.leader(other_than=leader)
            cluster.start(leader)
            cluster.wait_ready()

        with connect(cluster.config_path, "bank", timeout=60) as bank:
            bank.deposit(17, 100)
        expires_ms = int(time.time() + DAY_S) * 1000
        api.post("users", {"kind": "set", "name": "ann", "permissions": ["observe"]})
        api.post("users", {"kind": "token", "name": "ann", "token_hash": hash_token("ann:1"), "expires_ms": expires_ms})
        AdminClient(skewed, api.address, 60, make_token_identity(cluster.config.cert_dir, "ann:1")).status()
