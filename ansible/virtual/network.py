"""The lab network: a bridge, a namespace and veth pair per machine, and NAT for package downloads.

All addresses are private. Names are derived from the subnet, so cleanup needs no saved list of resources.
"""

import json
from pathlib import Path

from virtual.host import find_command, run
from virtual.plan import RUN_DIR, Lab, Machine

FORWARDING = Path("/proc/sys/net/ipv4/ip_forward")
SAVED_FORWARDING = RUN_DIR / "ip_forward.before"
"""The host's original `ip_forward` value, restored when the last lab is removed."""


def make_network(lab: Lab) -> None:
    """Create the bridge and enable NAT. Machines are attached when they boot.

    Raises:
        LabError: A command failed.
    """
    if not _link_exists(lab.bridge):
        run("ip", "link", "add", lab.bridge, "address", _mac_address(lab.gateway), "type", "bridge")
    run("ip", "address", "replace", f"{lab.gateway}/24", "dev", lab.bridge)
    run("ip", "link", "set", lab.bridge, "up")
    _enable_nat(lab)
    _add_iptables_rules(lab)


def remove_network(lab: Lab) -> None:
    """Remove any namespaces, interfaces and firewall rules that belong to the lab."""
    for netns in list_namespaces(lab):
        run("ip", "netns", "delete", netns, check=False)
    for link in _list_links(lab):
        run("ip", "link", "delete", link, check=False)
    run("nft", "delete", "table", "ip", lab.table, check=False)
    _remove_iptables_rules(lab)


def restore_forwarding() -> None:
    """Restore the host's original IP forwarding setting."""
    if SAVED_FORWARDING.exists():
        FORWARDING.write_text(SAVED_FORWARDING.read_text())
        SAVED_FORWARDING.unlink()


def list_namespaces(lab: Lab) -> list[str]:
    """Return the lab's network namespaces."""
    names = [line.split()[0] for line in run("ip", "netns", "list", check=False).splitlines() if line.strip()]
    return [name for name in names if name.startswith(f"{lab.prefix}-")]


def list_resources(lab: Lab) -> list[str]:
    """Describe the lab's existing network resources."""
    resources = [f"namespace {name}" for name in list_namespaces(lab)] + [
        f"interface {name}" for name in _list_links(lab)
    ]
    if lab.table in run("nft", "list", "tables", check=False).split():
        resources.append(f"nftables table {lab.table}")
    return resources


def attach(machine: Machine) -> None:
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
        machine.veth,
        "type",
        "veth",
        "peer",
        "name",
        "host0",
        "address",
        _mac_address(machine.address),
        "netns",
        netns,
    )
    run("ip", "link", "set", machine.veth, "master", lab.bridge, "up")
    ip_in_netns = ("ip", "-netns", netns)
    run(*ip_in_netns, "link", "set", "lo", "up")
    run(*ip_in_netns, "address", "add", f"{machine.address}/24", "dev", "host0")
    run(*ip_in_netns, "link", "set", "host0", "up")
    run(*ip_in_netns, "route", "add", "default", "via", lab.gateway)


def detach(machine: Machine) -> None:
    """Delete the machine's veth pair, so that no further packets leave it."""
    run("ip", "link", "delete", machine.veth, check=False)


def delete_namespace(machine: Machine) -> None:
    """Delete the machine's namespace and its connection state. Its processes must have exited."""
    run("ip", "netns", "delete", machine.netns, check=False)


def _enable_nat(lab: Lab) -> None:
    if not SAVED_FORWARDING.exists():
        SAVED_FORWARDING.write_text(FORWARDING.read_text())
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
    run("nft", "--file", "-", stdin=rules)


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
    chain = run("iptables", "--wait", "-S", "FORWARD", check=False) if find_command("iptables") else ""
    if "-P FORWARD DROP" not in chain:
        return
    for rule in _iptables_rules(lab):
        if " ".join(rule) not in chain:
            run("iptables", "--wait", "-A", "FORWARD", *rule)


def _remove_iptables_rules(lab: Lab) -> None:
    if find_command("iptables"):
        for rule in _iptables_rules(lab):
            run("iptables", "--wait", "-D", "FORWARD", *rule, check=False)


def _mac_address(address: str) -> str:
    """Derive a stable MAC address from an IP address, so that ARP caches stay valid across reboots."""
    return "02:70:" + ":".join(f"{int(octet):02x}" for octet in address.split("."))


def _link_exists(link: str) -> bool:
    return link in {entry["ifname"] for entry in json.loads(run("ip", "-json", "link", "show"))}


def _list_links(lab: Lab) -> list[str]:
    names = [entry["ifname"] for entry in json.loads(run("ip", "-json", "link", "show"))]
    return [name for name in names if name == lab.bridge or name.startswith(f"{lab.prefix}-")]
