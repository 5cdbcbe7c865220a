"""The lab's names, addresses and paths, all derived from its subnet.

Labs in different subnets are independent, and `paxoslab down` can find every resource without saved state.
"""

import ipaddress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

DEFAULT_SUBNET = "10.77.0.0/24"
SUBNET_VARIABLE = "PAXOSLAB_SUBNET"
"""Environment variable that the tool and inventories/virtual both read."""

NODES_MAX = 9
"""The maximum cluster size."""

MONITOR = "monitor"
MONITOR_HOST = 100
GATEWAY_HOST = 254

CACHE_DIR = Path("/var/cache/paxos-lab")
"""The image cache. `down` keeps it, because a rebuild takes a minute and needs network access."""
STATE_DIR = Path("/var/lib/paxos-lab")
RUN_DIR = Path("/run/paxos-lab")

DATA_MOUNT = "/var/lib/paxosnode-virtual"
"""Mount point of each machine's data disk. The cluster in inventories/virtual keeps its data there."""
SHARED_MOUNT = "/srv/shared"
"""A directory that all machines share, as they would over NFS."""

LOGIN_USER = "lab"
"""The account on every machine. It has passwordless sudo."""


class LabError(Exception):
    """A lab operation failed. The message is shown to the user."""


@dataclass(frozen=True)
class Machine:
    """One machine of the lab."""

    name: str
    address: str
    lab: "Lab"

    @property
    def netns(self) -> str:
        """The name of the machine's network namespace."""
        return f"{self.lab.prefix}-{self.name}"

    @property
    def veth(self) -> str:
        """The name of the host end of the veth pair. The kernel allows at most 15 characters."""
        return f"{self.lab.prefix}-{'m' if self.name == MONITOR else self.name.removeprefix('node')}"

    @property
    def state_dir(self) -> Path:
        """The directory that holds the machine's disks and mount points."""
        return self.lab.state_dir / self.name

    @property
    def root(self) -> Path:
        """The mount point of the root file system."""
        return self.state_dir / "root"

    @property
    def data_image(self) -> Path:
        """The image of the data disk, which is small enough for tests to fill."""
        return self.state_dir / "data.ext4"

    @property
    def data(self) -> Path:
        """The mount point of the data disk on the host."""
        return self.state_dir / "data"

    @property
    def pid_file(self) -> Path:
        """The PID file of the machine's supervisor."""
        return self.lab.run_dir / f"{self.name}.pid"

    @property
    def console_log(self) -> Path:
        """The file that receives the machine's console output."""
        return self.lab.run_dir / f"{self.name}.console"

    @property
    def unit(self) -> str:
        """The nspawn machine name, also used for its systemd scope or cgroup."""
        return f"{self.lab.prefix}-{self.name}"


@dataclass(frozen=True)
class Lab:
    """A lab: `node1` to `nodeN`, and `monitor`."""

    network: ipaddress.IPv4Network
    nodes: int = 3

    @classmethod
    def from_subnet(cls, subnet: str, nodes: int = 3) -> "Lab":
        """Describe a lab in `subnet` without creating it.

        Raises:
            LabError: The subnet is not a private IPv4 /24, or the node count is out of range.
        """
        try:
            network = ipaddress.ip_network(subnet)
        except ValueError as error:
            raise LabError(f"{subnet!r} is not a valid subnet: {error}; expected one like {DEFAULT_SUBNET}") from error
        if not isinstance(network, ipaddress.IPv4Network) or network.prefixlen != 24 or not network.is_private:
            raise LabError(f"{subnet!r} must be a /24 network of private addresses, like {DEFAULT_SUBNET}")
        if not 1 <= nodes <= NODES_MAX:
            raise LabError(f"a lab must have 1 to {NODES_MAX} nodes, not {nodes}")
        return cls(network, nodes)

    @property
    def subnet(self) -> str:
        """The subnet in CIDR notation."""
        return str(self.network)

    @cached_property
    def prefix(self) -> str:
        """The prefix of the lab's interface and namespace names."""
        _, second, third, _ = str(self.network.network_address).split(".")
        return f"plab{second}-{third}"

    @property
    def bridge(self) -> str:
        """The name of the bridge that connects the machines."""
        return self.prefix

    @property
    def table(self) -> str:
        """The name of the nftables table with the lab's NAT rules."""
        return self.prefix.replace("-", "_")

    @property
    def gateway(self) -> str:
        """The host's address on the bridge."""
        return str(self.network[GATEWAY_HOST])

    @property
    def state_dir(self) -> Path:
        """The directory for persistent state: disks and keys."""
        return STATE_DIR / str(self.network.network_address)

    @property
    def shared_dir(self) -> Path:
        """The directory that every machine mounts at `SHARED_MOUNT`."""
        return self.state_dir / "shared"

    @property
    def run_dir(self) -> Path:
        """The directory for runtime state, which a host reboot clears."""
        return RUN_DIR / str(self.network.network_address)

    @property
    def key(self) -> Path:
        """The SSH private key that all machines accept."""
        return self.state_dir / "ssh" / "id_ed25519"

    @property
    def known_hosts(self) -> Path:
        """The file with the machines' SSH host keys."""
        return self.state_dir / "ssh" / "known_hosts"

    @cached_property
    def machines(self) -> tuple[Machine, ...]:
        """All machines, the monitor last."""
        nodes = [Machine(f"node{number}", str(self.network[number]), self) for number in range(1, self.nodes + 1)]
        return (*nodes, Machine(MONITOR, str(self.network[MONITOR_HOST]), self))

    def machine(self, name: str) -> Machine:
        """Return the named machine.

        Raises:
            LabError: The name is unknown.
        """
        for machine in self.machines:
            if machine.name == name:
                return machine
        raise LabError(f"unknown machine {name!r}; expected one of {', '.join(other.name for other in self.machines)}")

    @classmethod
    def existing(cls, subnet: str) -> "Lab":
        """Describe the lab in `subnet`, inferring the node count from its state directory."""
        lab = cls.from_subnet(subnet)
        suffixes = (
            [path.name.removeprefix("node") for path in lab.state_dir.glob("node*")] if lab.state_dir.is_dir() else []
        )
        numbers = [int(text) for text in suffixes if text.isdecimal()]
        return cls.from_subnet(subnet, max(numbers)) if numbers else lab
