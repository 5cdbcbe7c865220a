"""What the playbooks check and compute: plain functions of values, so that they can be tested without machines.

Each check returns a list of sentences, one for each thing that is wrong, that say what to do about it.
"""

import base64
import difflib
import ipaddress
import json
import re
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Any

import yaml

COUNTS = (1, 3, 5, 7, 9)
PLACEHOLDER = "CHANGE_ME"
PYTHON_MIN = (3, 11)
FREE_MB_MIN = 100
PORT, HTTP_PORT = 7101, 7201
"""As in roles/cluster/defaults, which Ansible does not show among the variables of other hosts."""
SHARED = (
    *("cluster", "engine", "application", "profile", "alpha", "detector", "timeouts"),
    *("multipaxos", "epaxos", "primary_backup", "snapshot_every", "session_expiry", "state_mib", "security"),
    *("reads_take_slots", "nodes"),
)
"""Keys of cluster.yml that must be equal on all nodes at all times (docs/configuration.md)."""

LASTING = ("cluster", "engine", "application", "primary_backup", "session_expiry", "state_mib")
"""Keys that cannot change once nodes have data: a node refuses data that was written with others."""

PLACES = ("address", "http")
"""Where a node is, in cluster.yml."""

PORTS_AND_IDS = ("paxosnode_id", "cluster_port", "cluster_http_port")

LABEL = r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)"
HOST_NAME = re.compile(rf"(?![0-9.]+$){LABEL}(\.{LABEL})*")
"""As nodes and clients read it (paxos_twisted/address.py)."""


def cluster_hosts(hostvars: Any, names: list[str]) -> dict[str, dict[str, Any]]:
    """Where each host is. `hostvars` is Ansible's; hosts may have ports of their own."""
    found = {}
    for name in names:
        variables = hostvars[name]  # Ansible puts them together anew each time
        found[name] = {
            "address": variables.get("ansible_host", name),
            "id": variables.get("paxosnode_id", 0),
            "port": variables.get("cluster_port", PORT),
            "http_port": variables.get("cluster_http_port", HTTP_PORT),
        }
    return found


def with_variables(hosts: Mapping[str, Mapping[str, Any]], hostvars: Any) -> dict[str, dict[str, Any]]:
    """`cluster_hosts` with all variables of each host. That renders every template in them: ask for it once."""
    found = {}
    for name, about in hosts.items():
        variables = hostvars[name]
        found[name] = {**about, "variables": {key: variables.get(key) for key in variables if "_" in key}}
    return found


def unconfigured_inventory_problem(hosts: Mapping[str, Mapping[str, Any]], groups: Mapping[str, list[str]]) -> str:
    """Return an error message if the inventory has no nodes or still has placeholders, otherwise ""."""
    if not groups.get("paxosnodes"):
        return "The inventory has no hosts in the paxosnodes group."
    if unedited := [name for name, host in hosts.items() if host["address"] == PLACEHOLDER]:
        return f"ansible_host is still {PLACEHOLDER} for {_listed(unedited)}."
    return ""


def inventory_problems(
    hosts: Mapping[str, Mapping[str, Any]], groups: Mapping[str, list[str]], roles: str
) -> list[str]:
    """What is wrong with an inventory, told before any machine is touched.

    `hosts`: as `with_variables` gives them. `roles`: the folder of the roles.
    """
    problems = []
    nodes = groups.get("paxosnodes", [])
    engines = {hosts[host]["variables"].get("cluster_engine") for host in nodes}
    if len(nodes) not in COUNTS and not (engines == {"primary-backup"} and 2 <= len(nodes) <= COUNTS[-1]):
        problems.append(
            f"the group paxosnodes has {len(nodes)} hosts; write 1, 3, 5, 7 or 9 of them "
            f"(2F+1 nodes survive F failures)"
        )
    if len(groups.get("monitoring", [])) != 1:
        problems.append(f"the group monitoring has {len(groups.get('monitoring', []))} hosts; write exactly one")
    if not groups.get("clients"):
        problems.append("the group clients is empty; name at least one host that runs bankclient")
    problems += _id_problems(nodes, hosts)
    problems += _address_problems(hosts)
    problems += _wrong_variables(hosts, Path(roles))
    return problems


def machine_problems(found: Mapping[str, Mapping[str, Any]], nodes: list[str]) -> list[str]:
    """What is wrong with machines: `found` is the result of paxos_facts on each, or why it could not be had."""
    problems = []
    for host, result in found.items():
        if result.get("unreachable"):
            problems.append(f"{host} cannot be reached: {_reason(str(result.get('msg', '')))}")
            continue
        if "facts" not in result:
            problems.append(f"{host}: {_reason(str(result.get('msg', result)))}")
            continue
        problems += [f"{host}: {text}" for text in _machine(result["facts"], host in nodes)]
    return problems


def cluster_nodes(names: list[str], hosts: Mapping[str, Mapping[str, Any]]) -> list[dict[str, Any]]:
    """The section `nodes` of cluster.yml, by id, with the name in the inventory as `host`."""
    rows = [
        {
            "host": name,
            "id": int(hosts[name]["id"]),
            "address": _place(hosts[name]["address"], hosts[name]["port"]),
            "http": _place(hosts[name]["address"], hosts[name]["http_port"]),
        }
        for name in names
    ]
    return sorted(rows, key=lambda row: row["id"])


def copies(names: Iterable[str], source: str, folder: str, **keys: str) -> list[dict[str, str]]:
    """Rows for roles/cluster/tasks/files.yml: these files of a folder of the controller, in a folder of the machine."""
    return [{"src": f"{source}/{name}", "path": f"{folder}/{name}", **keys} for name in names]


def with_folders(files: list[Mapping[str, str]]) -> list[Mapping[str, str]]:
    """Such rows, behind rows for the folders that they are in."""
    return [*({"path": folder} for folder in sorted({str(Path(file["path"]).parent) for file in files})), *files]


def with_contents(files: Iterable[Mapping[str, str]], sources: Iterable[str]) -> list[dict[str, str]]:
    """Such rows as the module paxos_files takes them. `sources`: the texts of the rows that have a `src`, in order."""
    texts, rows = iter(sources), []
    for file in files:
        row = dict(file)
        text = next(texts) if row.pop("src", None) is not None else row.pop("content", None)
        if text is None:
            rows.append({"mode": "0755", **row})
        else:
            content = text.encode(errors="surrogateescape")
            rows.append({"mode": "0644", **row, "base64": base64.b64encode(content).decode()})
    return rows


def change_problems(wanted: str, found: Mapping[str, str], stop_all: bool, anew: Iterable[int] = ()) -> list[str]:
    """Whether cluster.yml may become what is wanted, while a cluster runs with what is found (by host; "" is none).

    Nodes whose shared settings differ refuse each other, so these cannot be changed one node after the other.
    `anew`: nodes that are replaced, which may be at another address.
    """
    new, replaced = yaml.safe_load(wanted), set(anew)
    new["nodes"] = [node for node in new["nodes"] if node["id"] not in replaced]
    changes: dict[str, list[str]] = {}
    for host, text in found.items():
        old = _yaml(text)
        if old:
            for change in _differences(old, new):
                changes.setdefault(change, []).append(host)
    if not changes:
        return []
    listed = "; ".join(changes)
    for key in LASTING:
        if any(change.startswith(f"{key}: ") for change in changes):
            return [
                f"the nodes' data was written with other settings, which cannot change ({listed}); undo the change "
                f"in the inventory, or remove the cluster with destroy.yml"
            ]
    if stop_all:
        return []
    return [
        f"this changes what all nodes must agree on: {listed}. All must stop for it: say -e deploy_stop_all=yes, "
        f"or undo the change in the inventory"
    ]


def changes_members(nodes: Mapping[str, Mapping[str, Any]], wanted: str) -> bool:
    """Whether a cluster that has run before (`nodes`: what was found, by host) gets other members by `wanted`, its new
    cluster.yml: other nodes, other addresses, or a new data directory."""
    old, new = _files(nodes), yaml.safe_load(wanted)
    differ = (_addresses(one, kind) != _addresses(new, kind) for one in old for kind in PLACES)
    return bool(old) and (len(old) < len(nodes) or any(differ))


def moves_half(nodes: Mapping[str, Mapping[str, Any]], wanted: str, anew: Collection[int] = ()) -> bool:
    """Whether so many get another address that the rest are no majority. `anew`: nodes that are replaced, not moved."""
    after = {node: address for node, address in _addresses(yaml.safe_load(wanted)).items() if node not in anew}
    return any(
        2 * sum(after.get(node, address) != address for node, address in before.items()) >= len(before) > 0
        for before in map(_addresses, _files(nodes))
    )


def founding_problems(machines: Mapping[str, Mapping[str, Any] | None], nodes: list[str], cluster: str) -> list[str]:
    """Whether nodes without data may begin an empty cluster: not in place of one that has run. `machines`: what was
    found, by host."""
    ours = {host: facts for host, facts in machines.items() if facts and cluster_of(facts) == cluster}
    if any((machines[host] or {}).get("data", {}).get("has_log") for host in nodes):
        return []
    way_out = "To begin an empty cluster, remove the old one with destroy.yml"
    if full := [host for host, facts in ours.items() if facts["data"]["has_log"]]:
        return [f"no node has data, but {_have(full)}. First add the new nodes, then remove the old ones. {way_out}"]
    if ran := [host for host, facts in ours.items() if facts["unit"]["enabled"] == "enabled"]:
        return [f"no node has data, but {_have(ran)} run before. Are the disks mounted? {way_out}"]
    return []


def start_problems(
    nodes: Mapping[str, Mapping[str, Any]], first_start: Iterable[str], ids: Mapping[str, int], replaced: str = ""
) -> list[str]:
    """Whether all nodes may start: either none has ever run, or all have. A member that begins anew beside others needs
    a word: its disk may only not be mounted. [rule 53] `replaced`: a host whose data is put aside."""
    allowed = set(first_start)
    empty = [host for host, facts in nodes.items() if not facts["data"]["has_log"]]
    full = [host for host in nodes if host not in empty]
    members = {node for host in full for node in _addresses(_yaml(nodes[host]["config"]))}
    strange = [host for host in empty if _strangers(nodes[host]["data"]["entries"])]
    problems = [
        f"{host}: its data directory holds {_listed(_strangers(nodes[host]['data']['entries']))} but no log of a node; "
        f"empty it if that is not needed"
        for host in strange
    ]
    for host in allowed.intersection(full):
        problems.append(f"{host}: has a log already; take it out of paxosnode_first_start")
    missing = [host for host in empty if host not in {*allowed, replaced} and ids[host] in members]
    if full and len(missing) == 1:
        problems.append(
            f"{_have(missing)} no data, but {_have(full)}. Is its disk mounted? If it is lost, type: "
            f"ansible-playbook replace.yml -e replace_node={missing[0]}"
        )
    elif full and missing:
        problems.append(
            f"{_have(missing)} no data, but {_have(full)}. Are their disks mounted? If they are new or lost, type: "
            f"ansible-playbook scale.yml -e '{json.dumps({'paxosnode_first_start': missing})}'"
        )
    return problems


def cluster_of(facts: Mapping[str, Any]) -> str:
    """The name of the cluster that a machine is or was a node of; else empty."""
    return str(_yaml(facts["config"]).get("cluster", ""))


def unreachable_reason(text: str) -> str:
    """What ssh meant, as a sentence."""
    return _reason(text)


def _id_problems(nodes: list[str], hosts: Mapping[str, Mapping[str, Any]]) -> list[str]:
    problems = []
    owners: dict[int, str] = {}
    for host in nodes:
        value = hosts[host]["variables"].get("paxosnode_id")
        text = str(value)
        if value is None:
            problems.append(f"{host} has no paxosnode_id; give it a number from 1 to 999 that it keeps for ever")
        elif not text.isdecimal() or not 1 <= int(text) <= 999:
            problems.append(f"{host}: paxosnode_id is {value!r}; it must be a number from 1 to 999")
        elif int(text) in owners:
            problems.append(f"{host}: paxosnode_id {text} is the id of {owners[int(text)]} too")
        else:
            owners[int(text)] = host
    return problems


def _address_problems(hosts: Mapping[str, Mapping[str, Any]]) -> list[str]:
    problems = []
    places: dict[str, str] = {}
    for host, known in hosts.items():
        address = str(known["address"])
        if address in ("", PLACEHOLDER) or not (_is_ip(address) or HOST_NAME.fullmatch(address)):
            problems.append(f"{host}: ansible_host is {address!r}; write the address or name of the machine")
            continue
        if _is_ip(address) and ipaddress.ip_address(address).is_loopback and len(hosts) > 1:
            problems.append(
                f"{host}: ansible_host is {address}, which every machine calls itself; write its own address"
            )
        twins = [other for other, one in hosts.items() if other != host and str(one["address"]) == address]
        if twins and "paxosnode_id" not in known["variables"]:
            problems.append(f"{host}: {address} is the address of {twins[0]}; write {twins[0]} in place of {host}")
        for kind in ("port", "http_port") if "paxosnode_id" in known["variables"] else ():
            port = str(known[kind])
            if not port.isdecimal() or not 1 <= int(port) <= 65535:
                problems.append(f"{host}: its {kind} is {known[kind]!r}; it must be a number from 1 to 65535")
                continue
            place = _place(address, known[kind])
            if place in places:
                problems.append(f"{host}: {place} is used by {places[place]} too")
            places[place] = host
    return problems


def _wrong_variables(hosts: Mapping[str, Mapping[str, Any]], roles: Path) -> list[str]:
    """Misspelled settings would be ignored without a word, and wrong values be found late, by one machine after the
    other."""
    known: dict[str, Mapping[str, Any]] = {}
    prefixes = []
    for specification in sorted(roles.glob("*/meta/argument_specs.yml")):
        prefixes.append(specification.parent.parent.name + "_")
        for entry in yaml.safe_load(specification.read_text())["argument_specs"].values():
            known.update(entry.get("options", {}))
    found: dict[str, list[str]] = {}
    for host, about in hosts.items():
        source = Path(about["variables"].get("cluster_source") or roles.parents[1])
        applications = sorted(file.parent.name for file in source.glob("paxos_twisted/apps/*/__init__.py"))
        known["cluster_application"] = {"type": "str", "choices": applications}
        for name, value in about["variables"].items():
            if not name.startswith(tuple(prefixes)):
                continue
            problem = _unknown(name, known) if name not in known else _wrong_value(name, value, known[name])
            if problem:
                found.setdefault(problem, []).append(host)
    return [f"{_listed(where[:3])}{' …' if len(where) > 3 else ''}: {problem}" for problem, where in found.items()]


def _wrong_value(name: str, value: Any, option: Mapping[str, Any]) -> str:
    choices = option.get("choices")
    if choices and value not in choices:
        return f"{name} is {value!r}; it can be {' or '.join(map(str, choices))}"
    if name in PORTS_AND_IDS:  # they are checked together with the others of their kind
        return ""
    if option["type"] == "int" and not (isinstance(value, int) or str(value).isdecimal()):
        return f"{name} is {value!r}; it must be a whole number"
    if (
        option["type"] == "bool"
        and value is not None
        and str(value).lower() not in ("true", "false", "yes", "no", "1", "0")
    ):
        return f"{name} is {value!r}; it must be true or false"
    if option["type"] == "dict" and not isinstance(value, Mapping):
        return f"{name} is {value!r}; it must be a table of names and values"
    return ""


def _unknown(name: str, known: Iterable[str]) -> str:
    near = difflib.get_close_matches(name, sorted(known), 1)
    advice = f"; did you mean {near[0]}?" if near else "; the roles' meta/argument_specs.yml list all there are"
    return f"there is no setting {name}{advice}"


def _machine(facts: Mapping[str, Any], is_node: bool) -> list[str]:
    problems = []
    name = facts["os"].get("pretty_name", "an unknown system")
    family = {facts["os"].get("id"), *facts["os"].get("id_like", "").split()}
    if not family & {"debian", "ubuntu"}:
        problems.append(f"runs {name}; the playbooks know Debian and Ubuntu")
    if not facts["has_systemd"]:
        problems.append("is not run by systemd, which starts and watches our services")
    if not facts["is_root"]:
        problems.append("we do not become root there; check ansible_become and sudo")
    if tuple(facts["python"][:2]) < PYTHON_MIN:
        version = ".".join(map(str, facts["python"]))
        problems.append(
            f"has Python {version} as {facts['python_executable']}, and 3.11 is needed; install a newer one and "
            f"name it in ansible_python_interpreter"
        )
    if is_node and facts["loopback"]:
        problems.append(
            f"takes {facts['loopback']} for its loopback address, where no other machine reaches it; correct its "
            f"/etc/hosts, or write its address as ansible_host"
        )
    if is_node and facts["data"]["free_mb"] < FREE_MB_MIN:
        problems.append(
            f"has {facts['data']['free_mb']} MB left at {facts['data']['mount']}, "
            f"and a node wants {FREE_MB_MIN} or more; "
            f"make room there"
        )
    for one in facts["listeners"]:
        if is_node and not one["is_ours"]:
            problems.append(
                f"port {one['port']} is taken by {one['process']} (pid {one['pid']}); stop it, or choose other "
                f"ports with cluster_port and cluster_http_port"
            )
    return problems


def _differences(old: Mapping[str, Any], new: Mapping[str, Any]) -> list[str]:
    found = []
    for key in SHARED:
        if key == "nodes":
            for kind in PLACES:
                before, after = _addresses(old, kind), _addresses(new, kind)
                found += [
                    f"{kind} of node {number}: {before[number]} becomes {after[number]}"
                    for number in after
                    if before.get(number, after[number]) != after[number]
                ]
        elif old.get(key) != new.get(key):
            found.append(f"{key}: {old.get(key)!r} becomes {new.get(key)!r}")
    return found


def _addresses(cluster: Mapping[str, Any], kind: str = "address") -> dict[int, str]:
    return {node["id"]: node.get(kind, "") for node in cluster.get("nodes", [])}


def _files(nodes: Mapping[str, Mapping[str, Any]]) -> list[dict[str, Any]]:
    """The cluster.yml of each node that has data."""
    return [_yaml(facts["config"]) for facts in nodes.values() if facts["data"]["has_log"]]


def _strangers(entries: Iterable[str]) -> list[str]:
    return [entry for entry in entries if entry not in ("lost+found", "lock")]


def _yaml(text: str) -> dict[str, Any]:
    try:
        value = yaml.safe_load(text)
    except yaml.YAMLError:
        return {}
    return value if isinstance(value, dict) else {}


def _reason(text: str) -> str:
    """ssh and sudo say many words; these are the ones that help."""
    for pattern, sentence in (
        ("Permission denied", "it refuses our key; check ansible_user and ansible_ssh_private_key_file"),
        ("REMOTE HOST IDENTIFICATION HAS CHANGED", "it shows another host key than before; see ssh-keygen -R"),
        (
            "Host key verification failed",
            "its host key is not known; log in once with ssh, and compare the fingerprint",
        ),
        ("Connection refused", "nothing answers ssh there; is the address right, and sshd running?"),
        ("timed out", "it does not answer; is it on, and is its address right?"),
        ("No route to host", "it does not answer; is it on, and is its address right?"),
        ("Could not resolve hostname", "its name is unknown; write its address as ansible_host"),
        ("password is required", "sudo wants a password there; say --ask-become-pass"),
        ("Missing sudo password", "sudo wants a password there; say --ask-become-pass"),
        ("not found", "a program is missing: " + " ".join(text.split())[:200]),
    ):
        if pattern in text:
            return sentence
    return " ".join(text.split())[:300]


def _is_ip(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return "%" not in text


def _have(hosts: list[str]) -> str:
    return f"{_listed(hosts)} {'has' if len(hosts) == 1 else 'have'}"


def _place(address: Any, port: Any) -> str:
    return f"[{address}]:{port}" if ":" in str(address) else f"{address}:{port}"


def _listed(values: Iterable[Any]) -> str:
    texts = [str(value) for value in values]
    return " and ".join([", ".join(texts[:-1]), texts[-1]]) if len(texts) > 1 else "".join(texts)


class FilterModule:
    """What Ansible looks for."""

    def filters(self) -> dict[str, Any]:
        """Filters by their names in playbooks."""
        return {
            "cluster_hosts": cluster_hosts,
            "with_variables": with_variables,
            "unconfigured_inventory_problem": unconfigured_inventory_problem,
            "inventory_problems": inventory_problems,
            "machine_problems": machine_problems,
            "cluster_nodes": cluster_nodes,
            "copies": copies,
            "with_folders": with_folders,
            "with_contents": with_contents,
            "change_problems": change_problems,
            "start_problems": start_problems,
            "changes_members": changes_members,
            "moves_half": moves_half,
            "founding_problems": founding_problems,
            "place": _place,
            "cluster_of": cluster_of,
            "unreachable_reason": unreachable_reason,
        }
