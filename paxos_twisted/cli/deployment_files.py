"""The content of a new deployment directory, and the checks that make the playbooks accept its inventory."""

import ipaddress
import json
import re
from collections.abc import Sequence
from typing import Final

from paxos_twisted.common.address import Address, is_host
from paxos_twisted.common.sanitize import quote_value

# The playbooks' inventory check has the same limits. It is a plugin of Ansible, which may not be installed.
NODE_COUNTS: Final = (1, 3, 5, 7, 9)
CLUSTER_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
PLACEHOLDER: Final = "CHANGE_ME"

USER_NAME: Final = re.compile(r"\w[\w.@\\$-]{0,255}")
"""Includes directory accounts such as `ann@example.org`, and excludes Jinja's braces and options of `ssh`."""

IGNORED: Final = (b"/secrets/", b"/backups/", b"/reports/")

ANSIBLE_CFG: Final = """\
[defaults]
inventory = inventory
interpreter_python = auto_silent
gathering = explicit
forks = 12
timeout = 15
host_key_checking = True
display_skipped_hosts = False
# The default interval of 1 ms keeps a CPU core busy polling the workers.
internal_poll_interval = 0.005
callback_result_format = yaml

[inventory]
# By default, Ansible only warns about an inventory that it cannot parse.
any_unparsed_is_failed = True

[connection]
pipelining = True

[ssh_connection]
ssh_args = -o ControlMaster=auto -o ControlPersist=120s -o ServerAliveInterval=5 -o ServerAliveCountMax=3
"""

HOSTS_YML: Final = """\
---
# ansible_host is a host's SSH address. If the hosts reach each other at another one, as in most clouds, add that
# as paxosnode_address. Never change a paxosnode_id: the node's promises and votes are recorded under it.
all:
  vars:
    ansible_user: {user}
    {become}
  children:
    paxosnodes:
      hosts:
{nodes}
    # Prometheus, Alertmanager and Grafana.
    monitoring:
      hosts:
        {monitor}
    # Where the client programs are installed.
    clients:
      children:
        monitoring:
        paxosnodes:
"""

ALL_YML: Final = """\
---
# To list all settings, run: ansible-doc -t role paxos.twisted.cluster
cluster_name: {name}

# The directory that holds secrets/, backups/ and reports/, relative to the inventory.
cluster_deployment_dir: ..
"""

PLAYBOOK_YML: Final = """\
---
- name: {title}
  ansible.builtin.import_playbook: paxos.twisted.{name}
"""


def render_files(nodes: Sequence[str], monitor: str | None, user: str, name: str, *, use_sudo: bool) -> dict[str, str]:
    """Return the text of each file except `.gitignore`, by its relative path.

    Args:
        nodes: The nodes' addresses, in the order of their IDs.
        monitor: The monitoring host's address, which may be that of a node. None selects the first node.
        user: The SSH user.
        name: The cluster's name.
        use_sudo: Whether to deploy with root.

    Raises:
        ValueError: The playbooks would refuse an argument. The message is suitable for end users.
    """
    if not USER_NAME.fullmatch(user):
        raise ValueError(f"{quote_value(user)} is not a user name; give the name with which you log in to the hosts")
    if not CLUSTER_NAME.fullmatch(name):
        raise ValueError(
            f"{quote_value(name)} is not a cluster name; "
            "it must be a letter or digit, and up to 62 more of these or '.', '_' and '-'"
        )
    hosts = [_parse_host(node) for node in nodes]
    monitor_host = hosts[0] if monitor is None else _parse_host(monitor)
    monitor_host = next((host for host in hosts if host.lower() == monitor_host.lower()), monitor_host)
    _check_hosts(hosts, monitor_host)
    entries = [
        f"        node{node_id}: {{ansible_host: {_quote(host)}, paxosnode_id: {node_id}}}"
        for node_id, host in enumerate(hosts, 1)
    ]
    if monitor_host in hosts:  # Under a second name, the host would be deployed twice.
        monitor_entry = f"node{hosts.index(monitor_host) + 1}:"
    else:
        monitor_entry = f"monitor: {{ansible_host: {_quote(monitor_host)}}}"
    become = "# If sudo requires a password, pass --ask-become-pass." if use_sudo else "ansible_become: false"
    return {
        "ansible.cfg": ANSIBLE_CFG,
        "inventory/group_vars/all.yml": ALL_YML.format(name=_quote(name)),
        "inventory/hosts.yml": HOSTS_YML.format(
            user=_quote(user), become=become, nodes="\n".join(entries), monitor=monitor_entry
        ),
        "deploy.yml": PLAYBOOK_YML.format(title="Deploy the cluster", name="deploy"),
        "failover_test.yml": PLAYBOOK_YML.format(title="Run the failover test", name="failover_test"),
    }


def extend_gitignore(content: bytes) -> bytes:
    """Return `content`, followed by the lines that it needs to ignore the secrets, the backups and the reports."""
    effective: set[bytes] = set()
    for line in content.split(b"\n"):
        if line.startswith(b"!"):  # The last matching line wins, so a negation may cancel any earlier one.
            effective.clear()
        effective.add(line.removesuffix(b"\r"))
    missing = b"".join(pattern + b"\n" for pattern in IGNORED if pattern not in effective)
    separator = b"\n" if missing and content and not content.endswith(b"\n") else b""
    return content + separator + missing


def _quote(text: str) -> str:
    """Quote a value, because YAML reads names such as `no`, `0x10` and `1:2:3:4:5:6:7:8` as other types."""
    return json.dumps(text, ensure_ascii=False)


def _parse_host(text: str) -> str:
    """Return a host name as it was written, or an IP address in its usual spelling.

    A name keeps its case, because the patterns in ~/.ssh/config are case-sensitive.
    """
    host = text[1:-1] if text.startswith("[") and text.endswith("]") else text
    if is_host(host) and host != PLACEHOLDER:
        return str(ipaddress.ip_address(host)) if Address(host, 0).is_numeric else host
    if "@" in text:
        problem = "includes a user; give only the host, and the user with --user"
    elif re.fullmatch(r"([^:]+|\[.*\]):[0-9]+", text):
        problem = "includes a port; give only the host, and set its SSH port in ~/.ssh/config or as ansible_port"
    elif "," in text:
        problem = "contains a comma; separate the hosts with spaces"
    else:
        problem = "is neither a host name nor an IP address"
    raise ValueError(f"{quote_value(text)} {problem}")


def _check_hosts(nodes: Sequence[str], monitor: str) -> None:
    if len(nodes) not in NODE_COUNTS:
        raise ValueError(
            f"a cluster has 1, 3, 5, 7 or 9 nodes, not {len(nodes)}, because 2F+1 nodes survive F failures; "
            "name a host that only monitors with --monitor"
        )
    hosts = [*nodes] if monitor in nodes else [*nodes, monitor]
    seen = set()
    for host in hosts:
        address = Address(host, 0)
        normalized, _ = address.normalized
        if normalized in seen:
            raise ValueError(f"{quote_value(host)} is given twice; each node needs a host of its own")
        seen.add(normalized)
        is_loopback = Address(normalized, 0).is_numeric and ipaddress.ip_address(normalized).is_loopback
        if address.is_wildcard or (is_loopback and len(hosts) > 1):
            raise ValueError(
                f"other hosts cannot connect to {quote_value(host)}; give an address that they can reach, "
                "or run `paxoscluster up` for a cluster on this machine"
            )
