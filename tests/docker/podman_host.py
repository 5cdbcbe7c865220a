"""A disposable container host, isolated from the real host's network, firewall and container configuration."""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import yaml

ROOT = Path(__file__).parents[2]
UID = 4321
"""The unprivileged user that owns the checkout and runs the documented commands."""
TIMEOUT_S = 300
SOCKET = "/run/podman.sock"

# Podman's default limits exceed the hard limits of some CI hosts.
CONTAINERS_CONF = """
[containers]
default_ulimits = ["nofile=8192:8192", "nproc=4096:4096"]
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
[network]
network_backend = "netavark"
network_config_dir = "/run/networks"
"""

STORAGE_CONF = """
[storage]
driver = "overlay"
graphroot = "/var/lib/containers/storage"
runroot = "/run/containers/storage"
"""

# This runs in a private mount namespace. It first drops its copies of a running virtual lab's mounts, which would
# otherwise stay busy after the lab stops.
START_SERVICE = f"""
findmnt -rno TARGET | grep -E '^/(run/netns|var/lib/paxos-lab)/' | xargs -r umount --lazy --no-mtab || true
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm
mount -t tmpfs tmpfs /var/lib
ip link set lo up
exec catatonit -- podman system service --time 0 unix://{SOCKET}
"""

# With Podman 4.3, `compose run --rm` exits with 0 even if the command failed. Read the status from the container.
DOCKER_COMMAND = """#!/bin/sh
if [ "$1 $2 $3" = "compose run --rm" ]; then
  shift 3
  docker-compose run --name "run-$$" "$@"
  status=$(docker wait "run-$$") && docker rm "run-$$" >/dev/null && exit "$status"
  exit 125
fi
if [ "$1" = compose ]; then shift; exec docker-compose "$@"; fi
exec podman --url "$DOCKER_HOST" "$@"
"""


def find_compose() -> str | None:
    """Return the path of Docker Compose, installed as either a Docker plugin or a standalone program."""
    return shutil.which("docker-compose", path=f"/usr/libexec/docker/cli-plugins:{os.environ['PATH']}")


def wait_until(condition: Callable[[], object], description: str) -> None:
    """Poll until `condition` returns a true value, or fail the test."""
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {description}"
        time.sleep(0.3)


class PodmanHost:
    """A Podman service and a checkout whose owner can use the service, like a member of the `docker` group."""

    def __init__(self, directory: Path, unshare_pid: int) -> None:
        self.directory = directory
        self.checkout = directory / "checkout"
        self._unshare_pid = unshare_pid

    def command(self, script: str, uid: int = UID) -> list[str]:
        """Return the command line that runs a shell script in the checkout."""
        namespaces = f"/proc/{self._unshare_pid}/ns"
        return [
            *("nsenter", f"--net={namespaces}/net", f"--mount={namespaces}/mnt"),
            *(f"--pid={namespaces}/pid_for_children", f"--setuid={uid}", f"--setgid={uid}"),
            *("env", "-i", f"--chdir={self.checkout}", f"HOME={self.directory}/home"),
            f"XDG_RUNTIME_DIR={self.directory}/home",
            f"PATH={self.directory}/bin:/usr/bin:/bin",
            f"DOCKER_HOST=unix://{SOCKET}",
            "DOCKER_BUILDKIT=0",  # Podman implements only the classic build API.
            "BUILDAH_FORMAT=docker",  # The OCI format has no health checks.
            *("bash", "-euo", "pipefail", "-c", script),
        ]

    def start(self, script: str, uid: int = UID) -> subprocess.Popen[str]:
        """Start a script and capture its output."""
        print(time.strftime("%X"), "$", script, flush=True)
        pipe = subprocess.PIPE
        return subprocess.Popen(
            self.command(script, uid), stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, text=True
        )

    def run(self, script: str, uid: int = UID) -> str:
        """Run a script that must succeed, and return its standard output."""
        return finish(self.start(script, uid))

    def succeeds(self, script: str, uid: int = UID) -> bool:
        """Run a script and return whether it exited with status 0."""
        process = self.start(script, uid)
        print(*process.communicate(timeout=TIMEOUT_S))
        return process.returncode == 0


def finish(process: subprocess.Popen[str]) -> str:
    """Wait for a process that must succeed, and return its standard output."""
    stdout, stderr = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == 0, f"{process.args[-1]}\n{stdout[-3000:]}\n{stderr[-3000:]}"
    return stdout.strip()


def create_checkout(checkout: Path) -> None:
    """Copy the tracked files, and add what is needed to run without network access."""
    for name in subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines():
        (checkout / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, checkout / name, follow_symlinks=False)
    requirements = ["--no-deps", *(f"--requirement={ROOT}/requirements/{name}.txt" for name in ("etcd", "build"))]
    download = [sys.executable, "-m", "pip", "download", "--quiet", "--python-version=3.15", "--only-binary=:all:"]
    subprocess.run([*download, "--dest", checkout / "docker" / "wheels", *requirements], check=True)
    # Podman ignores default_ulimits for containers that set a limit. Debian has no Grafana package.
    services = {f"node{node_id}": {"ulimits": {"nproc": 4096}} for node_id in (1, 2, 3)}
    override = {"services": services | {"grafana": {"profiles": ["disabled"]}}}
    (checkout / "compose.override.yaml").write_text(yaml.safe_dump(override))


def import_images(host: PodmanHost, python_image: str, prometheus_image: str, etcdctl_image: str) -> None:
    """Build equivalents of the upstream images from the lab's Debian tree, the locked Python and local programs."""
    script = "from virtual.image import ensure_image; print(ensure_image(print))"
    debian = subprocess.check_output([sys.executable, "-c", script], cwd=ROOT / "ansible", text=True).splitlines()[-1]
    extra = host.directory / "extra"
    (extra / "etc").mkdir(parents=True)
    (extra / "etc" / "pip.conf").write_text("[global]\nno-index = true\n")
    # Like the upstream image, this one has its Python in /usr/local, which precedes Debian's on the PATH.
    archive = host.directory / "python.tar.gz"
    build = [sys.executable, "-P", ROOT / "ansible/plugins/plugin_utils/interpreter.py"]
    subprocess.run([*build, os.uname().machine, archive], check=True)
    (extra / "usr/local").mkdir(parents=True)
    subprocess.run(["tar", "-xf", archive, "--strip-components=1", "-C", extra / "usr/local"], check=True)
    # Podman refuses an archive that lists a directory twice, so Debian's empty /usr/local is left out.
    unused = "./usr/share/{doc,locale,man},./usr/local,./var/cache,./var/lib/apt,./dev/*"
    host.run(
        f"tar -cf ../base.tar --exclude={{{unused}}} -C {debian} ."
        f" && tar -rf ../base.tar -C {extra} ./etc/pip.conf ./usr/local && chmod a+r ../base.tar",
        uid=0,
    )
    shutil.rmtree(extra / "usr")  # The builds below would copy it as part of their context.
    host.run(f"docker import ../base.tar {python_image}")
    shutil.copy(shutil.which("prometheus"), extra)
    (extra / "Dockerfile").write_text(f"""
        FROM {python_image}
        COPY prometheus /usr/bin/
        RUN install -d -o 65534 /prometheus
        USER 65534
        ENTRYPOINT ["prometheus"]
    """)
    host.run(f"docker build --layers=false -t {prometheus_image} {extra}")
    shutil.copy(shutil.which("etcdctl"), extra)
    (extra / "Dockerfile").write_text(f"FROM {python_image}\nCOPY etcdctl /usr/bin/\n")
    host.run(f"docker build --layers=false -t {etcdctl_image} {extra}")


@contextmanager
def start_host(directory: Path) -> Iterator[PodmanHost]:
    """Run Podman in private namespaces, with its configuration in `directory` and its storage in memory."""
    for name in ("bin", "home"):
        (directory / name).mkdir()
    create_checkout(directory / "checkout")
    shutil.copy(find_compose(), directory / "bin")
    (directory / "bin" / "docker").write_text(DOCKER_COMMAND)
    (directory / "bin" / "docker").chmod(0o755)
    (directory / "containers.conf").write_text(CONTAINERS_CONF)
    (directory / "storage.conf").write_text(STORAGE_CONF)
    subprocess.run(["chown", "-R", f"{UID}:{UID}", directory], check=True)
    environment = os.environ | {
        "CONTAINERS_CONF": str(directory / "containers.conf"),
        "CONTAINERS_STORAGE_CONF": str(directory / "storage.conf"),
    }
    # A separate process group lets cleanup use the service after Ctrl-C. The service still exits if pytest is killed.
    command = ["setpriv", "--pdeathsig=KILL"]
    command += ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", "sh", "-ec", START_SERVICE]
    with subprocess.Popen(
        command, cwd=directory, env=environment, stdin=subprocess.DEVNULL, process_group=0
    ) as service:
        try:
            socket = Path(f"/proc/{service.pid}/root{SOCKET}")
            wait_until(lambda: socket.exists() or service.poll() is not None, "the Podman service")
            assert service.poll() is None, "the Podman service exited"
            os.chown(socket, UID, UID)
            yield PodmanHost(directory, service.pid)
        finally:
            service.kill()  # This ends every process in the PID namespace.
