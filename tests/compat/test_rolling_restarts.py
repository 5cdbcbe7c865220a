"""Rolling restarts apply no write twice and give no false result. `RESTARTS` sets their number.

Every put has a new key, and only the client libraries may resend one.
"""

import itertools
import os
from base64 import b64encode
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from threading import Event
from typing import Final

import grpc
import pytest
import urllib3

from paxos_twisted.apps.etcd.errors import Code
from paxos_twisted.apps.etcd.operations import Put
from paxos_twisted.server.etcd import pb
from paxos_twisted_client import OutcomeUnknownError, RejectedError, connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.compat.faults import stop, stop_with_backlog, wait_for_writes
from tests.compat.helpers import TIMEOUT_S, get_tls_files, list_endpoints, run_robustness
from tests.server.etcd.clients import UNKNOWN_OUTCOME_CODES, Client

RESTARTS: Final = int(os.environ.get("RESTARTS", "6"))
WRITERS_PER_CLIENT: Final = 4
WRITE_INTERVAL_S: Final = 0.02

pytestmark = pytest.mark.stage("compat")

Result = tuple[int, int]
"""The gRPC status of a put and, if that is OK, its revision."""
PutFunction = Callable[[bytes], Result]


@contextmanager
def open_grpc(cluster: LocalCluster) -> Iterator[PutFunction]:
    def put(key: bytes) -> Result:
        try:
            return Code.OK, stub(pb.PutRequest(key=key), TIMEOUT_S).header.revision
        except grpc.RpcError as error:
            return error.code().value[0], 0

    files = get_tls_files(cluster)
    credentials = grpc.ssl_channel_credentials(*(Path(files[name]).read_bytes() for name in ("cacert", "key", "cert")))
    options = [
        ("grpc.enable_http_proxy", 0),
        ("grpc.lb_policy_name", "round_robin"),
        ("grpc.max_reconnect_backoff_ms", 1000),
        ("grpc.ssl_target_name_override", "paxosnode"),
    ]
    with grpc.secure_channel("ipv4:" + list_endpoints(cluster, ""), credentials, options) as channel:
        stub = channel.unary_unary("/etcdserverpb.KV/Put", pb.PutRequest.SerializeToString, pb.PutResponse.FromString)
        yield put


@contextmanager
def open_json(cluster: LocalCluster) -> Iterator[PutFunction]:
    def put(key: bytes) -> Result:
        url, request = f"{next(endpoints)}/v3/kv/put", {"key": b64encode(key).decode()}
        try:
            body = pool.request("POST", url, json=request, timeout=TIMEOUT_S).json()
        except urllib3.exceptions.HTTPError:
            return Code.UNKNOWN, 0
        return (body["code"], 0) if "code" in body else (Code.OK, int(body["header"]["revision"]))

    files, endpoints = get_tls_files(cluster), itertools.cycle(list_endpoints(cluster).split(","))
    with urllib3.PoolManager(
        maxsize=WRITERS_PER_CLIENT, ca_certs=files["cacert"], cert_file=files["cert"], key_file=files["key"]
    ) as pool:
        yield put


@contextmanager
def open_native(cluster: LocalCluster) -> Iterator[PutFunction]:
    def put(key: bytes) -> Result:
        try:
            return Code.OK, client.execute(Put(key)).revision
        except RejectedError:
            return Code.ABORTED, 0
        except OutcomeUnknownError:
            return Code.UNKNOWN, 0

    with connect(cluster.config_path, "etcd", timeout=TIMEOUT_S) as client:
        yield put


PYTHON_CLIENTS: Final = {"python-grpc": open_grpc, "python-json": open_json, "python-native": open_native}


@contextmanager
def write_with_python(cluster: LocalCluster, results: dict[str, Result]) -> Iterator[None]:
    def write(prefix: str, put: PutFunction) -> None:
        keys = (f"{prefix}/{index}" for index in itertools.count())
        while not done.wait(WRITE_INTERVAL_S):
            key = next(keys)
            results[key] = put(key.encode())

    done = Event()
    with ExitStack() as stack:
        puts = {name: stack.enter_context(open_client(cluster)) for name, open_client in PYTHON_CLIENTS.items()}
        pool = stack.enter_context(ThreadPoolExecutor(len(puts) * WRITERS_PER_CLIENT))
        stack.callback(done.set)
        writers = [pool.submit(write, f"{name}/{n}", puts[name]) for name in puts for n in range(WRITERS_PER_CLIENT)]
        yield
    for writer in writers:
        writer.result()


@contextmanager
def write_with_go(cluster: LocalCluster, results: dict[str, Result]) -> Iterator[None]:
    with TemporaryFile("w+") as output:
        with run_robustness("write", cluster.config.cert_dir, *list_endpoints(cluster).split(","), stdout=output):
            yield
        output.seek(0)
        results.update({key: (int(code), int(revision)) for key, code, revision in map(str.split, output)})


# The ssl module does not close a socket that is reset just before it is wrapped.
@pytest.mark.filterwarnings("ignore:unclosed <ssl.SSLSocket:ResourceWarning")
def test_writes_are_applied_once_and_reported_correctly(
    cluster: LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("ERROR", "urllib3")  # It logs every refused connection.
    results: dict[str, Result] = {}
    with write_with_go(cluster, results), write_with_python(cluster, results):
        for restart, node in zip(range(RESTARTS), itertools.cycle(cluster.members)):
            wait_for_writes(cluster)
            (stop_with_backlog if restart % 2 else stop)(cluster, node)
            cluster.wait_ready()
    with closing(Client(cluster, cluster.leader())) as reader:
        stored = {kv.key.decode(): kv for kv in reader.call("Range", key=b"\0", range_end=b"\0").kvs}
    counts = Counter((key.partition("/")[0], Code(code).name) for key, (code, _) in results.items())
    print(f"{RESTARTS} restarts: {sorted(counts.items())}")

    assert not [key for key, kv in stored.items() if kv.version != 1], "applied twice"
    for key, (code, revision) in results.items():
        if code not in UNKNOWN_OUTCOME_CODES:
            assert (code == Code.OK, revision) == ((True, stored[key].mod_revision) if key in stored else (False, 0)), (
                key
            )
    assert all(counts[name, "OK"] >= RESTARTS for name in ("go-grpc", "go-json", *PYTHON_CLIENTS))
