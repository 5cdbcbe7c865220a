"""Ansible module that reports whether a monitoring service was installed by these roles or by someone else."""

import hashlib
import os
import shutil
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = r"""
---
module: paxos_monitoring_info
short_description: Report who installed a monitoring service
description:
  - A role writes a marker file before it installs a package. A service without that file belongs to someone else.
  - This module changes nothing and never returns file contents.
author: Paxos-Twisted
options:
  service:
    description: The service to inspect.
    type: str
    required: true
    choices: [prometheus, alertmanager, node_exporter, grafana]
  port:
    description: The TCP port that the service needs. A listener also reveals a server in a container.
    type: int
    required: true
  files:
    description: Configuration files that the role intends to write.
    type: list
    elements: path
    default: []
  checksums:
    description: SHA-256 digests of contents that may be replaced although they have no marker.
    type: list
    elements: str
    default: []
"""

RETURN = r"""
managed:
  description: Whether the service has the marker file.
  returned: always
  type: bool
installed:
  description: Whether the service's Debian package is installed.
  returned: always
  type: bool
foreign_installation:
  description: Evidence of an installation by someone else, such as paths and ports. Empty if there is none.
  returned: always
  type: list
foreign_files:
  description: The entries of O(files) that neither a role nor the package wrote.
  returned: always
  type: list
"""

EXAMPLES = r"""
- name: Inspect Grafana
  paxos_monitoring_info:
    service: grafana
    port: 3000
"""

# The first entry marks every file that the roles write. Earlier releases copied two files with only their own headers.
MARKERS = (
    b"# Written by ansible/deploy.yml",
    b"# Prometheus for Paxos-Twisted.",
    b"# An example of Alertmanager's configuration:",
)
UNIT_DIRECTORIES = ("/etc/systemd/system", "/lib/systemd/system")
TCP_LISTEN = "0A"

# `names` are the names of executables and units, in both Debian's packaging and the upstream archives.
SERVICES = {
    "prometheus": {
        "package": "prometheus",
        "marker": "/etc/default/prometheus",
        "names": ["prometheus"],
        "paths": ["/etc/prometheus/prometheus.yml"],
    },
    "alertmanager": {
        "package": "prometheus-alertmanager",
        "marker": "/etc/default/prometheus-alertmanager",
        "names": ["prometheus-alertmanager", "alertmanager"],
        "paths": ["/etc/prometheus/alertmanager.yml"],
    },
    "node_exporter": {
        "package": "prometheus-node-exporter",
        "marker": "/etc/default/prometheus-node-exporter",
        "names": ["prometheus-node-exporter", "node_exporter"],
        "paths": [],
    },
    "grafana": {
        "package": "grafana",
        "marker": "/etc/systemd/system/grafana-server.service.d/paxos.conf",
        "names": ["grafana-server", "grafana"],
        "paths": ["/etc/grafana/grafana.ini", "/var/lib/grafana/grafana.db"],
    },
}


def has_marker(path):
    """Return whether `path` is a file that one of the roles wrote."""
    return os.path.isfile(path) and Path(path).read_bytes().startswith(MARKERS)


def is_foreign_file(path, checksums):
    """Return whether `path` exists and has neither a marker nor one of the known MD5 or SHA-256 `checksums`."""
    if not os.path.isfile(path):
        return os.path.lexists(path)
    content = Path(path).read_bytes()
    digests = {hashlib.md5(content, usedforsecurity=False).hexdigest(), hashlib.sha256(content).hexdigest()}
    return not content.startswith(MARKERS) and digests.isdisjoint(checksums)


def is_listening(port):
    """Return whether a process listens on the TCP port, at any address."""
    sockets = [line.split() for table in Path("/proc/net").glob("tcp*") for line in table.read_text().splitlines()[1:]]
    return any(fields[3] == TCP_LISTEN and fields[1].endswith(f":{port:04X}") for fields in sockets)


def find_installation(service, port):
    """Return the evidence that `service`, an entry of SERVICES, is present on this host."""
    units = [f"{directory}/{name}.service" for directory in UNIT_DIRECTORIES for name in service["names"]]
    evidence = list(filter(os.path.lexists, [service["marker"], *service["paths"], *units]))
    evidence += filter(None, map(shutil.which, service["names"]))
    if is_listening(port):
        evidence.append(f"a listener on port {port}")
    return evidence


def main():
    module = AnsibleModule(
        argument_spec={
            "service": {"type": "str", "required": True, "choices": list(SERVICES)},
            "port": {"type": "int", "required": True},
            "files": {"type": "list", "elements": "path", "default": []},
            "checksums": {"type": "list", "elements": "str", "default": []},
        },
        supports_check_mode=True,
    )
    service = SERVICES[module.params["service"]]
    # The status is followed by the path and MD5 digest of each configuration file, as the package shipped it.
    query = ["dpkg-query", "--show", "--showformat=${db:Status-Status} ${Conffiles}", service["package"]]
    package = module.run_command(query, expand_user_and_vars=False)[1].split()
    checksums = [*package[1:], *module.params["checksums"]]
    managed = has_marker(service["marker"])
    module.exit_json(
        changed=False,
        managed=managed,
        installed=package[:1] == ["installed"],
        foreign_installation=[] if managed else find_installation(service, module.params["port"]),
        foreign_files=[path for path in module.params["files"] if is_foreign_file(path, checksums)],
    )


if __name__ == "__main__":
    main()
