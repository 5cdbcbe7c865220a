"""The hosts on which a local cluster runs: the loopback interface, slow disks, or virtual hosts with shaped links.

Each virtual host is a network namespace with two links. Only the one to its peers is delayed and limited::

    host ── TAP ── delay line ── TAP ── bridge ── the other hosts
      └──── veth ──── the calling thread, as if it had a client at every site

The delay line is this module, run as a program, because many kernels lack `netem`.
"""

import ctypes
import fcntl
import os
import select
import shutil
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, Self

CLIENT_ADDRESS: Final = "10.92.1.1"
QUEUE_MS: Final = 50
"""The queuing delay at which a limited link drops packets."""

_SYNC_CALLS: Final = "fsync,fdatasync"
_STRACE: Final = ("strace", "-f", "-o", "/dev/null", f"--trace={_SYNC_CALLS}")

_CLONE_NEWNET: Final = 0x40000000
_TUNSETIFF, _TUNSETOFFLOAD = 0x400454CA, 0x400454D0
_TAP_FLAGS: Final = 0x5002  # IFF_TAP | IFF_NO_PI | IFF_VNET_HDR
_OFFLOADS: Final = 0x3  # TUN_F_CSUM | TUN_F_TSO4, so that the delay line handles few, large frames.


class Hosts:
    """The placement of all nodes on the loopback interface."""

    def get_address(self, node: int) -> str:
        """Return the IP address of a node's host."""
        del node
        return "127.0.0.1"

    def wrap(self, node: int, command: Sequence[str]) -> list[str]:
        """Return a command that replaces itself with `command` on a node's host."""
        del node
        return list(command)


class SlowDisks(Hosts):
    """The loopback interface, with a delay in every `fsync`."""

    def __init__(self, delay_ms: int) -> None:
        self._delay_ms = delay_ms

    @staticmethod
    def unavailable_reason() -> str | None:
        """Return why disks cannot be slowed down on this host, or None if they can."""
        return None if shutil.which("strace") else "a slow disk needs strace"

    def wrap(self, node: int, command: Sequence[str]) -> list[str]:
        del node
        return [*_STRACE, "-D", "--seccomp-bpf", f"--inject={_SYNC_CALLS}:delay_exit={self._delay_ms}ms", *command]


def get_hung_disk_unavailable_reason() -> str | None:
    """Return why `hang_disk` cannot work on this host, or None if it can."""
    if not shutil.which("strace"):
        return "a hung disk needs strace"
    with suppress(FileNotFoundError):  # Without Yama, users may trace all their own processes.
        if os.geteuid() != 0 and int(Path("/proc/sys/kernel/yama/ptrace_scope").read_text(encoding="ascii")) > 0:
            return "a hung disk needs root, because this host restricts ptrace"
    return None


@contextmanager
def hang_disk(pid: int) -> Iterator[None]:
    """Within the context, no `fsync` of a running process returns. Its other threads keep running.

    Raises:
        OSError: `strace` is missing, or may not attach to the process.
    """
    command = [*_STRACE, f"--inject={_SYNC_CALLS}:delay_enter=3600s", f"--attach={pid}"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as strace:
        try:
            assert strace.stderr is not None
            if "attached" not in (message := strace.stderr.readline()):
                raise OSError(f"cannot hang a disk: {message.strip()}")
            yield
        finally:
            strace.kill()


class VirtualHosts(Hosts):
    """Three hosts that are `round_trip_ms` apart. Within the context, the calling thread can reach only these hosts."""

    nodes: Final = (1, 2, 3)

    def __init__(self, round_trip_ms: float) -> None:
        self.round_trip_ms = round_trip_ms
        self._namespaces: dict[int, int] = {}
        self._stack = ExitStack()

    @staticmethod
    def unavailable_reason() -> str | None:
        """Return why virtual hosts cannot be created, or None if they can."""
        if not (os.geteuid() == 0 and os.path.exists("/dev/net/tun") and all(map(shutil.which, ("tc", "nsenter")))):
            return "virtual hosts need root on Linux, iproute2 and /dev/net/tun"
        if subprocess.run(["unshare", "--net", "true"], capture_output=True, check=False).returncode:
            return "this host does not permit network namespaces"
        return None

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            stack.enter_context(_enter_namespace(None))
            _run("ip link set lo up", f"ip address add {CLIENT_ADDRESS} dev lo", "ip link add switch up type bridge")
            taps = [tap for node in self.nodes for tap in self._create_host(node, stack)]
            command = [sys.executable, "-I", __file__, str(self.round_trip_ms / 4000), *map(str, taps)]
            stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=taps))
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def _create_host(self, node: int, stack: ExitStack) -> tuple[int, int]:
        """Create a host and its links, and return the two ends of its delay line."""
        address, outer = self.get_address(node), _open_tap(f"peer{node}", stack)
        with _enter_namespace(None):
            self._namespaces[node], inner = _open("/proc/thread-self/ns/net", stack), _open_tap("peers", stack)
        _run(
            f"ip link set peer{node} master switch up",
            f"ip link add client{node} up type veth peer name clients netns {self._get_namespace_path(node)}",
            f"ip route add {address} dev client{node} src {CLIENT_ADDRESS}",
        )
        with _enter_namespace(self._namespaces[node]):
            _run(
                *(f"ip link set {link} up" for link in ("lo", "peers", "clients")),
                f"ip address add {address}/32 dev peers",
                "ip route add 10.92.0.0/24 dev peers congctl cubic",  # The default of most distributions.
                f"ip route add {CLIENT_ADDRESS} dev clients",
            )
        return inner, outer

    def _get_namespace_path(self, node: int) -> str:
        return f"/proc/{os.getpid()}/fd/{self._namespaces[node]}"

    def get_address(self, node: int) -> str:
        return f"10.92.0.{node}"

    def wrap(self, node: int, command: Sequence[str]) -> list[str]:
        return ["nsenter", f"--net={self._get_namespace_path(node)}", *command]

    def limit(self, mbit_per_s: float, *nodes: int) -> None:
        """Limit each direction of the nodes' links to their peers. By default, all links are limited."""
        queue = f"root tbf rate {mbit_per_s}mbit burst {max(32, round(mbit_per_s))}k latency {QUEUE_MS}ms"
        for node in nodes or self.nodes:
            _run(f"tc qdisc replace dev peer{node} {queue}")
            with _enter_namespace(self._namespaces[node]):
                _run(f"tc qdisc replace dev peers {queue}")

    def set_mtu(self, size: int, node: int) -> None:
        """Make the switch silently drop larger packets for a host, which does not know about it."""
        _run(f"ip link set peer{node} mtu {size}")
        for namespace in self._namespaces.values():
            with _enter_namespace(namespace):
                _run("ip link set peers gso_max_segs 1")  # The switch would let aggregated packets through.

    def count_received_bytes(self, node: int) -> int:
        """Return the size of all packets that a host has received from its peers, including their headers."""
        lines = Path("/proc/thread-self/net/dev").read_text(encoding="ascii").splitlines()[2:]
        counters = dict(line.strip().split(":") for line in lines)
        return int(counters[f"peer{node}"].split()[8])


@contextmanager
def _enter_namespace(namespace: int | None) -> Iterator[None]:
    """Move the calling thread into a network namespace, or into a new one."""
    libc = ctypes.CDLL(None, use_errno=True)
    with ExitStack() as stack:
        stack.callback(libc.setns, _open("/proc/thread-self/ns/net", stack), _CLONE_NEWNET)
        if libc.unshare(_CLONE_NEWNET) if namespace is None else libc.setns(namespace, _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "cannot enter a network namespace")
        yield


def _open(path: str, stack: ExitStack, flags: int = os.O_RDONLY) -> int:
    stack.callback(os.close, descriptor := os.open(path, flags))
    return descriptor


def _open_tap(name: str, stack: ExitStack) -> int:
    tap = _open("/dev/net/tun", stack, os.O_RDWR)
    fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _TAP_FLAGS))
    fcntl.ioctl(tap, _TUNSETOFFLOAD, _OFFLOADS)
    return tap


def _run(*commands: str) -> None:
    for command in commands:
        if (result := subprocess.run(command.split(), capture_output=True, text=True, check=False)).returncode:
            raise OSError(f"{command}: {result.stderr.strip()}")


def _run_delay_line(delay_s: float, taps: Sequence[int]) -> None:
    """Pass frames between each pair of `taps` after a delay, until the standard input is closed."""
    other_ends = {tap: taps[index ^ 1] for index, tap in enumerate(taps)}
    frames: deque[tuple[float, int, bytes]] = deque()
    while True:
        timeout_s = max(frames[0][0] - time.monotonic(), 0) if frames else None
        for source in select.select([0, *taps], [], [], timeout_s)[0]:
            if source == 0:
                return
            frames.append((time.monotonic() + delay_s, other_ends[source], os.read(source, 2**17)))
        while frames and frames[0][0] <= time.monotonic():
            _, tap, frame = frames.popleft()
            with suppress(OSError):
                os.write(tap, frame)


if __name__ == "__main__":
    _run_delay_line(float(sys.argv[1]), [int(tap) for tap in sys.argv[2:]])
