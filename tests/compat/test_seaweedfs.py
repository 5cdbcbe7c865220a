"""SeaweedFS, which takes a short page for the end of a directory, lists and renames all of its files."""

import http.client
import json
import os
from contextlib import closing
from pathlib import Path
from typing import Final

import pytest

from benchmarks.clusters import run_cluster
from benchmarks.systems.daemons import Daemons
from paxos_twisted_lab.local.ports import allocate_ports
from tests.compat.helpers import TIMEOUT_S, is_healthy, list_endpoints

pytestmark = [pytest.mark.stage("compat"), pytest.mark.requires("weed")]

FILES: Final = 300


def test_large_directory_is_listed_and_renamed(tmp_path: Path) -> None:
    options = [f"{server}.port{kind}" for server in ("filer", "master", "volume") for kind in ("", ".grpc")]
    ports, daemons = allocate_ports(len(options)), Daemons(tmp_path)

    def send(method: str, path: str, body: bytes = b"") -> bytes:
        with closing(http.client.HTTPConnection("127.0.0.1", ports[0], timeout=TIMEOUT_S)) as connection:
            connection.request(method, path, body, {"Accept": "application/json"})
            response = connection.getresponse()
            assert response.status < 300, response.read()
            return response.read()

    with run_cluster(tmp_path, nodes=3, application="etcd", extra_config="security: plaintext\n") as cluster:
        (tmp_path / "filer.toml").write_text(f'[etcd]\nenabled = true\nservers = "{list_endpoints(cluster, "")}"\n')
        flags = [f"-{option}={port}" for option, port in zip(options, ports, strict=True)]
        flags += ["-ip=127.0.0.1", f"-dir={tmp_path}", "-filer", "-filer.saveToFilerLimit=16384"]
        daemons.start(1, ["weed", f"-config_dir={tmp_path}", "server", *flags])
        try:
            daemons.wait_for(lambda: is_healthy(f"http://127.0.0.1:{ports[0]}/") or None, "no filer", TIMEOUT_S)
            for number in range(FILES):
                send("PUT", f"/a/{number}", os.urandom(16_000))
            assert cluster.apis[cluster.leader()].status().applied > FILES
            assert len(json.loads(send("GET", "/a/?limit=1000"))["Entries"]) == FILES
            send("POST", "/b?mv.from=/a")
            assert len(json.loads(send("GET", "/b/?limit=1000"))["Entries"]) == FILES
        finally:
            daemons.stop()
