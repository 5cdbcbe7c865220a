"""The validated cluster configuration: cluster-wide settings and per-node settings.

`load` reads cluster.yml, whose keys are declared in `paxos_twisted.config.schema`.
"""

import hashlib
import os
from collections.abc import Iterable, Mapping, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import msgspec

from paxos_twisted.apps.registry import find_application
from paxos_twisted.common.address import Address, parse_address, parse_tunnel
from paxos_twisted.common.extras import describe_installation
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.text_input import FileError
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.render import make_config
from paxos_twisted.config.schema import (
    PROFILES,
    AuctionSection,
    ClusterFile,
    NodeSection,
    ReadMode,
    ValidationReport,
    convert_section,
    section_keys,
    settings_field,
)
from paxos_twisted.config.source import ConfigSource, find_base_dir, parse_source, read_source
from paxos_twisted.config.validation import resolve_path, validate
from paxos_twisted.consensus.epaxos.settings import Settings as EPaxosSettings
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.primary_backup.settings import Mode
from paxos_twisted.consensus.primary_backup.settings import Settings as PrimaryBackupSettings
from paxos_twisted.consensus.settings import Settings
from paxos_twisted.protocol.command import MemberInfo
from paxos_twisted.security.credential_files import CERT_DIR_NAME

ENGINE_SETTINGS: Final[dict[str, type[Settings]]] = {
    "multipaxos": Settings,
    "epaxos": EPaxosSettings,
    "primary-backup": PrimaryBackupSettings,
}

MISMATCH_BYTES_MAX: Final = 2000
"""Maximum size of the list of differing settings, which must fit in a handshake frame."""


class ConfigError(Exception):
    """The configuration is invalid. `problems` has one message per error."""

    def __init__(self, problems: Iterable[str]) -> None:
        self.problems = tuple(problems)
        super().__init__("\n".join(self.problems))


class ClusterSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings in cluster.yml that are not specific to one node.

    Only `peer_settings` must be equal on all nodes. docs/configuration.md explains why the others may differ.
    """

    cluster: str
    engine: str
    application: str
    settings: Settings
    snapshot_interval_slots: int
    """The number of slots between snapshots."""
    session_ttl_slots: int
    """The initial number of slots after which an idle session expires."""
    state_quota_mib: int
    """The initial size limit for the application state."""
    members: tuple[tuple[NodeId, str], ...]
    """The ID and configured address of every replica, sorted by ID."""
    reads_use_log: bool = False
    """Whether reads go through the log instead of using ReadIndex. Always true with EPaxos."""

    def digest(self) -> str:
        """Return a hash of `peer_settings` and the addresses as 32 hex digits, for comparing configuration files."""
        return hashlib.sha256(msgspec.json.encode([self.peer_settings, self.members], order="sorted")).hexdigest()[:32]

    def count_tolerated_failures(self, node_count: int) -> int:
        """Return how many of `node_count` members may crash while the others keep serving."""
        needs_quorum = getattr(self.settings, "mode", None) != Mode.NO_PARTITIONS
        return (node_count - 1) // 2 if needs_quorum else node_count - 1

    @property
    def join_settings(self) -> dict[str, str]:
        """The settings that a joining node must share with the members, by configuration key."""
        settings = {"cluster": self.cluster, **self.immutable_settings}
        del settings["nodes"]
        if self.engine == "multipaxos":  # Nodes with different policies could depose each other indefinitely.
            settings["leader_election"] = self.settings.policy
        return settings

    @property
    def peer_settings(self) -> dict[str, str]:
        """The settings that peers compare in the handshake: `join_settings` and the members' IDs."""
        return self.join_settings | {"nodes": self.immutable_settings["nodes"]}

    @property
    def immutable_settings(self) -> dict[str, str]:
        """The settings that must not change during the lifetime of a log.

        With different members, two quorums might not intersect. With a different initial session TTL or quota, a
        replica that replays old slots could reject commands that others executed. [rules 32-36]
        """
        immutable_settings = {
            "engine": self.engine,
            "application": self.application,
            "nodes": ", ".join(str(node) for node, _ in self.members),
            "session_ttl_slots": str(self.session_ttl_slots),
            "state_quota_mib": str(self.state_quota_mib),
        }
        mode = getattr(self.settings, "mode", None)
        return immutable_settings if mode is None else {**immutable_settings, "primary_backup.mode": str(mode)}


def describe_mismatch(node: int, settings: Mapping[str, str], peer: int, peer_settings: Mapping[str, str]) -> str:
    """Return an error message with each key on which two nodes differ, and both values."""
    differences = "; ".join(
        f"{key} is {settings.get(key, 'not set')} on node {node} but {peer_settings.get(key, 'not set')} on node {peer}"
        for key in {**settings, **peer_settings}
        if settings.get(key) != peer_settings.get(key)
    )
    differences = escape_control_chars(differences).encode()[:MISMATCH_BYTES_MAX].decode(errors="ignore")
    return f"settings mismatch: {differences}; use the same values in both configuration files"


class NodeConfig(msgspec.Struct, frozen=True, kw_only=True):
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
    etcd: Address | None = None
    """The advertised address of the etcd API, or None if it is disabled or unknown."""
    etcd_listen: Address | None = None
    """The bind address of the etcd API, if --etcd-listen overrides it."""
    data_dir: Path
    """The absolute path of the data directory."""

    def to_member_info(self, storage_id: str = "") -> MemberInfo:
        """Return the node's advertised addresses in the form that the cluster replicates."""
        return MemberInfo(self.id, str(self.address), str(self.http or ""), storage_id, str(self.etcd or ""))


class Config(msgspec.Struct, frozen=True, kw_only=True):
    """A validated cluster configuration."""

    path: Path
    text: str = ""
    """The file as it was read. Use this instead of opening `path` again, which may be a pipe."""
    profile: str
    shared: ClusterSettings
    nodes: tuple[NodeConfig, ...]
    """The nodes, sorted by ID."""
    tls_enabled: bool = True
    """Whether connections are encrypted and authenticated."""
    tls_extra_names: tuple[str, ...] = ()
    """Additional host names and IP addresses for node certificates."""
    http_anonymous_read: bool = False
    """Whether read-only HTTP endpoints are accessible without authentication."""
    grafana_url: str | None = None
    """The URL of the Grafana server that the web UI links to."""
    bench_metrics_port: int | None = None
    """The port on which benchmark clients export metrics. Nodes ignore it."""
    tunnel: Mapping[Address, Address] = {}
    """The local address through which tools reach each tunneled address. Nodes ignore it."""
    auction: AuctionSection = AuctionSection()
    """The settings for the auction assignments."""
    warnings: tuple[str, ...] = ()
    """Messages about settings that are valid but probably unintended."""

    @property
    def cert_dir(self) -> Path:
        """The certificate directory; see `paxos_twisted.security.identity`."""
        return find_base_dir(self.path) / CERT_DIR_NAME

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

    def node(self, node_id: int) -> NodeConfig:
        """Return the settings of one node.

        Raises:
            ConfigError: The node is not in the configuration.
        """
        for node in self.nodes:
            if node.id == node_id:
                return node
        ids = ", ".join(map(str, self.members))
        raise ConfigError([f"{self.path}: nodes: unknown node {node_id}; expected one of {ids}"])

    def with_node(
        self,
        node_id: int,
        *,
        data_dir: Path | None = None,
        listen: Address | None = None,
        http: Address | None = None,
        etcd_listen: Address | None = None,
    ) -> Config:
        """Return a copy with one node's command-line overrides applied.

        Raises:
            ConfigError: The node is not in the configuration.
        """
        old = self.node(node_id)
        if etcd_listen and not old.etcd:
            raise ConfigError([f"{self.path}: --etcd-listen requires the key etcd for node {node_id}"])
        is_wildcard = http is not None and http.is_wildcard and old.http is not None
        new = NodeConfig(
            id=old.id,
            address=old.address,
            listen=listen or old.listen,
            http=old.http if is_wildcard else http or old.http,
            http_listen=http if is_wildcard else None,
            etcd=old.etcd,
            etcd_listen=etcd_listen,
            data_dir=Path(os.path.abspath(data_dir)) if data_dir else old.data_dir,
        )
        return msgspec.structs.replace(self, nodes=tuple(new if node is old else node for node in self.nodes))

    @property
    def member_infos(self) -> tuple[MemberInfo, ...]:
        """The configured members. Their storage IDs are empty because the file does not record them."""
        return tuple(node.to_member_info() for node in self.nodes)

    def resolve_members(
        self, metadata: NodeMetadata, cached_members: Sequence[MemberInfo] = ()
    ) -> tuple[MemberInfo, ...]:
        """Return the membership that a node should use, or () if a member's address is unknown.

        After the first reconfiguration, the node's `metadata` is authoritative. Until then, the initial members keep
        their cached addresses, because the file may describe a change that is not decided yet. A node also dials
        the addresses in the file, so the members can move without a quorum (see `PeerLink`).
        """
        if metadata.members or not metadata.has_participated:
            return metadata.members or self.member_infos
        ids = [node for node, _ in metadata.initial_members]
        cached = {member.node: member for member in cached_members if member.node in ids}
        resolved_members = cached | {member.node: member for member in self.member_infos if member.node in ids}
        resolved_members |= {node: old for node, old in cached.items() if old.address != resolved_members[node].address}
        return tuple(resolved_members[node] for node in ids) if len(resolved_members) == len(ids) else ()

    def with_members(self, node_id: int, member_infos: Sequence[MemberInfo]) -> Config:
        """Return a copy with the given membership, keeping the local settings of node `node_id`.

        If that node is not a member, the configuration is returned unchanged.
        """
        if all(member.node != node_id for member in member_infos):
            return self
        local_node = self.node(node_id)
        nodes = []
        for member in sorted(member_infos, key=lambda member: member.node):
            address = parse_address(member.address)
            http = parse_address(member.http) if member.http else None
            nodes.append(
                local_node
                if member.node == node_id
                else NodeConfig(
                    id=member.node,
                    address=address,
                    listen=address,
                    http=http,
                    etcd=parse_address(member.etcd) if member.etcd else None,
                    data_dir=local_node.data_dir,
                )
            )
        members = tuple((node.id, str(node.address)) for node in nodes)
        return msgspec.structs.replace(
            self, nodes=tuple(nodes), shared=msgspec.structs.replace(self.shared, members=members)
        )

    def check_node(self, node_id: int) -> None:
        """Check that a node's data directory and dependencies are usable. This must run on the node's host.

        Raises:
            ConfigError: The node is unknown, the etcd extra is missing, or the data directory is unusable.
        """
        node = self.node(node_id)
        if node.etcd and not all(
            find_spec(module) for module in ("hpack", "ngh2", "wsproto", "google", "google.protobuf")
        ):
            raise ConfigError([f"{self.path}: the etcd API needs the etcd extra; {describe_installation('etcd')}"])
        index = self.nodes.index(node)
        prefix = f"{self.path}: data_dir of node {node_id} (nodes[{index}])"
        directory = node.data_dir
        if os.path.lexists(directory):  # Unlike Path.exists, this never raises.
            if not os.path.isdir(directory):
                raise ConfigError([f"{prefix}: {directory} is not a directory"])
            if not os.access(directory, os.R_OK | os.W_OK | os.X_OK):
                raise ConfigError([f"{prefix}: directory {directory} cannot be read and written by this user"])
            return
        # Initialization creates missing directories.
        ancestor = next(path for path in directory.parents if os.path.lexists(path))
        missing = directory.relative_to(ancestor)
        if not os.path.isdir(ancestor):
            raise ConfigError([f"{prefix}: {missing} cannot be created in {ancestor}, which is not a directory"])
        if not os.access(ancestor, os.W_OK | os.X_OK):
            raise ConfigError([f"{prefix}: {missing} cannot be created in {ancestor}: permission denied"])


def load(path: str | os.PathLike[str], as_path: Path | None = None) -> Config:
    """Read and validate a configuration file. Host-specific checks are in `Config.check_node`.

    Args:
        path: The file, which is opened once.
        as_path: Where the file will be installed, for resolving relative paths.

    Raises:
        ConfigError: The file is unreadable or invalid. All errors are reported together.
    """
    try:
        source = read_source(path)
    except FileError as error:
        raise ConfigError([str(error)]) from error
    return _validate_source(source if as_path is None else source._replace(name=str(as_path)))


def parse(text: str, name: str = "cluster.yml") -> Config:
    """Parse and validate a configuration. Relative paths are resolved against the directory of `name`.

    Raises:
        ConfigError: The configuration is invalid. All errors are reported together.
    """
    try:
        source = parse_source(text, name)
    except FileError as error:
        raise ConfigError([str(error)]) from error
    return _validate_source(source)


def _validate_source(source: ConfigSource) -> Config:
    report = ValidationReport(source.name, source.lines)
    file: ClusterFile | None = convert_section(ClusterFile, source.content, (), report)
    config = None if file is None else _build_config(file, source, report)
    if report.errors or config is None:
        raise ConfigError(report.errors)
    return config


def _build_config(file: ClusterFile, source: ConfigSource, report: ValidationReport) -> Config | None:
    """Run cross-field validation and build the configuration, or return None if there are errors."""
    settings = _build_engine_settings(file)
    path = Path(source.name)
    base_dir = find_base_dir(path)
    validate(file, settings, base_dir, report)
    try:
        tunnel = parse_tunnel([forward for forward in file.tunnel or () if forward])  # Others are already reported.
    except ValueError as error:
        report.error(("tunnel",), str(error))
    if report.errors:
        return None
    app = find_application(file.application, base_dir)
    assert app is not None
    nodes = tuple(sorted((_build_node_config(section, base_dir) for section in file.nodes), key=lambda node: node.id))
    read_mode = file.read_mode or (ReadMode.LOG if file.engine == "epaxos" else PROFILES[file.profile].read_mode)
    shared = ClusterSettings(
        cluster=file.cluster,
        engine=file.engine,
        application=app.name,
        settings=settings,
        snapshot_interval_slots=file.snapshot_interval_slots,
        session_ttl_slots=file.session_ttl_slots,
        state_quota_mib=file.state_quota_mib,
        members=tuple((node.id, str(node.address)) for node in nodes),
        reads_use_log=read_mode == ReadMode.LOG,
    )
    return Config(
        path=path,
        text=source.text,
        profile=file.profile,
        shared=shared,
        nodes=nodes,
        tls_enabled=file.security == "tls",
        tls_extra_names=tuple(file.tls_extra_names or ()),
        http_anonymous_read=file.http_anonymous_read,
        grafana_url=file.grafana_url,
        bench_metrics_port=file.bench_metrics_port,
        tunnel=tunnel,
        auction=file.auction,
        warnings=tuple(report.warnings),
    )


def _build_engine_settings(file: ClusterFile) -> Settings:
    """Build the engine's settings from the file, with defaults from the profile."""
    profile = PROFILES[file.profile]
    values: dict[str, Any] = {"alpha": file.alpha or profile.alpha}
    for section in (file.failure_detector, file.timeouts, getattr(file, file.engine.replace("-", "_"))):
        for name, key in section_keys(type(section)).items():
            values[settings_field(name, key)] = getattr(section, name)
    if file.engine == "epaxos":
        values["uses_ring_order"] = values["uses_paper_attributes"] = file.profile == "lab"
    else:
        values["policy"] = file.leader_election or profile.leader_election
    return ENGINE_SETTINGS[file.engine](**values)


def _build_node_config(section: NodeSection, directory: Path) -> NodeConfig:
    return NodeConfig(
        id=NodeId(section.id),
        address=section.address,
        listen=section.address,
        http=section.http,
        etcd=section.etcd,
        data_dir=resolve_path(directory, section.data_dir),
    )


__all__ = [
    "ClusterSettings",
    "Config",
    "ConfigError",
    "NodeConfig",
    "describe_mismatch",
    "load",
    "make_config",
    "parse",
]
