"""Checks of the inventory's groups, addresses and variables, which need no contact with a host."""

import datetime
import difflib
import fnmatch
import functools
import ipaddress
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import jinja2
import yaml
from ansible_collections.paxos.twisted.plugins.plugin_utils import project
from ansible_collections.paxos.twisted.plugins.plugin_utils.messages import host_port, join_names
from ansible_collections.paxos.twisted.plugins.plugin_utils.planning import FALSE_WORDS, PORTS, TRUE_WORDS

OWN_PREFIXES = ("paxosnode_", "bankclient_", "crash_test_")
"""Variable prefixes that no other role is likely to use."""

SHARED_PREFIXES = ("cluster_", "backup_", "prometheus_", "node_exporter_", "grafana_")
"""Variable prefixes that these roles share with many others, such as those of the collection prometheus.prometheus."""

NODE_COUNTS = (1, 3, 5, 7, 9)
PLACEHOLDER = "CHANGE_ME"

PORTS_AND_IDS = ("paxosnode_id", "cluster_port", "cluster_http_port", "cluster_etcd_port")

QUANTITIES = {
    "prometheus_retention": (r"0|(\d+(ms|[ywdhms]))+", "15d or 1y"),
    "prometheus_retention_size": (r"0|(\d+(\.\d+)?([KMGTPE]i?)?B)+", "512MB or 8GB"),
    "paxosnode_watchdog": (r"infinity|(\d++(\.\d++)? *+[a-z]*+ *+)+", "10s"),
    "paxosnode_memory_max": (r"|infinity|\d+(\.\d+)? ?[KMGTPEB%]?", "4G, 50% or infinity"),
}
"""The syntax of each variable that has a unit, and an example. Prometheus would not start with another value, and
systemd would ignore it."""

FAST_YAML_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)

CLUSTER_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")

LABEL = r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)"
HOST_NAME = re.compile(rf"(?![0-9.]+$){LABEL}(\.{LABEL})*")
"""The host name syntax that nodes and clients accept (paxos_twisted/common/address.py)."""


def with_variables(hosts: Mapping[str, Mapping[str, Any]], hostvars: Any) -> dict[str, dict[str, Any]]:
    """Add the names of each host's `variables` to the result of `cluster_hosts`, with the values of our own.

    The value of any other variable is None. Rendering it could fail, for example if it needs facts or a vault password.
    """
    options = _load_options()
    by_host = {}
    for name, host_info in hosts.items():
        variables = hostvars[name]
        values = {key: variables[key] if key in options else None for key in variables}
        # Another role may use one of our names, such as backup_dir, with a value that only its own play can render.
        # That must not stop the playbooks that do not need the variable. In the others, Ansible reports the error.
        values = {key: value for key, value in values.items() if not isinstance(value, jinja2.Undefined)}
        by_host[name] = {**host_info, "variables": values}
    return by_host


def unconfigured_inventory_problem(hosts: Mapping[str, Mapping[str, Any]], groups: Mapping[str, list[str]]) -> str:
    """Return an error message if the inventory has no nodes or still has placeholders, otherwise ""."""
    if not groups.get("paxosnodes"):
        return "The inventory has no hosts in the paxosnodes group."
    if unedited := [name for name, host in hosts.items() if host["address"] == PLACEHOLDER]:
        return f"ansible_host is still {PLACEHOLDER} for {join_names(unedited)}."
    return ""


def inventory_problems(hosts: Mapping[str, Mapping[str, Any]], groups: Mapping[str, list[str]]) -> list[str]:
    """Validate the inventory's groups, node IDs, addresses and role variables.

    Args:
        hosts: The result of `with_variables`.
        groups: Host names by group.
    """
    problems = []
    nodes = groups.get("paxosnodes", [])
    engines = {hosts[host]["variables"].get("cluster_engine") for host in nodes}
    if len(nodes) not in NODE_COUNTS and not (engines == {"primary-backup"} and 2 <= len(nodes) <= NODE_COUNTS[-1]):
        problems.append(
            f"the group paxosnodes has {len(nodes)} hosts; it must have 1, 3, 5, 7 or 9 (2F+1 nodes survive F failures)"
        )
    if len(groups.get("monitoring", [])) != 1:
        problems.append(f"the group monitoring has {len(groups.get('monitoring', []))} hosts; it must have exactly one")
    if not groups.get("clients"):
        problems.append("the group clients is empty; add at least one host that runs bankclient")
    problems += _id_problems(nodes, hosts)
    problems += _address_problems(hosts)
    problems += _merge_hosts({host: _variable_problems(host_info["variables"]) for host, host_info in hosts.items()})
    return problems


def variable_names(hosts: Mapping[str, Mapping[str, Any]]) -> list[str]:
    """Return which variables of our roles are set, given the result of `with_variables`."""
    return sorted({name for host in hosts.values() for name in host["variables"] if name in _load_options()})


def inventory_warnings(hostvars: Any, hosts: Iterable[str]) -> list[str]:
    """Name the variables of these hosts that may belong to other roles, or be misspelled."""
    warnings = {}
    for host in hosts:
        names = [name for name in _list_unknown_variables(hostvars[host]) if name.startswith(SHARED_PREFIXES)]
        warnings[host] = [_describe_unknown_variable(name) for name in names]
    return _merge_hosts(warnings)


def _id_problems(nodes: list[str], hosts: Mapping[str, Mapping[str, Any]]) -> list[str]:
    problems = []
    owners: dict[int, str] = {}
    for host in nodes:
        value = hosts[host]["variables"].get("paxosnode_id")
        text = str(value)
        if value is None:
            problems.append(f"{host} has no paxosnode_id; assign it a permanent ID from 1 to 999")
        elif not text.isdecimal() or not 1 <= int(text) <= 999:
            problems.append(f"{host}: paxosnode_id is {value!r}; it must be a number from 1 to 999")
        elif int(text) in owners:
            problems.append(f"{host}: paxosnode_id {text} is already used by {owners[int(text)]}")
        else:
            owners[int(text)] = host
    return problems


def _address_problems(hosts: Mapping[str, Mapping[str, Any]]) -> list[str]:
    problems = []
    endpoints: dict[str, str] = {}
    for host, host_info in hosts.items():
        address = str(host_info["address"])
        setting = f"{host}: {host_info['address_variable']} is {address!r}"
        if address in ("", PLACEHOLDER) or not (_is_ip(address) or HOST_NAME.fullmatch(address)):
            problems.append(f"{setting}; set paxosnode_address to the host's IP address or DNS name")
            continue
        if _is_ip(address) and ipaddress.ip_address(address).is_loopback and len(hosts) > 1:
            problems.append(
                f"{setting}, a loopback address; set paxosnode_address to one that the other hosts can reach"
            )
        duplicates = [
            other for other, other_info in hosts.items() if other != host and str(other_info["address"]) == address
        ]
        if duplicates and "paxosnode_id" not in host_info["variables"]:
            problems.append(
                f"{host}: {address} is the address of {duplicates[0]}; use {duplicates[0]} instead of {host}, "
                "or give each host its own paxosnode_address"
            )
        kinds = [kind for kind in ("port", "http_port", "etcd_port") if kind in host_info]
        for kind in kinds if "paxosnode_id" in host_info["variables"] else ():
            port = str(host_info[kind])
            if not port.isdecimal() or not 1 <= int(port) <= 65535:
                problems.append(f"{host}: its {kind} is {host_info[kind]!r}; it must be a number from 1 to 65535")
                continue
            endpoint = host_port(address, host_info[kind])
            if endpoint in endpoints:
                problems.append(f"{host}: {endpoint} is already used by {endpoints[endpoint]}")
            endpoints[endpoint] = host
    return problems


@functools.cache
def _load_options() -> dict[str, Mapping[str, Any]]:
    """Return the argument specs of all roles, by variable."""
    options = {}
    for specification in sorted(project.COLLECTION_DIR.glob("roles/*/meta/argument_specs.yml")):
        for entry in yaml.load(specification.read_text(), FAST_YAML_LOADER)["argument_specs"].values():
            options.update(entry.get("options", {}))
    return options


def _merge_hosts(texts_by_host: Mapping[str, Iterable[str]]) -> list[str]:
    """Return each text once, after the names of the hosts that it applies to."""
    hosts_by_text: dict[str, list[str]] = {}
    for host, texts in texts_by_host.items():
        for text in texts:
            hosts_by_text.setdefault(text, []).append(host)
    return [f"{join_names(hosts[:3])}{' …' if len(hosts) > 3 else ''}: {text}" for text, hosts in hosts_by_text.items()]


def _variable_problems(variables: Mapping[str, Any]) -> list[str]:
    """Check variables against the argument specs. Ansible ignores misspelled names and reports bad values late.

    An unknown name is an error only if it can hardly be another role's. `inventory_warnings` reports the doubtful ones.
    """
    options = _load_options()
    problems = [_application_problem(variables)]
    problems += [_value_problem(name, value, options[name]) for name, value in variables.items() if name in options]
    for name in _list_unknown_variables(variables):
        if name.startswith(OWN_PREFIXES) or any(_is_typo(name, option) for option in options):
            advice = "If it belongs to another role, list it in cluster_foreign_variables"
            problems.append(f"{_describe_unknown_variable(name)} {advice}")
    return [problem for problem in problems if problem]


def _list_unknown_variables(variables: Mapping[str, Any]) -> list[str]:
    patterns = variables.get("cluster_foreign_variables") or []
    return [
        name
        for name in variables
        if name not in _load_options() and not any(fnmatch.fnmatchcase(name, str(pattern)) for pattern in patterns)
    ]


def _is_typo(name: str, option: str) -> bool:
    """Return whether one wrong, missing or extra character, or two swapped ones, turn `option` into `name`."""
    if abs(len(name) - len(option)) > 1 or name == f"{option}s":  # A plural, such as backup_dirs, is another word.
        return False
    start = 0
    while start < len(name) and name[start : start + 1] == option[start : start + 1]:
        start += 1
    typed = name[start:]
    meant = option[start:]
    is_swap = typed[:2] == meant[:2][::-1] and typed[2:] == meant[2:]
    return is_swap or typed[1:] in (meant, meant[1:]) or typed == meant[1:]


def _describe_unknown_variable(name: str) -> str:
    suggestions = difflib.get_close_matches(name, sorted(_load_options()), 1, cutoff=0.85)
    advice = (
        f"did you mean {suggestions[0]}?" if suggestions else "`ansible-doc -t role paxos.twisted.ROLE` lists them."
    )
    return f"unknown variable {name}; {advice}"


def _application_problem(variables: Mapping[str, Any]) -> str:
    """Check that `cluster_application` is either built in or has a source."""
    source = Path(variables.get("cluster_source") or project.PROJECT_DIR)
    built_in = sorted(file.parent.name for file in source.glob("paxos_twisted/apps/*/__init__.py"))
    name, has_source = variables.get("cluster_application", "bank"), variables.get("cluster_application_source")
    if not re.fullmatch(r"\w[\w-]*|\w+(\.\w+)+(?<!\.py)", str(name)):
        return f"cluster_application is {name!r}; it must be a name, and a path belongs in cluster_application_source"
    if name == "etcd" and variables.get("cluster_engine") == "epaxos":
        return "the etcd application needs a total order, so cluster_engine must be multipaxos or primary-backup"
    if has_source and name in built_in:
        return f"cluster_application_source is set, so cluster_application must name your application, not {name!r}"
    if built_in and name not in built_in and not (has_source or variables.get("cluster_extra_wheels")):
        choices = " or ".join(built_in)
        return f"cluster_application is {name!r}; it must be {choices}, unless cluster_application_source is set"
    return ""


def _value_problem(name: str, value: Any, option: Mapping[str, Any]) -> str:
    choices = option.get("choices")
    if name in QUANTITIES:
        pattern, example = QUANTITIES[name]
        is_valid = not isinstance(value, bool) and bool(re.fullmatch(pattern, str(value)))
        return "" if is_valid else f"{name} is {value!r}; it must be written like {example}"
    if not choices and (problem := _conversion_problem(name, value, option)):
        return problem
    if choices and value not in choices:
        return f"{name} is {value!r}; it must be {' or '.join(map(str, choices))}"
    if name == "cluster_base_port" and value not in ("auto", "standard"):
        is_valid = str(value).isdecimal() and 1024 <= int(value) <= 65535 - len(PORTS)
        return "" if is_valid else f"{name} is {value!r}; it must be auto, standard or a number from 1024 to 65526"
    if name == "cluster_name" and not CLUSTER_NAME.fullmatch(str(value)):
        return f"{name} is {value!r}; it must be a letter or digit, and up to 62 more of these or '.', '_' and '-'"
    if name == "backup_dir" and not str(value).startswith(("/", "{{")):
        return f"{name} is {value!r}; it must be an absolute path, without ~"
    if name in PORTS_AND_IDS:  # validated by _id_problems and _address_problems
        return ""
    if option["type"] == "int" and not (isinstance(value, int) or str(value).isdecimal()):
        return f"{name} is {value!r}; it must be an integer"
    if option["type"] == "bool" and value is not None and str(value).lower() not in (*TRUE_WORDS, *FALSE_WORDS):
        return f"{name} is {value!r}; it must be true or false"
    if name in ("cluster_extra_wheels", "cluster_tls_extra_names", "cluster_foreign_variables") and isinstance(
        value, str
    ):
        return f"{name} is {value!r}; it must be a list"
    if option["type"] in ("str", "path") and isinstance(value, list | Mapping):
        return f"{name} must be a string. If another role uses this name, set it only for that role's play or hosts"
    if option["type"] == "dict" and not isinstance(value, Mapping):
        return f"{name} is {value!r}; it must be a mapping"
    return ""


def _conversion_problem(name: str, value: Any, option: Mapping[str, Any]) -> str:
    """Refuse a value that YAML has turned into another type. Converting it back would not restore what was written."""
    expected = option.get("elements", option["type"])
    for item in value if isinstance(value, list) and option["type"] == "list" else [value]:
        if expected == "int" and isinstance(item, bool):
            return f"{name} was read as {str(item).lower()}; it must be an integer"
        if expected in ("str", "path") and isinstance(item, bool | int | float | datetime.date):
            return f"{name} was read as the {_describe_type(item)} {item}; it must be text, so put it in quotes"
    return ""


def _describe_type(value: object) -> str:
    if isinstance(value, bool):
        return "truth value"
    return "date" if isinstance(value, datetime.date) else "number"


def _is_ip(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return "%" not in text
