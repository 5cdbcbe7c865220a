"""The lab network: a bridge, a namespace and veth pair per machine, and NAT for package downloads.

All addresses are private. Names are derived from the subnet, so cleanup needs no saved list of resources.
"""

import json
from pathlib import Path

from virtual.host import find, run
from virtual.plan import RUN, Lab, Machine

FORWARDING = Path("/proc/sys/net/ipv4/ip_forward")
FORWARDING_BEFORE = RUN / "ip_forward.before"
"""The host's original `ip_forward` value, restored when the last lab is removed."""


def make_network(lab: Lab) -> None:
    """Create the bridge and enable NAT. Machines are attached when they boot.

    Raises:
        LabError: A command failed.
    """
    if not _exists(lab.bridge):
        run("ip", "link", "add", lab.bridge, "address", _hardware(lab.gateway), "type", "bridge")
    run("ip", "address", "replace", f"{lab.gateway}/24", "dev", lab.bridge)
    run("ip", "link", "set", lab.bridge, "up")
    _let_out(lab)
    _add_iptables_rules(lab)


def remove_network(lab: Lab) -> None:
    """Remove any namespaces, interfaces and firewall rules that belong to the lab."""
    for netns in list_namespaces(lab):
        run("ip", "netns", "delete", netns, check=False)
    for link in _links(lab):
        run("ip", "link", "delete", link, check=False)
    run("nft", "delete", "table", "ip", lab.table, check=False)
    _remove_iptables_rules(lab)


def restore_forwarding() -> None:
    """Restore the host's original IP forwarding setting."""
    if FORWARDING_BEFORE.exists():
        FORWARDING.write_text(FORWARDING_BEFORE.read_text())
        FORWARDING_BEFORE.unlink()


def list_namespaces(lab: Lab) -> list[str]:
    """Return the lab's network namespaces."""
    names = [line.split()[0] for line in run("ip", "netns", "list", check=False).splitlines() if line.strip()]
    return [name for name in names if name.startswith(f"{lab.prefix}-")]


def traces(lab: Lab) -> list[str]:
    """Describe the lab's existing network resources."""
    found = [f"namespace {name}" for name in list_namespaces(lab)] + [f"interface {name}" for name in _links(lab)]
    if lab.table in run("nft", "list", "tables", check=False).split():
        found.append(f"nftables table {lab.table}")
    return found


def plug(machine: Machine) -> None:
    """Create the machine's namespace and connect its host0 interface to the bridge.

    Raises:
        LabError: A command failed.
    """
    lab, netns = machine.lab, machine.netns
    if netns in list_namespaces(lab):
        return
    run("ip", "netns", "add", netns)
    run(
        "ip",
        "link",
        "add",
        machine.cable,
        "type",
        "veth",
        "peer",
        "name",
        "host0",
        "address",
        _hardware(machine.address),
        "netns",
        netns,
    )
    run("ip", "link", "set", machine.cable, "master", lab.bridge, "up")
    inside = ("ip", "-netns", netns)
    run(*inside, "link", "set", "lo", "up")
    run(*inside, "address", "add", f"{machine.address}/24", "dev", "host0")
    run(*inside, "link", "set", "host0", "up")
    run(*inside, "route", "add", "default", "via", lab.gateway)


def unplug(machine: Machine) -> None:
    """Delete the machine's veth pair, so that no further packets leave it."""
    run("ip", "link", "delete", machine.cable, check=False)


def forget(machine: Machine) -> None:
    """Delete the machine's namespace and its connection state. Its processes must have exited."""
    run("ip", "netns", "delete", machine.netns, check=False)


def _let_out(lab: Lab) -> None:
    if not FORWARDING_BEFORE.exists():
        FORWARDING_BEFORE.write_text(FORWARDING.read_text())
    FORWARDING.write_text("1\n")
    rules = f"""
        add table ip {lab.table}
        delete table ip {lab.table}
        table ip {lab.table} {{
            chain out {{
                type nat hook postrouting priority srcnat
                ip saddr {lab.subnet} ip daddr != {lab.subnet} masquerade
            }}
            chain pass {{
                type filter hook forward priority filter
                ip saddr {lab.subnet} accept
                ip daddr {lab.subnet} accept
            }}
        }}
    """
    run("nft", "--file", "-", text=rules)


def _iptables_rules(lab: Lab) -> list[list[str]]:
    """Return the FORWARD rules that accept traffic from the lab and the replies to it."""
    return [
        ["-i", lab.bridge, "-j", "ACCEPT"],
        ["-o", lab.bridge, "-m", "conntrack", "--ctstate", "RELATED,ESTABLISHED", "-j", "ACCEPT"],
    ]


def _add_iptables_rules(lab: Lab) -> None:
    """Exempt the lab from a FORWARD policy of DROP, which Docker and ufw set.

    A packet must pass every table, so accepting it in the lab's own table is not enough. The rules are appended, so
    that the administrator's explicit rules take precedence.
    """
    chain = run("iptables", "--wait", "-S", "FORWARD", check=False) if find("iptables") else ""
    if "-P FORWARD DROP" not in chain:
        return
    for rule in _iptables_rules(lab):
        if " ".join(rule) not in chain:
            run("iptables", "--wait", "-A", "FORWARD", *rule)


def _remove_iptables_rules(lab: Lab) -> None:
    if find("iptables"):
        for rule in _iptables_rules(lab):
            run("iptables", "--wait", "-D", "FORWARD", *rule, check=False)


def _hardware(address: str) -> str:
    """Derive a stable MAC address from an IP address, so that ARP caches stay valid across reboots."""
    return "02:70:" + ":".join(f"{int(octet):02x}" for octet in address.split("."))


def _exists(link: str) -> bool:
    return link in {entry["ifname"] for entry in json.loads(run("ip", "-json", "link", "show"))}


def _links(lab: Lab) -> list[str]:
    names = [entry["ifname"] for entry in json.loads(run("ip", "-json", "link", "show"))]
    return [name for name in names if name == lab.bridge or name.startswith(f"{lab.prefix}-")]
