"""The validated cluster configuration: cluster-wide settings and per-node settings.

`load` reads cluster.yml, whose keys are declared in `paxos_twisted.config.schema`.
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
    """The configuration is invalid. `problems` has one message per error."""

    def __init__(self, problems: Iterable[str]) -> None:
        self.problems = tuple(problems)
        super().__init__("\n".join(self.problems))


class Shared(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Settings that must be identical on all nodes. Peers with different settings reject each other.

    Give new fields a default. Defaults are omitted from the digest, so existing clusters keep theirs.
    """

    cluster: str
    engine: str
    application: str
    settings: Settings
    snapshot_every: int
    """The number of slots between snapshots."""
    session_expiry: int
    """The number of slots after which an idle session expires."""
    state_mib: int
    """The size limit for the application state."""
    members: tuple[tuple[NodeId, str], ...]
    """The ID and configured address of every replica, sorted by ID."""
    reads_take_slots: bool = False
    """Whether reads go through the log instead of using ReadIndex. Always true with EPaxos."""

    def digest(self) -> str:
        """Return a hash of these settings as 32 hex digits, which peers compare in the handshake."""
        everything = msgspec.to_builtins(self)
        del everything["settings"]["limits"]  # Limits are fixed for each release.
        text = msgspec.json.encode(everything, order="sorted")
        return hashlib.sha256(b"paxos-twisted settings 1\n" + text).hexdigest()[:32]

    def digest_without_members(self) -> str:
        """Return the digest that a joining node must match, since its configured membership differs."""
        return msgspec.structs.replace(self, members=()).digest()

    @property
    def terms(self) -> dict[str, str]:
        """The settings that must not change during the lifetime of a log.

        With different members, two quorums might not intersect. With a different session TTL or quota, a replica that
        replays old slots could reject commands that others executed. [rules 32-36]
        """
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
    """The settings of one node."""

    id: NodeId
    address: Address
    """The address advertised to peers and clients."""
    listen: Address
    """The bind address, which is `address` unless overridden by --listen."""
    http: Address | None
    """The advertised HTTP address, or None if HTTP is disabled."""
    http_listen: Address | None = None
    """The HTTP bind address, if --http specifies a wildcard. `http` is still the advertised address."""
    data_dir: Path
    """The absolute path of the data directory."""


class Config(msgspec.Struct, frozen=True, kw_only=True):
    """A validated cluster configuration."""

    path: Path
    profile: str
    shared: Shared
    nodes: tuple[Node, ...]
    """The nodes, sorted by ID."""
    is_encrypted: bool = True
    """Whether connections are encrypted and authenticated."""
    has_open_pages: bool = False
    """Whether read-only HTTP endpoints are accessible without authentication."""
    warnings: tuple[str, ...] = ()
    """Messages about settings that are valid but probably unintended."""

    def effective(self, node_id: int | None = None) -> str:
        """Render the configuration as YAML, including all defaults."""
        return effective(self, node_id)

    @property
    def certs(self) -> Path:
        """The certificate directory; see `paxos_twisted.security.identity`."""
        return Path(os.path.abspath(self.path)).parent / FOLDER

    @property
    def settings(self) -> Settings:
        """The consensus engine's settings."""
        return self.shared.settings

    @property
    def members(self) -> tuple[NodeId, ...]:
        """The IDs of all nodes, in ascending order."""
        return tuple(node.id for node in self.nodes)

    @property
    def addresses(self) -> dict[NodeId, str]:
        """Each node's host:port, for redirects and peer connections."""
        return {node.id: str(node.address) for node in self.nodes}

    def node(self, node_id: int) -> Node:
        """Return the settings of one node.

        Raises:
            ConfigError: The node is not in the configuration.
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
        """Return a copy with one node's command-line overrides applied.

        Raises:
            ConfigError: The node is not in the configuration.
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
        """The configured members. Their storage IDs are empty because the file does not record them."""
        return tuple(Seat(node.id, str(node.address), str(node.http or ""), "") for node in self.nodes)

    def seats_of(self, node_id: int, standing: Standing, noted: Sequence[Seat] = ()) -> tuple[Seat, ...]:
        """Return the membership that a node should use, or () if a member's address is unknown.

        After the first reconfiguration, the node's `metadata` is authoritative. Until then, the initial members keep
        their cached addresses, because the file may describe a change that is not decided yet. If the file moves a
        majority, the rest could not decide that change, so the moved nodes follow the file. If it moves exactly half of
        the nodes, all nodes follow the file.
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
        """Return a copy with the given membership, keeping the local settings of node `node_id`.

        If that node is not a member, the configuration is returned unchanged.
        """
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
        """Check that a node's data directory is usable. This must run on the node's host.

        Raises:
            ConfigError: The node is unknown, or its data directory cannot be created or accessed.
        """
        node = self.node(node_id)
        index = self.nodes.index(node)
        where = f"{self.path}: data_dir of node {node_id} (nodes[{index}])"
        folder = node.data_dir
        if os.path.lexists(folder):  # Unlike Path.exists, this never raises.
            if not os.path.isdir(folder):
                raise ConfigError([f"{where}: {folder} is not a directory"])
            if not os.access(folder, os.R_OK | os.W_OK | os.X_OK):
                raise ConfigError([f"{where}: directory {folder} cannot be read and written by this user"])
            return
        # Initialization creates missing directories.
        above = next(path for path in folder.parents if os.path.lexists(path))
        missing = folder.relative_to(above)
        if not os.path.isdir(above):
            raise ConfigError([f"{where}: {missing} cannot be created in {above}, which is not a directory"])
        if not os.access(above, os.W_OK | os.X_OK):
            raise ConfigError([f"{where}: {missing} cannot be created in {above}: no permission to write there"])


def load(path: str | os.PathLike[str]) -> Config:
    """Read and validate a configuration file. Host-specific checks are in `Config.check_node`.

    Raises:
        ConfigError: The file is unreadable or invalid. All errors are reported together.
    """
    name = os.fspath(path)
    try:
        with open(name, "rb") as file:
            data = file.read(CONFIG_BYTES_MAX + 1)
    except OSError as error:
        raise ConfigError([f"{name}: cannot be read: {error.strerror or error}"]) from error
    except ValueError as error:  # The path contains a NUL byte.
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
    """Parse and validate a configuration. Relative paths are resolved against the directory of `name`.

    Raises:
        ConfigError: The configuration is invalid. All errors are reported together.
    """
    try:
        value, lines = parse_yaml(text)
    except YamlError as error:
        raise ConfigError([f"{name}:{error.line}: {error.text}"]) from error
    if value is None:
        raise ConfigError([f"{name}: the file is empty; docs/configuration.md shows an example"])
    if not (isinstance(value, dict) and value.keys() & set(ClusterFile.__struct_fields__)):
        # The file could be a private key, so do not quote its contents.
        raise ConfigError([f"{name}: this is no cluster configuration; docs/configuration.md shows an example"])
    report = Report(name, lines)
    file: ClusterFile | None = fit(ClusterFile, value, (), report)
    config = None if file is None else _checked(file, Path(os.path.abspath(name)), name, report)
    if report.errors or config is None:
        raise ConfigError(report.errors)
    return config


def _checked(file: ClusterFile, path: Path, name: str, report: Report) -> Config | None:
    """Run cross-field validation and build the configuration, or return None if there are errors."""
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
    """Build the engine's settings from the file, with defaults from the profile."""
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
