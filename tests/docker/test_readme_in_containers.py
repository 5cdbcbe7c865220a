"""Run the commands in docker/README.md against Podman."""

import json
import os
import re
import shlex
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pexpect
import pytest

from tests.docker.podman_host import ROOT, UID, PodmanHost, find_compose, finish, import_images, start_host, wait_until

pytestmark = [pytest.mark.integration, pytest.mark.stage("platforms")]

SECRET = "TOKEN=must-not-reach-the-build"
SECRET_FILES = ("ansible/.secrets/password", ".env", "paxos_twisted/certs/ca.dates", "docker/wheels/ca.key")


def code_blocks(heading: str) -> list[str]:
    """Return the shell blocks of one section of the README."""
    section = (ROOT / "docker" / "README.md").read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


@pytest.fixture(scope="module")
def shared_host() -> Iterator[PodmanHost]:
    programs = ("podman", "runc", "catatonit", "mmdebstrap", "prometheus", "etcdctl")
    missing = [name for name in programs if not shutil.which(name)]
    if not find_compose():
        missing.append("docker-compose")
    if os.geteuid() != 0:
        missing.append("root privileges")
    if missing:
        pytest.skip(f"missing {', '.join(missing)}; see docker/README.md")
    # An unprivileged user cannot enter pytest's temporary directories.
    with tempfile.TemporaryDirectory(prefix="paxos-containers-") as directory, start_host(Path(directory)) as host:
        services = json.loads(host.run("docker compose --profile clients config --format json"))["services"]
        import_images(
            host,
            services["init"]["build"]["args"]["BASE"],
            services["prometheus"]["image"],
            services["etcdctl"]["image"],
        )
        for name in SECRET_FILES:
            host.run(f"mkdir -p {Path(name).parent} && echo {SECRET} > {name}")
        yield host


@pytest.fixture
def host(shared_host: PodmanHost) -> Iterator[PodmanHost]:
    yield shared_host
    shared_host.succeeds("docker ps -a; docker ps -aq | xargs -rn1 docker logs --tail 20")  # Shown on failure.
    shared_host.run("docker rm -af --time 0; docker volume prune -f; docker network prune -f")


def query(host: PodmanHost, expression: str) -> float:
    """Evaluate PromQL through the published port. Return 0 if there is no result or Prometheus is still starting."""
    url = f"http://127.0.0.1:9090/api/v1/query?query={quote(expression)}"
    program = f"from urllib.request import urlopen; print(urlopen({url!r}, timeout=10).read().decode())"
    response = host.run(f"python3 -c {shlex.quote(program)} || true")
    results = json.loads(response)["data"]["result"] if response else []
    return float(results[0]["value"][1]) if results else 0


def inspect(host: PodmanHost, container: str) -> Any:
    return json.loads(host.run(f"docker container inspect {container}"))[0]


def check_nodes(host: PodmanHost, name_pattern: str, uid: int = 10001) -> None:
    """Check that each node is healthy, is unprivileged and has no key but its own."""
    for node_id in (1, 2, 3):
        name = name_pattern.format(node_id)
        wait_until(lambda name=name: host.succeeds(f"docker healthcheck run {name}"), f"{name} to be healthy")
        assert host.run(f"docker exec {name} id -u") == str(uid)
        mounts = " ".join(mount["Destination"] for mount in inspect(host, name)["Mounts"])
        keys = host.run(f"docker exec {name} find {mounts} /opt -name '*.key' -printf '%f %m\\n'")
        assert keys == f"node-{node_id}.key 600"


def kill_leader_under_load(host: PodmanHost, bench: str, kill_leader: str, has_traffic: Callable[[], object]) -> str:
    """Kill the leader during a benchmark, check that every request is answered, and return the killed node's ID."""
    # Look up the leader first: on a busy host, starting a container can take much of the benchmark's duration.
    lookup, kill = kill_leader.splitlines()
    wait_until(lambda: host.succeeds(lookup), "a leader")
    leader = host.run(f"{lookup}; echo $leader")
    benchmark = host.start(bench)
    wait_until(has_traffic, "the benchmark's first requests")
    host.run(f"leader={leader}; {kill}")
    assert benchmark.poll() is None
    print(finish(benchmark))
    return leader


def test_compose_cluster_survives_leader_kill(host: PodmanHost) -> None:
    up, bench, kill_leader, restart, verify, down = code_blocks("Docker Compose")
    assert "account 17: balance 100" in host.run(up)
    check_nodes(host, "paxos-node{}-1")
    wait_until(lambda: query(host, 'sum(up{job="paxosnode"})') == 3, "Prometheus to scrape the nodes")

    leader = kill_leader_under_load(host, bench, kill_leader, lambda: query(host, "sum(bankclient_requests_total)"))
    assert inspect(host, f"paxos-node{leader}-1")["State"]["ExitCode"] == 137
    wait_until(lambda: query(host, f'sum(paxos_is_leader{{node!="{leader}"}})') == 1, "the new leader's metrics")

    host.run(restart)
    wait_until(lambda: host.succeeds(verify), "the old leader to catch up")

    balance = "docker compose run --rm bankclient balance 17"
    expected = host.run(balance)
    host.run("docker compose down && docker compose up -d")
    assert host.run(balance) == expected
    host.run(down)
    assert host.run("docker ps -aq; docker volume ls -q --filter name=paxos") == ""


def test_compose_cluster_serves_etcdctl(host: PodmanHost) -> None:
    (commands,) = code_blocks("The etcd API")
    assert host.run(commands).split()[-3:] == ["OK", "greeting", "hello"]
    check_nodes(host, "paxos-node{}-1")
    assert not host.succeeds("docker compose run --rm etcdctl get greeting --rev 1000000")


def test_docker_run_cluster_survives_leader_kill(host: PodmanHost) -> None:
    build, start, attach, bench, kill_leader, remove = code_blocks("docker run")
    paxosctl = "docker run --rm --net paxos -v paxos-client:/var/lib/paxosnode --entrypoint paxosctl paxosnode"
    host.run(build + start)
    check_nodes(host, "node{}")
    served = f"{paxosctl} metrics 1 | grep -E '^paxos_slots_decided_total.*command.* [1-9]'"
    leader = kill_leader_under_load(host, bench, kill_leader, lambda: host.succeeds(served))
    assert inspect(host, f"node{leader}")["State"]["ExitCode"] == 137
    host.run(f"docker start node{leader}")
    wait_until(lambda: host.succeeds(f"{paxosctl} status && {paxosctl} verify"), "the old leader to catch up")

    program, *arguments = host.command(attach)
    with pexpect.spawn(program, arguments, timeout=90) as terminal:
        assert terminal.waitnoecho()
        terminal.sendcontrol("c")
        terminal.expect("Server Shut Down")
        terminal.expect(pexpect.EOF)
    host.run(remove)
    assert host.run("docker ps -aq; docker volume ls -q") == ""


def test_host_directories_belong_to_the_user(host: PodmanHost) -> None:
    (start,) = code_blocks("Host directories")
    host.run(f"docker image exists paxosnode || {code_blocks('docker run')[0]}")
    host.run(start)
    check_nodes(host, "node{}", uid=UID)
    assert {path.lstat().st_uid for path in host.checkout.rglob("*")} == {UID}
    # The virtual environment may be accessible to root only.
    client = f"{Path(sys.executable).parent}/bankclient --config docker-cluster/client/cluster.yml --timeout 60s"
    assert host.run(f"{client} deposit 17 100", uid=0) == "account 17: balance 100"


def test_build_context_has_no_secrets(host: PodmanHost) -> None:
    host.run("printf 'FROM scratch\\nCOPY . /\\n' > ../context.Dockerfile")
    host.run("docker build -t context -f ../context.Dockerfile . && docker save -o ../context.tar context")
    context = (host.directory / "context.tar").read_bytes()
    assert context.count(b"[build-system]") > 0
    assert context.count(SECRET.encode()) == 0
