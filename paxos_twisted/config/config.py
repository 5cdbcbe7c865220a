"""The configuration of a cluster, checked: what must be equal on all nodes, and what belongs to one node.

`load` reads cluster.yml; `paxos_twisted.config.schema` knows its shape, `docs/configuration.md` explains every
key.
"""

import hashlib
import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from paxos_twisted.apps.registry import find
from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.common.limits import CONFIG_BYTES_MAX
from paxos_twisted.common.parsing import Duration
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.render import effective, make_config
from paxos_twisted.config.schema import PROFILES, ClusterFile, NodeSection, Report, fit, keys_of
from paxos_twisted.config.validation import check, resolved
from paxos_twisted.config.yaml_loader import YamlError, parse_yaml
from paxos_twisted.consensus.epaxos.settings import Settings as EPaxosSettings
from paxos_twisted.consensus.node_metadata import Standing
from paxos_twisted.consensus.primary_backup.settings import Settings as PrimaryBackupSettings
from paxos_twisted.consensus.settings import Settings
from paxos_twisted.protocol.command import Seat
from paxos_twisted.security.identity import FOLDER

ENGINE_SETTINGS: Final[dict[str, type[Settings]]] = {
    "multipaxos": Settings,
    "epaxos": EPaxosSettings,
    "primary-backup": PrimaryBackupSettings,
}


class ConfigError(Exception):
    """The configuration cannot be used. `problems` holds one sentence for each thing that is wrong."""

    def __init__(self, problems: Iterable[str]) -> None:
        self.problems = tuple(problems)
        super().__init__("\n".join(self.problems))


class Shared(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What must be equal on all nodes. Nodes that differ in it refuse each other.

    What has a default here came later: a cluster that does not use it keeps its digest.
    """

    cluster: str
    engine: str
    application: str
    settings: Settings
    snapshot_every: int
    """Slots between two snapshots."""
    session_expiry: int
    """Slots of silence after which a session goes."""
    state_mib: int
    """What the application's state may count for."""
    members: tuple[tuple[NodeId, str], ...]
    """Every replica and its address as written in the file, by id."""
    reads_take_slots: bool = False
    """Reads are commands like others, as the lab counts them. EPaxos knows no other way."""

    def digest(self) -> str:
        """32 hexadecimal digits that are equal exactly when everything in here is, for the handshake of peers."""
        everything = msgspec.to_builtins(self)
        del everything["settings"]["limits"]  # the same in all nodes of one version
        text = msgspec.json.encode(everything, order="sorted")
        return hashlib.sha256(b"paxos-twisted settings 1\n" + text).hexdigest()[:32]

    def digest_without_members(self) -> str:
        """What a new node has to agree with: its file names other nodes than the cluster has."""
        return msgspec.structs.replace(self, members=()).digest()

    @property
    def terms(self) -> dict[str, str]:
        """What must be as it was when the log began. With other members two quorums need not meet; with another expiry
        or quota replicas that apply old slots again would refuse what others have executed. [rules 32-36]"""
        terms = {
            "engine": self.engine,
            "application": self.application,
            "nodes": ", ".join(str(node) for node, _ in self.members),
            "session_expiry": str(self.session_expiry),
            "state_mib": str(self.state_mib),
        }
        mode = getattr(self.settings, "mode", None)
        return terms if mode is None else {**terms, "primary_backup.mode": mode}


class Node(msgspec.Struct, frozen=True, kw_only=True):
    """What belongs to one node."""

    id: NodeId
    address: Address
    """Where peers and clients connect to."""
    listen: Address
    """Where the node listens: `address`, unless --listen says otherwise."""
    http: Address | None
    """Where it answers HTTP; None: nowhere."""
    http_listen: Address | None = None
    """Where it listens for HTTP instead, if --http names all interfaces. Others still use `http`."""
    data_dir: Path
    """Absolute."""


class Config(msgspec.Struct, frozen=True, kw_only=True):
    """A configuration that may be used."""

    path: Path
    profile: str
    shared: Shared
    nodes: tuple[Node, ...]
    """By id."""
    is_encrypted: bool = True
    """Connections are, and everybody proves who he is."""
    has_open_pages: bool = False
    """Those that only show something answer everybody nevertheless."""
    bench_metrics_port: int | None = None
    """The port on which benchmark clients export metrics. Nodes ignore it."""
    warnings: tuple[str, ...] = ()
    """What works but is probably not meant so."""

    def effective(self, node_id: int | None = None) -> str:
        """The configuration as YAML with every default written out, see `effective`."""
        return effective(self, node_id)

    @property
    def certs(self) -> Path:
        """The folder of certificates, see `paxos_twisted.security.identity`."""
        return Path(os.path.abspath(self.path)).parent / FOLDER

    @property
    def settings(self) -> Settings:
        """What the engine is told."""
        return self.shared.settings

    @property
    def members(self) -> tuple[NodeId, ...]:
        """The ids of all nodes, ascending."""
        return tuple(node.id for node in self.nodes)

    @property
    def addresses(self) -> dict[NodeId, str]:
        """host:port of every node, for redirects and peer links."""
        return {node.id: str(node.address) for node in self.nodes}

    def node(self, node_id: int) -> Node:
        """The node with this id.

        Raises:
            ConfigError: there is none.
        """
        for node in self.nodes:
            if node.id == node_id:
                return node
        ids = ", ".join(map(str, self.members))
        raise ConfigError([f"{self.path}: nodes: there is no node {node_id}; the file has {ids}"])

    def with_node(
        self,
        node_id: int,
        *,
        data_dir: Path | None = None,
        listen: Address | None = None,
        http: Address | None = None,
    ) -> "Config":
        """The same configuration with other values for one node, as given on its command line.

        Raises:
            ConfigError: there is no such node.
        """
        old = self.node(node_id)
        is_everywhere = http is not None and http.is_wildcard and old.http is not None
        new = Node(
            id=old.id,
            address=old.address,
            listen=listen or old.listen,
            http=old.http if is_everywhere else http or old.http,
            http_listen=http if is_everywhere else None,
            data_dir=Path(os.path.abspath(data_dir)) if data_dir else old.data_dir,
        )
        return msgspec.structs.replace(self, nodes=tuple(new if node is old else node for node in self.nodes))

    @property
    def seats(self) -> tuple[Seat, ...]:
        """Where the nodes are. A configuration does not know their data directories."""
        return tuple(Seat(node.id, str(node.address), str(node.http or ""), "") for node in self.nodes)

    def seats_of(self, node_id: int, standing: Standing, noted: Sequence[Seat] = ()) -> tuple[Seat, ...]:
        """The members that a node goes by. `standing`: of its data directory. Empty: an address is unknown.

        Until the first seal these are the founders, at their `noted` addresses: the file may be ahead of a change. But
        if it moves so many that the rest could not decide the change, those that move go by the file. If it moves
        exactly half of them, all do.
        """
        if standing.seats or not standing.has_taken_part:
            return standing.seats or self.seats
        ids = [node for node, _ in standing.founders]
        old = {seat.node: seat for seat in noted if seat.node in ids}
        known = old | {seat.node: seat for seat in self.seats if seat.node in ids}
        moved = {node: seat for node, seat in old.items() if seat.address != known[node].address}
        if not (2 * len(moved) == len(ids) or (2 * len(moved) > len(ids) and node_id in moved)):
            known |= moved
        return tuple(known[node] for node in ids) if len(known) == len(ids) else ()

    def with_seats(self, node_id: int, seats: Sequence[Seat]) -> "Config":
        """The same configuration with other members, as the cluster has decided. What only node `node_id` needs to know
        of itself stays. If it is none of them, nothing changes."""
        if all(seat.node != node_id for seat in seats):
            return self
        own = self.node(node_id)
        nodes = []
        for seat in sorted(seats, key=lambda seat: seat.node):
            address = parse_address(seat.address)
            http = parse_address(seat.http) if seat.http else None
            nodes.append(
                own
                if seat.node == node_id
                else Node(id=seat.node, address=address, listen=address, http=http, data_dir=own.data_dir)
            )
        members = tuple((node.id, str(node.address)) for node in nodes)
        return msgspec.structs.replace(
            self, nodes=tuple(nodes), shared=msgspec.structs.replace(self.shared, members=members)
        )

    def check_node(self, node_id: int) -> None:
        """Check what only the machine of this node can know: its directories.

        Raises:
            ConfigError: there is no such node, or its data directory cannot be made or used.
        """
        node = self.node(node_id)
        index = self.nodes.index(node)
        where = f"{self.path}: data_dir of node {node_id} (nodes[{index}])"
        folder = node.data_dir
        if os.path.lexists(folder):  # unlike Path.exists it never raises
            if not os.path.isdir(folder):
                raise ConfigError([f"{where}: {folder} is not a directory"])
            if not os.access(folder, os.R_OK | os.W_OK | os.X_OK):
                raise ConfigError([f"{where}: directory {folder} cannot be read and written by this user"])
            return
        above = next(path for path in folder.parents if os.path.lexists(path))  # the first start makes what is missing
        missing = folder.relative_to(above)
        if not os.path.isdir(above):
            raise ConfigError([f"{where}: {missing} cannot be created in {above}, which is not a directory"])
        if not os.access(above, os.W_OK | os.X_OK):
            raise ConfigError([f"{where}: {missing} cannot be created in {above}: no permission to write there"])


def load(path: str | os.PathLike[str]) -> Config:
    """Read and check a cluster configuration, the same way on every machine (see `Config.check_node` for the rest).

    Raises:
        ConfigError: with all problems that were found.
    """
    name = os.fspath(path)
    try:
        with open(name, "rb") as file:
            data = file.read(CONFIG_BYTES_MAX + 1)
    except OSError as error:
        raise ConfigError([f"{name}: cannot be read: {error.strerror or error}"]) from error
    except ValueError as error:  # a zero byte in the name
        raise ConfigError([f"{name!r}: cannot be read: {error}"]) from error
    if len(data) > CONFIG_BYTES_MAX:
        raise ConfigError([f"{name}: longer than {CONFIG_BYTES_MAX} bytes; this is no cluster configuration"])
    try:
        text = data.decode()
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ConfigError([f"{name}:{line}: not UTF-8 text"]) from error
    return parse(text, name)


def parse(text: str, name: str = "cluster.yml") -> Config:
    """Check a configuration given as text; `name` is the file that it stands for: relative paths start there.

    Raises:
        ConfigError: with all problems that were found.
    """
    try:
        value, lines = parse_yaml(text)
    except YamlError as error:
        raise ConfigError([f"{name}:{error.line}: {error.text}"]) from error
    if value is None:
        raise ConfigError([f"{name}: the file is empty; docs/configuration.md shows an example"])
    if not (isinstance(value, dict) and value.keys() & set(ClusterFile.__struct_fields__)):
        # Perhaps the file with a key: nothing of it may be quoted.
        raise ConfigError([f"{name}: this is no cluster configuration; docs/configuration.md shows an example"])
    report = Report(name, lines)
    file: ClusterFile | None = fit(ClusterFile, value, (), report)
    config = None if file is None else _checked(file, Path(os.path.abspath(name)), name, report)
    if report.errors or config is None:
        raise ConfigError(report.errors)
    return config


def _checked(file: ClusterFile, path: Path, name: str, report: Report) -> Config | None:
    """The configuration, if its values go together; None after a report."""
    settings = _settings(file)
    check(file, settings, path.parent, report)
    if report.errors:
        return None
    app = find(file.application, path.parent)
    assert app is not None
    nodes = tuple(sorted((_node(section, path.parent) for section in file.nodes), key=lambda node: node.id))
    do_reads_take_slots = file.reads_take_slots
    if do_reads_take_slots is None:
        do_reads_take_slots = file.engine == "epaxos" or PROFILES[file.profile].reads_take_slots
    shared = Shared(
        cluster=file.cluster,
        engine=file.engine,
        application=app.name,
        settings=settings,
        snapshot_every=file.snapshot_every,
        session_expiry=file.session_expiry,
        state_mib=file.state_mib,
        members=tuple((node.id, str(node.address)) for node in nodes),
        reads_take_slots=do_reads_take_slots,
    )
    return Config(
        path=Path(name),
        profile=file.profile,
        shared=shared,
        nodes=nodes,
        is_encrypted=file.security == "tls",
        has_open_pages=file.pages == "open",
        bench_metrics_port=file.bench_metrics_port,
        warnings=tuple(report.warnings),
    )


def _settings(file: ClusterFile) -> Settings:
    """What the engine is told: the keys of its sections, under the same names; a duration is called NAME_ms there."""
    told: dict[str, Any] = {"alpha": file.alpha}
    for section in (file.detector, file.timeouts, getattr(file, file.engine.replace("-", "_"))):
        for name, key in keys_of(type(section)).items():
            told[f"{name}_ms" if key.kind is Duration else name] = getattr(section, name)
    if file.engine == "epaxos":  # it has no leader: no policy for choosing one
        del told["policy"]
    profile = PROFILES[file.profile]
    told = {name: getattr(profile, name) if value is None else value for name, value in told.items()}
    return ENGINE_SETTINGS[file.engine](**told)


def _node(section: NodeSection, folder: Path) -> Node:
    return Node(
        id=NodeId(section.id),
        address=section.address,
        listen=section.address,
        http=section.http,
        data_dir=resolved(folder, section.data_dir),
    )


__all__ = ["Config", "ConfigError", "Node", "Shared", "load", "make_config", "parse"]
