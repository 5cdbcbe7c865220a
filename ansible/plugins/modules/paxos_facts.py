#!/usr/bin/python
"""An Ansible module that inspects a host and decides where a cluster's files go. It must run on Python 3.9.

`ansible_become` alone selects between a deployment with root and one without. A separate variable could contradict it,
and falling back when sudo fails would turn a forgotten password into a second cluster. This module derives all paths
and unit names from the user that it runs as, so the roles need no mode of their own.
"""

from __future__ import annotations

import base64
import contextlib
import fnmatch
import glob
import hashlib
import json
import os
import platform
import pwd
import re
import shlex
import shutil
import socket
import subprocess
import sys
from typing import Any, NamedTuple, TypedDict

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.paxos.twisted.plugins.module_utils.identity import DataIdentity, read_data_identity
from ansible_collections.paxos.twisted.plugins.module_utils.ownership import (
    UntrustedPathError,
    check_not_planted,
    check_protected,
)

DOCUMENTATION = """
module: paxos_facts
short_description: Inspect a host's capabilities and its part of a cluster
description:
  - This module changes nothing. It returns C(facts), whose C(layout) has the cluster's paths and unit names.
  - With root, the layout is system-wide. Otherwise, it is in the user's home directory.
  - It fails if another user controls one of the cluster's directories.
options:
  name: {description: The cluster's name., type: str, required: true}
  address: {description: The address that other hosts connect to., type: str, default: ""}
  node_id: {description: The ID of the node whose data the host should have., type: str, default: ""}
  install_dir: {description: Overrides the parent directory of the releases., type: path, default: ""}
  data_root: {description: Overrides the parent directory of the data., type: path, default: ""}
  node_account: {description: Overrides the account that runs the node., type: str, default: ""}
  user_root: {description: The directory for all clusters of a user without root., type: path, required: true}
  trusted_accounts: {description: More users and groups that may control the directories., type: list, elements: str}
  programs: {description: The paths of more programs to check., type: list, elements: str}
  is_monitor: {description: Whether this is the monitoring host., type: bool, default: false}
  backup_dir: {description: A directory for backups to inspect., type: path, default: ""}
"""

SERVICES = (
    "paxosnode",
    "paxos-agent",
    "paxos-relay",
    "paxos-load",
    "paxos-targets",
    "paxos-backup",
    "paxos-backup-verify",
    "paxos-prometheus",
    "paxos-alertmanager",
    "paxos-node-exporter",
    "paxos-grafana",
)

MONITORING_SERVICES = {
    "prometheus": "paxos-prometheus",
    "node_exporter": "paxos-node-exporter",
    "grafana": "paxos-grafana",
}
"""The unit that runs each monitoring service unless the service comes from a package."""

PACKAGES = {
    "prometheus": ("prometheus", "2.42"),
    "node_exporter": ("prometheus-node-exporter", "1.5"),
}
"""The distribution's package of each service, and the oldest version that accepts our configuration."""

DEFAULT_CLIENT_DIR = "/etc/paxos-twisted"
"""Default configuration directory of clients. It is a link to the directory of the host's first cluster."""

RECORD_FILE = "deployment.json"
"""The roles write this file before each configuration, so only clusters that are too old to upgrade lack it."""

UNSUFFIXED_DIRS = ["/etc/paxosnode", DEFAULT_CLIENT_DIR, "/etc/prometheus/paxos"]
"""Other places where such a cluster may have its configuration. Its hosts must not be mistaken for empty ones."""

LOST_FILES_MARK = b"\xff" * 16
"""The start of `last_commit` once a node has lost its files. See `UNREACHABLE_COMMIT` in storage/directory.py."""

MEMORY_FILE_SYSTEMS = ("tmpfs", "ramfs", "devtmpfs")

ACCOUNT_LENGTH_MAX = 32
UNIT_PROPERTIES = "LoadState,ActiveState,MainPID,UnitFileState,Result,StatusText"
LOGIND = ("org.freedesktop.login1", "/org/freedesktop/login1", "org.freedesktop.login1.Manager")


class ServiceLayout(TypedDict):
    """How a cluster's services are run."""

    manager: str  # "system", "user" or "daemon"
    control: list[str]  # systemctl or its equivalent
    journal: list[str]  # journalctl or its equivalent
    unit_dir: str
    runtime_unit_dir: str
    startup_dir: str
    units: dict[str, str]  # The unit name of each of SERVICES.


class Layout(ServiceLayout):
    """A cluster's paths and accounts on a host (docs/deployment.md)."""

    suffix: str
    base_dir: str  # Empty with root.
    install_dir: str
    node_dir: str
    client_dir: str
    state_dir: str
    monitoring_dir: str
    run_dir: str
    backup_dir: str
    node_account: str
    monitoring_account: str


class Unit(TypedDict):
    """The state of a service, in systemd's terms."""

    exists: bool
    active: str
    enabled: str
    result: str
    status: str
    pid: int | None
    release: str  # The directory that the process runs from.


class Package(TypedDict):
    """A package of the distribution, compared with the oldest version that we support."""

    name: str
    minimum: str
    version: str  # The installed version if it suffices, and otherwise the one that apt would install.
    state: str  # "installed", "available", "too old", or "unknown" if apt's lists lack the package


class Listener(TypedDict):
    """A listening TCP socket."""

    host: str
    port: int
    pid: int | None
    process: str
    is_ours: bool


class Data(TypedDict):
    """A node's data directory."""

    entries: list[str]
    has_log: bool
    identity: DataIdentity | None  # None without a readable log.
    set_aside: list[str]  # The earlier databases that a replacement or a restore has kept.
    restoring: str  # The digest of a backup whose restore is unfinished.
    free_mb: int
    mount: str
    file_system: str
    is_writable: bool
    is_marked_lost: bool  # Whether the node has noticed that its database was deleted or replaced.
    cleaner: str  # See `find_cleaner`.


class Backups(TypedDict):
    """The directory for backups, if the module was asked about one."""

    has_backups: bool
    cleaner: str


class CleanupRule(NamedTuple):
    """A line of tmpfiles.d(5)."""

    kind: str
    pattern: str
    age: str  # Empty if the rule deletes nothing by age.


class Source(TypedDict):
    """What a release was built from."""

    version: str
    commits: dict[str, str]  # The last commit of each source that Git tracks, by the variable that names the source.


class Address(TypedDict):
    """The address at which the other hosts reach this one."""

    text: str
    is_loopback: bool  # What this host resolves it to.
    local_ips: list[str]  # Those of its IP addresses on which a service can listen.
    bind_error: str  # Why there are none.
    alternatives: list[str]  # With `bind_error`, the addresses of the host's interfaces.


class Programs(TypedDict):
    """The installation directory."""

    releases: list[str]
    complete: list[str]
    current: str
    source: Source  # Of the current release.
    archives: list[str]
    interpreters: list[str]  # Their directories, also if they are incomplete.
    interpreter_of: dict[str, str]  # The name of that directory, by release.
    is_executable: bool
    free_mb: int
    mount: str
    file_system: str


class Facts(TypedDict):
    """The module's result. A string is empty if the host has no such thing."""

    layout: Layout
    user: str  # Empty with root.
    is_root: bool
    hostname: str
    python_executable: str
    machine: str
    libc: list[str]
    has_systemd: bool
    commands: list[str]
    can_install_packages: bool
    survives_logout: bool
    is_default: bool
    package_owners: dict[str, str]
    packages: dict[str, Package]  # By service, for those that this host could run from a package.
    use_packages: dict[str, bool]
    units: dict[str, Unit]
    unit: Unit  # The node's.
    unit_config: str  # The path of the configuration that the node's unit names.
    config_file_system: str
    trusted_accounts: list[str]
    node_login: list[str]  # The home directory and the shell of the node's account, if it exists.
    has_supervisor: bool
    has_daemon_log: bool
    misnamed_units: list[str]  # The unit files that start only on a host of another name.
    config: str  # The text of the node's cluster.yml.
    client_config: str
    cluster: str
    base_port: int | str | None
    obsolete_dir: str
    authorities: list[str]
    other_mode_authorities: list[str]  # Of a deployment without root if this one has root, and vice versa.
    certificates: list[tuple[str, str]]  # The name and text of each installed certificate and revocation list.
    data: Data
    backups: Backups
    listeners: list[Listener]
    address: Address
    linked: list[str]  # The cluster's commands in /usr/local/bin.
    programs: Programs


def read(path: str) -> str:
    """Return a file's text, or "" if it cannot be read."""
    try:
        with open(path, errors="replace") as file:
            return file.read()
    except OSError:
        return ""


def run(*command: str) -> str:
    """Return a command's output, or "" if it cannot be run."""
    try:
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False).stdout
    except OSError:
        return ""


def find_cluster_name(*paths: str) -> str:
    """Return the first cluster name in the given configurations, scrape targets or generated files, or ""."""
    for path in paths:
        # A target file names the cluster in its header, even if it has no targets.
        text = re.sub(r"^# The machines of cluster (\S+)\. ", r"cluster: \1 ", read(path))
        match = re.search(r'(?m)(?:^cluster: |{cluster: |^#.* for cluster )"?([\w.-]+)', text)
        if match:
            return match[1]
    return ""


def read_cluster_name(directory: str) -> str:
    """Return the name of the cluster that a configuration directory belongs to, or ""."""
    return find_cluster_name(f"{directory}/cluster.yml", f"{directory}/targets/machine.yml")


def read_authorities(directory: str) -> list[str]:
    """Return the first 16 hexadecimal digits of the SHA-256 fingerprint of each CA in a configuration directory."""
    bodies = re.findall(r"(?s)-----BEGIN CERTIFICATE-----(.*?)-----END", read(f"{directory}/certs/ca.crt"))
    return [hashlib.sha256(base64.b64decode(body)).hexdigest()[:16] for body in bodies]


def read_certificates(directories: list[str]) -> list[tuple[str, str]]:
    """Return the names and texts of the certificates and revocation lists that the roles have installed."""
    names = ("node-*.crt", "operator.crt", "prometheus.crt", "ca.revoked", "ca.cutoffs")
    patterns = [f"{glob.escape(directory)}/certs/{name}" for directory in directories for name in names]
    return [(os.path.basename(path), read(path)) for pattern in patterns for path in sorted(glob.glob(pattern))]


def find_obsolete_dir(name: str, directories: list[str]) -> str:
    """Return a directory that configures the named cluster but has no deployment record, or "".

    A version older than 0.5.0 deployed such a directory. Unlike the format of the data, the missing record also shows
    on client and monitoring hosts, and before anything is installed. Later releases check the format themselves.
    """
    for directory in directories:
        if read_cluster_name(directory) == name and not os.path.exists(f"{directory}/{RECORD_FILE}"):
            return directory
    return ""


def read_base_port(directories: list[str]) -> int | str | None:
    """Return the base port in the first valid deployment record of these directories: a number or "standard"."""
    for directory in directories:
        with contextlib.suppress(ValueError, KeyError, TypeError):
            port = json.loads(read(f"{directory}/{RECORD_FILE}"))["base_port"]
            return "standard" if port == "standard" else int(port)
    return None


def make_account_name(prefix: str, suffix: str) -> str:
    """Return a valid user name that is unique for the suffix."""
    if len(prefix + suffix) <= ACCOUNT_LENGTH_MAX and re.fullmatch(r"[a-z0-9_-]*", suffix):
        return prefix + suffix
    return f"{prefix}_{hashlib.sha256(suffix.encode()).hexdigest()[:12]}"


def plan_system_layout(name: str, install_dir: str, data_root: str) -> Layout:
    """Return the layout of a cluster that is deployed with root."""
    suffix = f"-{name}"
    return {
        "manager": "system",
        "control": ["systemctl"],
        "journal": ["journalctl", "--no-pager", "--output=cat"],
        "unit_dir": "/etc/systemd/system",
        "runtime_unit_dir": "/run/systemd/system",
        "units": {service: f"{service}@{name}.service" for service in SERVICES},
        "suffix": suffix,
        "base_dir": "",
        "startup_dir": f"/etc/paxos-startup{suffix}",
        "install_dir": f"{install_dir or '/opt'}/paxos-twisted{suffix}",
        "node_dir": f"/etc/paxosnode{suffix}",
        "client_dir": f"/etc/paxos-twisted{suffix}",
        "state_dir": f"{data_root or '/var/lib'}/paxosnode{suffix}",
        "monitoring_dir": f"{data_root or '/var/lib'}/paxos-monitoring{suffix}",
        "run_dir": f"/run/paxos-twisted{suffix}",
        "backup_dir": f"/var/backups/paxos-twisted{suffix}",
        "node_account": make_account_name("paxosnode", suffix),
        "monitoring_account": make_account_name("paxosmon", suffix),
    }


def find_user_layout(layouts: list[Layout], identity: DataIdentity | None, address: str) -> Layout:
    """Return the layout that this host was deployed with, among those of all host names that have a directory.

    The first one is that of the current name. Names change, for example through cloud-init or DHCP, so the data
    decides. The other directories may also belong to hosts that share the home directory. A host without data is
    therefore recognized by its address.
    """
    for layout in layouts if identity else ():
        if read_data_identity(f"{layout['state_dir']}/data") == identity:
            return layout
    if address and not os.path.exists(layouts[0]["base_dir"]):
        for layout in layouts:
            if read(f"{layout['base_dir']}/address") == address:
                return layout
    return layouts[0]


def list_misnamed_units(layout: Layout) -> list[str]:
    """Return the files of the cluster's services and timers whose `ConditionHost` is no longer true."""
    services = [f"{layout['unit_dir']}/{unit}" for unit in layout["units"].values()]
    paths = services + [re.sub("service$", "timer", path) for path in services]
    return [path for path in paths if re.findall(r"(?m)^ConditionHost=(.*)", read(path)) not in ([], [platform.node()])]


def plan_user_layout(
    name: str, host: str, user: pwd.struct_passwd, user_root: str, install_dir: str, data_root: str
) -> Layout:
    """Return the layout of a cluster that is deployed without root.

    Paths and units include a short host name, because several hosts may share the home directory.
    """
    base = f"{user_root}/{name}/{host}"
    suffix = "-{}-{}-{}".format(re.sub(r"[^\w.-]", "_", user.pw_name), name, host)
    units = {service: f"{service}@{name}:{host}.service" for service in SERVICES}
    runtime_dir, unit_dir = f"/run/user/{user.pw_uid}", f"{user.pw_dir}/.config/systemd/user"
    environment = ["env", f"XDG_RUNTIME_DIR={runtime_dir}"]
    # A deployment keeps its service manager.
    has_units = any(os.path.exists(f"{unit_dir}/{unit}") for unit in units.values())
    can_use_systemd = is_lingering(user) and os.path.exists(f"{runtime_dir}/systemd/private")
    if has_units or (can_use_systemd and not os.path.exists(f"{base}/daemonctl")):
        services: ServiceLayout = {
            "manager": "user",
            "control": [*environment, "systemctl", "--user"],
            "journal": [*environment, "journalctl", "--user", "--no-pager", "--output=cat"],
            "unit_dir": unit_dir,
            # systemd uses these files before any check, so they must not be in a directory that the host cleans.
            "startup_dir": f"{user.pw_dir}/.config/paxos-startup{suffix}",
            "runtime_unit_dir": f"{runtime_dir}/systemd/user",
            "units": units,
        }
    else:
        services = {
            "manager": "daemon",
            "control": [sys.executable, f"{base}/daemonctl"],
            "journal": [sys.executable, f"{base}/daemonctl", "log"],
            "unit_dir": f"{base}/units",
            "startup_dir": f"{base}/startup",
            "runtime_unit_dir": "",
            "units": {service: f"{service}.service" for service in SERVICES},
        }
    return {
        **services,
        "suffix": suffix,
        "base_dir": base,
        "install_dir": f"{install_dir}/paxos-twisted{suffix}" if install_dir else f"{base}/releases",
        "node_dir": f"{base}/node",
        "client_dir": f"{base}/client",
        "state_dir": f"{data_root}/paxosnode{suffix}" if data_root else f"{base}/state",
        "monitoring_dir": f"{data_root}/paxos-monitoring{suffix}" if data_root else f"{base}/monitoring",
        "run_dir": f"{base}/run",
        "backup_dir": f"{user_root}-backups/{name}",
        "node_account": user.pw_name,
        "monitoring_account": user.pw_name,
    }


def read_login(account: str) -> list[str]:
    """Return the home directory and the shell of an account, or an empty list if it does not exist."""
    try:
        entry = pwd.getpwnam(account)
    except KeyError:
        return []
    return [entry.pw_dir, entry.pw_shell]


def is_lingering(user: pwd.struct_passwd) -> bool:
    """Return whether the user's systemd instance keeps running after logout."""
    return os.path.exists(f"/var/lib/systemd/linger/{user.pw_name}")


def survives_logout(manager: str, user: pwd.struct_passwd) -> bool:
    """Return whether services that run under `manager` keep running after the user logs out."""
    if manager == "daemon":
        return "true" not in run("busctl", "get-property", *LOGIND, "KillUserProcesses")
    return manager == "system" or is_lingering(user)


def list_commands() -> list[str]:
    """Return the optional commands that this user can run. cron.allow or cron.deny may forbid crontab."""
    commands = [command for command in ("crontab", "gzip", "nft", "ss", "tar") if shutil.which(command)]
    if "crontab" in commands and "not allowed" in run("sh", "-c", "LC_ALL=C crontab -l 2>&1 >/dev/null"):
        commands.remove("crontab")
    return commands


def inspect_units(layout: Layout) -> dict[str, Unit]:
    """Return the state of each of the cluster's units that exists, by service."""
    units = {key: unit for key, unit in layout["units"].items() if os.path.exists(f"{layout['unit_dir']}/{unit}")}
    if units and layout["manager"] == "daemon" and os.lstat(layout["base_dir"]).st_uid != os.geteuid():
        return {}  # Never run another user's daemonctl.
    output = run(*layout["control"], "show", f"--property={UNIT_PROPERTIES}", *units.values()) if units else ""
    blocks = output.split("\n\n") + [""] * len(units)
    return {service: describe_unit(blocks[index], exists=True) for index, service in enumerate(units)}


def describe_unit(properties: str, exists: bool) -> Unit:
    """Summarize the output of `systemctl show`."""
    state = dict(re.findall(r"(\w+)=(.*)", properties))
    pid = int(state.get("MainPID", 0)) or None
    return {
        "exists": exists,
        "active": state.get("ActiveState", "unknown"),
        "enabled": state.get("UnitFileState", ""),
        "result": state.get("Result", ""),
        "status": state.get("StatusText", ""),
        "pid": pid,
        "release": read(f"/proc/{pid}/cmdline").partition("/bin/python")[0],
    }


def list_listeners(our_pids: set[int]) -> list[Listener]:
    """Return the listening TCP ports. The process is unknown if it belongs to another user or PID namespace."""
    listeners: dict[tuple[str, int | None], Listener] = {}
    for line in run("ss", "-Hlntp").splitlines():
        host, _, port = line.split()[3].rpartition(":")
        owner = re.search(r'"(.*?)",pid=(\d+)', line)
        process, pid = (owner[1], int(owner[2])) if owner else ("", None)
        listeners[port, pid] = {
            "host": host,
            "port": int(port),
            "pid": pid,
            "process": process,
            "is_ours": pid in our_pids,
        }
    return list(listeners.values())


def find_mount(path: str, mounts: str) -> tuple[str, str]:
    """Return the mount point and file system type of a resolved path, given the text of /proc/self/mounts."""
    found = "/", ""
    for _, point, kind, *_ in map(str.split, mounts.splitlines()):
        # Later entries hide earlier ones at the same mount point.
        if f"{path}/".startswith(f"{point.rstrip('/')}/") and len(point) >= len(found[0]):
            found = point, kind
    return found


def find_existing_ancestor(path: str) -> str:
    """Return the resolved path of the directory, or of its nearest ancestor that exists."""
    while not os.path.isdir(path):
        path = os.path.dirname(path)
    return os.path.realpath(path)


def parse_cleanup_rules(config: str, specifiers: dict[str, str]) -> list[CleanupRule]:
    """Parse the output of `systemd-tmpfiles --cat-config`, given the values of specifiers such as "%h"."""
    rules = []
    for line in config.splitlines():
        with contextlib.suppress(ValueError):  # The line is blank, a comment or malformed.
            kind, path, *fields = shlex.split(line, comments=True)
            pattern = re.sub("%.", lambda match: specifiers.get(match[0], match[0]), path)
            age = fields[3] if len(fields) > 3 and fields[3] != "-" else ""
            rules.append(CleanupRule(kind[:1], os.path.normpath(pattern), age))
    return rules


def read_cleanup_rules() -> list[CleanupRule]:
    """Return the rules of the system's systemd-tmpfiles and, without root, those of the user's."""
    common = {"%T": "/tmp", "%V": "/var/tmp"}
    system = {**common, "%h": "/root", "%t": "/run", "%S": "/var/lib", "%C": "/var/cache", "%L": "/var/log"}
    rules = parse_cleanup_rules(run("systemd-tmpfiles", "--cat-config"), system)
    if os.geteuid():
        user = pwd.getpwuid(os.geteuid())
        home = user.pw_dir
        own = {**common, "%h": home, "%u": user.pw_name, "%S": f"{home}/.local/state", "%C": f"{home}/.cache"}
        rules += parse_cleanup_rules(run("systemd-tmpfiles", "--user", "--cat-config"), own)
    return rules


def find_cleaner(directory: str, rules: list[CleanupRule], mounts: str) -> str:
    """Return why the host may delete or lose the files in a directory, as a clause, or "" if it keeps them.

    A running node's lock keeps systemd-tmpfiles away, but nothing protects a stopped node or a backup.
    """
    resolved = os.path.realpath(directory)
    mount, kind = find_mount(resolved, mounts)
    if kind in MEMORY_FILE_SYSTEMS:
        return f"{mount} is a {kind}, which a reboot empties"
    # A symbolic link can lead into a cleaned directory, and can itself be in one.
    return _find_cleanup(resolved, rules) or _find_cleanup(os.path.normpath(directory), rules)


def _find_cleanup(directory: str, rules: list[CleanupRule]) -> str:
    names = directory.split("/")
    is_exempt = False  # Cleaning by age skips a directory that has a rule of its own.
    for depth in range(len(names), 1, -1):
        path = "/".join(names[:depth])
        # In fnmatch, unlike in the rules, a wildcard also matches a slash.
        own = [rule for rule in rules if rule.pattern.count("/") == depth - 1 and fnmatch.fnmatch(path, rule.pattern)]
        if path == "/tmp" or any(rule.kind in ("D", "R") for rule in own):
            return f"{path} is emptied at boot"
        is_exempt = is_exempt or any(rule.kind == "x" for rule in own)
        age = next((rule.age for rule in own if rule.age and rule.kind in "dDevqQCX"), "")
        if age and not is_exempt:
            return f"systemd-tmpfiles deletes old files in {path} (age {age})"
        if path == "/var/tmp" and not is_exempt:  # Other cleaners exist, and the host's next release may add a rule.
            return f"most systems delete old files in {path}"
        is_exempt = is_exempt or any(rule.kind in "devqQC" for rule in own)
    return ""


def is_marked_lost(directory: str) -> bool:
    """Return whether a node has recorded in this data directory that its database was deleted or replaced."""
    try:
        with open(f"{directory}/last_commit", "rb") as file:
            return file.read(len(LOST_FILES_MARK)) == LOST_FILES_MARK
    except OSError:
        return False


def inspect_backups(directory: str, rules: list[CleanupRule]) -> Backups:
    """Describe a directory for backups. It may be ""."""
    if not directory:
        return {"has_backups": False, "cleaner": ""}
    return {
        "has_backups": bool(glob.glob(f"{glob.escape(directory)}/*.backup")),
        "cleaner": find_cleaner(directory, rules, read("/proc/self/mounts")),
    }


def inspect_data(directory: str, rules: list[CleanupRule]) -> Data:
    """Describe a data directory and its file system."""
    entries = sorted(os.listdir(directory)) if os.path.isdir(directory) else []
    ancestor = find_existing_ancestor(directory)
    mounts = read("/proc/self/mounts")
    mount, kind = find_mount(ancestor, mounts)
    return {
        "entries": entries[:10],
        "has_log": "node.db" in entries,
        "identity": read_data_identity(directory),
        "set_aside": sorted(glob.glob(f"{glob.escape(directory)}-until-*/node.db")),
        "restoring": read(f"{os.path.dirname(directory)}/restoring"),
        "free_mb": shutil.disk_usage(ancestor).free >> 20,
        "mount": mount,
        "file_system": kind,
        "is_writable": os.access(ancestor, os.W_OK),
        "is_marked_lost": is_marked_lost(directory),
        "cleaner": find_cleaner(directory, rules, mounts),
    }


def read_source(release_dir: str) -> Source:
    """Describe what a release was built from. The version is empty if there is no record of that."""
    with contextlib.suppress(ValueError, KeyError, TypeError):
        record = json.loads(read(f"{release_dir}/source.json"))
        return {"version": record["version"], "commits": record["commits"]}
    return {"version": "", "commits": {}}


def find_interpreter(release_dir: str) -> str:
    """Return the name of the directory that has a release's interpreter in its bin."""
    return os.path.basename(os.path.dirname(os.path.dirname(os.path.realpath(f"{release_dir}/bin/python"))))


def inspect_programs(directory: str) -> Programs:
    """Describe the installed releases, oldest first, and the unpacked archives."""
    # Old releases are deleted, and the directory may have other contents, so match only release IDs.
    paths = [path for path in glob.glob(f"{directory}/{'[0-9a-f]' * 12}/") if not os.path.islink(path[:-1])]
    releases = [os.path.basename(path[:-1]) for path in sorted(paths, key=os.path.getmtime)]
    current, ancestor = f"{directory}/current", find_existing_ancestor(directory)
    mount, file_system = find_mount(ancestor, read("/proc/self/mounts"))
    return {
        "releases": releases,
        "complete": [release for release in releases if os.path.exists(f"{directory}/{release}/.complete")],
        "current": os.readlink(current) if os.path.islink(current) else "",
        "source": read_source(current),
        "archives": [os.path.dirname(path) for path in glob.glob(f"{directory}/paxos-programs/*/.complete")],
        "interpreters": sorted(glob.glob(f"{directory}/paxos-programs/cluster_python-{'[0-9a-f]' * 12}")),
        "interpreter_of": {release: find_interpreter(f"{directory}/{release}") for release in releases},
        "is_executable": not os.statvfs(ancestor).f_flag & os.ST_NOEXEC,
        "free_mb": shutil.disk_usage(ancestor).free >> 20,
        "mount": mount,
        "file_system": file_system,
    }


def find_package_owners() -> dict[str, str]:
    """Return the cluster that each of the host's packaged monitoring services serves, or "" if there is none."""
    targets = "/etc/prometheus/targets/machine.yml"
    owners = {"prometheus": find_cluster_name(targets) if "Written by ansible/deploy.yml" in read(targets) else ""}
    is_exporting = os.path.exists("/etc/systemd/system/multi-user.target.wants/prometheus-node-exporter.service")
    markers = {
        "node_exporter": "/etc/default/prometheus-node-exporter" if is_exporting else "",
        "grafana": "/etc/grafana/provisioning/datasources/paxos.yml",
    }
    for service, path in markers.items():
        owner = find_cluster_name(path) or "(unknown)"
        owners[service] = owner if read(path).startswith("# Written by ansible/deploy.yml") else ""
    return owners


def parse_upstream_version(text: str) -> list[int]:
    """Return the leading numbers of a Debian version without its epoch: [2, 31, 2] for "1:2.31.2+ds1-1ubuntu1"."""
    match = re.match(r"(?:\d+:)?(\d+(?:\.\d+)*)", text)
    return [int(number) for number in match[1].split(".")] if match else []


def inspect_package(name: str, minimum: str) -> Package:
    """Compare a package with a minimum version. apt can take a second, so it is asked only if dpkg has no answer."""
    required = parse_upstream_version(minimum)
    status, _, version = run("dpkg-query", "--show", "--showformat=${db:Status-Status} ${Version}", name).partition(" ")
    if status == "installed" and parse_upstream_version(version) >= required:
        return {"name": name, "minimum": minimum, "version": version, "state": "installed"}
    # For a name that it does not know, apt-cache lists every package that contains the name.
    policy = run("env", "LC_ALL=C", "apt-cache", "policy", name)
    candidate = re.search(rf"(?m)^{re.escape(name)}:\n.*\n +Candidate: (\d\S*)", policy)
    if not candidate:
        return {"name": name, "minimum": minimum, "version": "", "state": "unknown"}
    state = "available" if parse_upstream_version(candidate[1]) >= required else "too old"
    return {"name": name, "minimum": minimum, "version": candidate[1], "state": state}


def is_default_cluster(name: str, layout: Layout) -> bool:
    """Return whether the cluster may provide the host's commands and its default client configuration."""
    if owner := read_cluster_name(DEFAULT_CLIENT_DIR):
        return owner == name
    link = "/usr/local/bin/paxosctl"
    return not os.path.lexists(link) or (
        os.path.islink(link) and os.readlink(link).startswith(f"{layout['install_dir']}/")
    )


def find_bind_error(family: int, endpoint: tuple[Any, ...]) -> str:
    """Return why a socket cannot be bound to an endpoint, or "" if it can."""
    try:
        with socket.socket(family) as listener:
            listener.bind(endpoint)
    except OSError as error:
        return str(error.strerror)
    return ""


def inspect_address(text: str) -> Address:
    """Resolve an address, and try to bind it. A public or floating one leads to a host without belonging to it."""
    try:
        results = socket.getaddrinfo(text or "localhost", 0, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        results = []
        errors = [getattr(error, "strerror", "the name is invalid")]
    else:
        # The nodes ignore link-local IPv6 addresses (paxos_twisted/common/resolver.py).
        results = [result for result in results if not str(result[4][0]).startswith("fe80:")]
        errors = [find_bind_error(result[0], result[4]) for result in results] or ["it is a link-local address"]
    # A node listens on those addresses of its name that are local, so one is enough.
    bind_error = errors[0] if all(errors) else ""
    interfaces = run("ip", "-o", "address", "show", "scope", "global") if bind_error else ""
    ipv4_addresses = [str(result[4][0]) for result in results if result[0] == socket.AF_INET]
    return {
        "text": text,
        "is_loopback": bool(ipv4_addresses) and ipv4_addresses[0].startswith("127."),
        "local_ips": [str(result[4][0]) for index, result in enumerate(results) if not errors[index]],
        "bind_error": bind_error,
        "alternatives": re.findall(r"inet6? ([^\s/]+)", interfaces),
    }


def inspect_host(  # noqa: PLR0913 - one parameter per option
    name: str,
    address: str,
    install_dir: str,
    data_root: str,
    node_account: str,
    user_root: str,
    *,
    trusted_accounts: list[str],
    programs: list[str],
    is_monitor: bool = False,
    node_id: str = "",
    backup_dir: str = "",
) -> Facts:
    """Return the host's facts. The arguments are the module's options."""
    is_root = os.geteuid() == 0
    login = pwd.getpwuid(int(os.environ.get("SUDO_UID", "0")) if is_root else os.geteuid())
    system_layout = plan_system_layout(name, install_dir, data_root)
    user_root = re.sub("^~", lambda _: login.pw_dir, user_root)
    hosts = [platform.node().partition(".")[0]]
    if not is_root:  # Root must not open the files that a user controls.
        hosts += map(os.path.basename, sorted(glob.glob(f"{glob.escape(user_root)}/{glob.escape(name)}/*")))
    user_layouts = [plan_user_layout(name, host, login, user_root, install_dir, data_root) for host in hosts]
    identity: DataIdentity | None = {"cluster": name, "node": int(node_id)} if node_id.isdecimal() else None
    user_layout = find_user_layout(user_layouts, None if is_root else identity, address)
    layout, other_layout = (system_layout, user_layout) if is_root else (user_layout, system_layout)
    accounts = sorted({login.pw_name, layout["node_account"], layout["monitoring_account"], *trusted_accounts})
    if is_root and node_account:
        layout["node_account"] = node_account
        accounts = sorted({node_account, *accounts})
    # The backup role checks its own directory, which a variable can override.
    paths = [str(path) for key, path in layout.items() if key.endswith("_dir") and key != "backup_dir"]
    for path in filter(os.path.isabs, [*paths, f"{layout['state_dir']}/data", *programs]):
        check_protected(path, accounts)
    check_not_planted(sys.executable, accounts)
    other_mode_authorities = []
    other_dir = ("" if is_root else find_obsolete_dir(name, UNSUFFIXED_DIRS)) or other_layout["client_dir"]
    with contextlib.suppress(UntrustedPathError):
        check_protected(other_dir, accounts)
        other_mode_authorities = read_authorities(other_dir)

    owners = find_package_owners()
    directories = [layout["node_dir"], layout["client_dir"], f"{layout['monitoring_dir']}/prometheus"]
    if is_root:
        directories.append(f"/etc/prometheus/paxos{layout['suffix']}")
        directories += ["/etc/prometheus"] if owners["prometheus"] == name else []
    # The host's identity is that of its node, or else of its client, or else of its Prometheus configuration.
    own_dir = next(filter(os.path.exists, directories), layout["node_dir"])
    units = inspect_units(layout)
    cleanup_rules = read_cleanup_rules()
    can_install_packages = is_root and bool(shutil.which("apt-get"))
    packaged = [
        service
        for service, unit in MONITORING_SERVICES.items()
        if can_install_packages and owners[service] in (name, "") and unit not in units
    ]
    packages = {
        service: inspect_package(*PACKAGES[service])
        for service in packaged
        if service in PACKAGES and (is_monitor or service == "node_exporter")
    }
    # A cluster keeps a package that it already uses. Another server would leave that one running, with the data.
    too_old = [service for service in packages if packages[service]["state"] == "too old" and not owners[service]]
    return {
        "layout": layout,
        "user": "" if is_root else login.pw_name,
        "is_root": is_root,
        "hostname": platform.node(),
        "python_executable": sys.executable,
        "machine": platform.machine(),
        "libc": list(platform.libc_ver()),
        "has_systemd": os.path.isdir("/run/systemd/system"),
        "commands": list_commands(),
        "can_install_packages": can_install_packages,
        "survives_logout": survives_logout(layout["manager"], login),
        "is_default": is_root and is_default_cluster(name, layout),
        "package_owners": owners,
        "packages": packages,
        "use_packages": {service: service in packaged and service not in too_old for service in MONITORING_SERVICES},
        "units": units,
        "unit": units.get("paxosnode") or describe_unit("", exists=False),
        "unit_config": "".join(
            re.findall(r"--config (\S+)", read(f"{layout['unit_dir']}/{layout['units']['paxosnode']}"))
        ),
        "config_file_system": find_mount(find_existing_ancestor(layout["node_dir"]), read("/proc/self/mounts"))[1],
        "trusted_accounts": accounts,
        "node_login": read_login(layout["node_account"]),
        "has_supervisor": os.path.exists(f"{layout['run_dir']}/supervisord.conf"),
        "has_daemon_log": os.path.exists(f"{layout['run_dir']}/paxosnode.log"),
        "misnamed_units": list_misnamed_units(layout),
        "config": read(f"{layout['node_dir']}/cluster.yml"),
        "client_config": read(f"{layout['client_dir']}/cluster.yml"),
        "cluster": read_cluster_name(own_dir),
        "base_port": read_base_port(directories),
        "obsolete_dir": find_obsolete_dir(name, directories + (UNSUFFIXED_DIRS if is_root else [])),
        "authorities": read_authorities(own_dir),
        "other_mode_authorities": other_mode_authorities,
        "certificates": read_certificates(directories),
        "data": inspect_data(f"{layout['state_dir']}/data", cleanup_rules),
        "backups": inspect_backups(backup_dir, cleanup_rules),
        "listeners": list_listeners({unit["pid"] for unit in units.values() if unit["pid"]}),
        "address": inspect_address(address),
        "linked": [
            path
            for path in glob.glob("/usr/local/bin/*")
            if is_root and os.path.islink(path) and os.readlink(path).startswith(f"{layout['install_dir']}/current/")
        ],
        "programs": inspect_programs(layout["install_dir"]),
    }


def main() -> None:
    """Run the module."""
    options = {
        "name": {"required": True},
        "address": {"default": ""},
        "node_id": {"default": ""},
        "install_dir": {"type": "path", "default": ""},
        "data_root": {"type": "path", "default": ""},
        "node_account": {"default": ""},
        "user_root": {"required": True},
        "trusted_accounts": {"type": "list", "elements": "str", "default": []},
        "programs": {"type": "list", "elements": "str", "default": []},
        "is_monitor": {"type": "bool", "default": False},
        "backup_dir": {"type": "path", "default": ""},
    }
    module = AnsibleModule(options, supports_check_mode=True)
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    for option in ("install_dir", "data_root", "user_root"):
        value = module.params[option] = module.params[option].rstrip("/")
        if value and not value.startswith(("/", "~")):
            module.fail_json(msg=f"cluster_{option} is {value!r}; it must be an absolute path")
    try:
        module.exit_json(changed=False, facts=inspect_host(**module.params))
    except UntrustedPathError as error:
        module.fail_json(msg=f"{error}; choose another directory, or see `paxosctl guide security shared-hosts`")
    except OSError as error:
        module.fail_json(msg=f"cannot inspect the host: {error}")


if __name__ == "__main__":
    main()
