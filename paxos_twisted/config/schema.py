"""The schema of cluster.yml, and conversion of parsed YAML to typed sections.

All errors are collected, each with its file, line and key. Cross-field checks are in `paxos_twisted.config.validation`.
"""

import re
from collections.abc import Callable
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin

import msgspec
from msgspec import Meta

from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.common.limits import (
    ALPHA_MAX,
    LIMITS,
    NODE_ID_MAX,
    SESSION_TTL_SLOTS_MAX,
    SNAPSHOT_INTERVAL_SLOTS_MAX,
    SNAPSHOT_INTERVAL_SLOTS_MIN,
    STATE_QUOTA_MIB_MAX,
)
from paxos_twisted.common.parsing import Duration, did_you_mean, parse_duration
from paxos_twisted.common.sanitize import quote_value
from paxos_twisted.common.types import EngineName, Label
from paxos_twisted.config.yaml_loader import KeyPath, YamlValue, format_key_path
from paxos_twisted.consensus.epaxos.settings import Settings as EPaxosSettings
from paxos_twisted.consensus.settings import ElectionMode, Settings

_DEFAULTS = Settings()
_EPAXOS_DEFAULTS = EPaxosSettings()
_DETECTOR_FIELDS: Final = {"heartbeat_interval": "heartbeat_ms", "timeout": "delay_ms", "timeout_increment": "delta_ms"}


class FailureDetectorSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Failure detector settings."""

    heartbeat_interval: Annotated[Duration, "Time between heartbeats."] = Duration(_DEFAULTS.heartbeat_ms)
    timeout: Annotated[
        Duration, "Time without a message after which a peer is suspected. A crashed process is detected immediately."
    ] = Duration(_DEFAULTS.delay_ms)
    timeout_increment: Annotated[
        Duration,
        "Amount added to the timeout when a suspected peer responds again, until it has doubled. May be `0ms`.",
    ] = Duration(_DEFAULTS.delta_ms)


class TimeoutsSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Engine retry and disk timeouts."""

    phase1: Annotated[Duration, "Time after which a candidate without a quorum retries phase 1."] = Duration(
        _DEFAULTS.phase1_ms
    )
    phase2: Annotated[Duration, "Time after which an unacknowledged Accept is retransmitted."] = Duration(
        _DEFAULTS.phase2_ms
    )
    catch_up: Annotated[Duration, "Time after which a lagging node requests missing slots from another peer."] = (
        Duration(_DEFAULTS.catch_up_ms)
    )
    disk_slow: Annotated[
        Duration, "Minimum time without a completed write after which a disk is [stalled](engines.md#impaired-nodes)."
    ] = Duration(_DEFAULTS.disk_slow_ms)


class MultiPaxosSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Settings specific to the Multi-Paxos engine."""

    thrifty: Annotated[
        bool, "Under load, send Accepts to a quorum only, and update the other nodes up to 100 ms later."
    ] = _DEFAULTS.thrifty


class EPaxosSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Settings specific to the EPaxos engine."""

    thrifty: Annotated[bool, "Send requests to the [nearest quorum](engines.md#thrifty-quorums) only."] = (
        _EPAXOS_DEFAULTS.thrifty
    )
    retransmit_timeout: Annotated[Duration, "Time to wait for a quorum before retransmitting to all replicas."] = (
        Duration(_EPAXOS_DEFAULTS.retransmit_timeout_ms)
    )
    recovery_timeout: Annotated[
        Duration,
        "Time before a live replica's uncommitted instance is fetched, and later recovered.",
    ] = Duration(_EPAXOS_DEFAULTS.recovery_timeout_ms)
    execution_stall_timeout: Annotated[
        Duration, "Time a committed instance may wait to execute before new commands on its keys are throttled."
    ] = Duration(_EPAXOS_DEFAULTS.execution_stall_timeout_ms)


class PrimaryBackupSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Settings specific to the primary-backup engine."""

    mode: Annotated[
        Literal["safe", "no-partitions"],
        "`no-partitions` changes views without a quorum; see the [warning](engines.md#no-partitions-mode).",
    ] = "safe"


class AuctionSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Settings for the auction assignments."""

    duration: Annotated[Duration, "Length of an auction that a new cluster opens by itself."] | None = None
    service_address: Annotated[Address, "The default for `paxosnode --service-address`."] | None = None


class NodeSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An entry in the `nodes` list."""

    id: Annotated[int, Meta(ge=1, le=NODE_ID_MAX), f"Permanent node ID, from 1 to {NODE_ID_MAX}."]
    address: Annotated[Address, "`host:port` for clients and other nodes."]
    http: Annotated[Address, "`host:port` for `/metrics`, `/status`, `/readyz`, `/livez` and `paxosctl`."] | None = None
    etcd: Annotated[Address, "`host:port` for etcd clients. It requires `application: etcd`."] | None = None
    data_dir: Annotated[str, "Directory for the node's log and snapshots. `paxosnode --init` creates it."]


class ClusterFile(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The top level of cluster.yml. String annotations become the configuration reference."""

    cluster: Annotated[
        str,
        Meta(
            pattern="^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$",
            description="up to 63 letters, digits, '.', '_' and '-', starting with a letter or digit",
        ),
        "Name of the cluster. Nodes and clients of other clusters are rejected.",
    ]
    application: Annotated[str, "`bank`, `kv`, `chat`, `auction`, `etcd`, or [your own](new-application.md)."]
    engine: Annotated[EngineName, "`multipaxos`, `epaxos` or `primary-backup`: see [engines](engines.md)."] = (
        "multipaxos"
    )
    nodes: Annotated[list[NodeSection], "List of 1, 3, 5, 7 or 9 nodes. `primary-backup` also allows 2, 4, 6 or 8."]
    security: Annotated[
        Literal["tls", "plaintext"],
        "`tls` encrypts connections and authenticates both sides with [certificates](security.md#certificates). "
        "`plaintext` disables encryption, authentication and authorization.",
    ] = "tls"
    tls_extra_names: (
        Annotated[
            list[str],
            "Additional host names and IP addresses for node certificates, such as that of a load balancer.",
        ]
        | None
    ) = None
    http_anonymous_read: Annotated[
        bool, "Allow unauthenticated access to the read-only [HTTP endpoints](security.md), including over plain HTTP."
    ] = False
    profile: Annotated[
        Literal["default", "lab"],
        "`lab` selects the course's defaults: `alpha: 1`, `leader_election: monarchical` and `read_mode: log`. "
        "With EPaxos, it selects thrifty quorums by node ID, and starts with the paper's `deps` and `seq`. "
        "With the chat, each node logs what it decides.",
    ] = "default"
    alpha: (
        Annotated[
            int,
            Meta(ge=1, le=ALPHA_MAX),
            "Pipeline window: the maximum number of slots in flight beyond the decided prefix.",
        ]
        | None
    ) = None
    leader_election: (
        Annotated[
            Literal["sticky", "monarchical"],
            "`sticky` keeps a working leader. `monarchical` elects the live node with the highest ID.",
        ]
        | None
    ) = None
    read_mode: (
        Annotated[
            Literal["read-index", "log"],
            "`read-index` serves reads without a log slot. `log` orders them like writes, as `epaxos` always does.",
        ]
        | None
    ) = None
    snapshot_interval_slots: Annotated[
        int,
        Meta(ge=SNAPSHOT_INTERVAL_SLOTS_MIN, le=SNAPSHOT_INTERVAL_SLOTS_MAX),
        "Number of slots between snapshots. A state over 96 MiB extends it, and slow commands shorten it.",
    ] = 100_000
    session_ttl_slots: Annotated[
        int, Meta(ge=1, le=SESSION_TTL_SLOTS_MAX), "Initial number of slots after which an idle client session expires."
    ] = 10_000_000
    state_quota_mib: Annotated[
        int,
        Meta(ge=1, le=STATE_QUOTA_MIB_MAX),
        "Initial size limit for the application state, in MiB. Above it, only reads and deletes are accepted.",
    ] = int(LIMITS.state_quota_mib)
    grafana_url: (
        Annotated[
            str,
            Meta(pattern=r"^https?://[^\s<>]+$", description="an http:// or https:// URL"),
            "URL of the Grafana server that the web UI links to.",
        ]
        | None
    ) = None
    bench_metrics_port: (
        Annotated[
            int,
            Meta(ge=1, le=65535),
            "Port on which `--bench` exports client metrics, unless `--metrics-port` is given. Nodes ignore it.",
        ]
        | None
    ) = None
    tunnel: (
        Annotated[
            list[str],
            "Ports of an [SSH tunnel](deployment.md#jump-hosts-and-tunnels), each as `local-port:host:port`. Clients "
            "and `paxosctl` connect to the local port instead of that address. Nodes ignore it.",
        ]
        | None
    ) = None
    failure_detector: FailureDetectorSection = FailureDetectorSection()
    timeouts: TimeoutsSection = TimeoutsSection()
    multipaxos: MultiPaxosSection = MultiPaxosSection()
    epaxos: EPaxosSection = EPaxosSection()
    primary_backup: PrimaryBackupSection = PrimaryBackupSection()
    auction: AuctionSection = AuctionSection()


class ReadMode(Label):
    """How linearizable reads are served."""

    READ_INDEX = "read-index"
    LOG = "log"


class Profile(msgspec.Struct, frozen=True, kw_only=True):
    """Defaults for the keys that a file leaves unset."""

    alpha: int
    leader_election: ElectionMode
    read_mode: ReadMode


PROFILES: Final = {
    "default": Profile(alpha=_DEFAULTS.alpha, leader_election=_DEFAULTS.policy, read_mode=ReadMode.READ_INDEX),
    "lab": Profile(alpha=1, leader_election=ElectionMode.MONARCHICAL, read_mode=ReadMode.LOG),
}


class KeySpec(msgspec.Struct, frozen=True):
    """The declaration of one configuration key."""

    value_type: Any
    """The key's type, with None removed from a union."""
    constraints: Meta
    description: str
    """The text for the configuration reference, or "" for a section."""
    default: Any
    """The default value, or None if the key has none or the profile supplies it."""
    is_required: bool


def section_keys(section: type[msgspec.Struct]) -> dict[str, KeySpec]:
    """Return a section's key declarations by name, in declaration order."""
    specs = {}
    for field in msgspec.structs.fields(section):
        value_type, *annotations = _split_annotated(_without_none(field.type))
        constraints = next((annotation for annotation in annotations if isinstance(annotation, Meta)), Meta())
        description = next((annotation for annotation in annotations if isinstance(annotation, str)), "")
        default = None if field.required else field.default
        specs[field.name] = KeySpec(value_type, constraints, description, default, field.required)
    return specs


def settings_field(name: str, key: KeySpec) -> str:
    """Return the name of the engine settings field that stores a section's key."""
    return _DETECTOR_FIELDS.get(name, f"{name}_ms") if key.value_type is Duration else name


def _split_annotated(value_type: Any) -> tuple[Any, ...]:
    return get_args(value_type) if get_origin(value_type) is Annotated else (value_type,)


def _without_none(value_type: Any) -> Any:
    if get_origin(value_type) is Union:
        (value_type,) = (member for member in get_args(value_type) if member is not type(None))
    return value_type


class ValidationReport:
    """The errors and warnings found in one configuration file."""

    def __init__(self, name: str, lines: dict[KeyPath, int]) -> None:
        self.name = name
        self.lines = lines
        self._errors: list[tuple[int, str]] = []
        self._invalid_paths: set[KeyPath] = set()
        self.warnings: list[str] = []

    def error(self, key_path: KeyPath, text: str) -> None:
        """Record that the value at `key_path` is invalid or missing."""
        self._errors.append(self._format_entry(key_path, text))
        self._invalid_paths.add(key_path)

    def has_error(self, key_path: KeyPath) -> bool:
        """Return whether an error was recorded for exactly this path."""
        return key_path in self._invalid_paths

    def warn(self, key_path: KeyPath, text: str) -> None:
        """Record that the value at `key_path` is valid but probably unintended."""
        self.warnings.append(self._format_entry(key_path, text)[1])

    @property
    def errors(self) -> list[str]:
        """The error messages, sorted by line number."""
        return [text for _, text in sorted(self._errors, key=lambda entry: entry[0])]

    def _format_entry(self, key_path: KeyPath, text: str) -> tuple[int, str]:
        ancestor = key_path
        while ancestor and ancestor not in self.lines:
            ancestor = ancestor[:-1]
        line = self.lines.get(ancestor, 1)
        key = format_key_path(key_path)
        return line, f"{self.name}:{line}: {key}: {text}" if key else f"{self.name}:{line}: {text}"


def convert_section(value_type: type[Any], value: YamlValue, key_path: KeyPath, report: ValidationReport) -> Any:
    """Convert a parsed mapping to a section, recording errors in `report`.

    So that validation can continue, an invalid value is replaced by its default, or by an empty value if it is a
    required string or list. Returns None if no such replacement exists.
    """
    if not isinstance(value, dict):
        report.error(
            key_path,
            f"{quote_value(value)} is not a mapping" if value is not None else "expected a mapping, got no value",
        )
        return None
    keys = section_keys(value_type)
    for name in value:
        if name not in keys:
            report.error((*key_path, name), f"unknown key{did_you_mean(name, keys) or _format_choices(keys)}")
    values: dict[str, Any] = {}
    for name, key in keys.items():
        child_path = (*key_path, name)
        if name in value:
            result = _convert_value(key, value[name], child_path, report)
            if result is not None:
                values[name] = result
                continue
        elif key.is_required:
            report.error(child_path, "required key is missing")
        if key.is_required:
            replacement: Any = "" if key.value_type is str else [] if get_origin(key.value_type) is list else None
            if replacement is None:
                return None
            values[name] = replacement
    return value_type(**values)


def _convert_value(key: KeySpec, value: YamlValue, key_path: KeyPath, report: ValidationReport) -> Any:
    """Convert a value to the key's type, or record an error and return None."""
    if value is None:
        report.error(key_path, "missing value; set one or remove the key")
        return None
    value_type = key.value_type
    if get_origin(value_type) is list:
        if not isinstance(value, list):
            report.error(key_path, f"{quote_value(value)} is not a list")
            return None
        (item_type,) = get_args(value_type)
        if item_type is str:
            item_key = msgspec.structs.replace(key, value_type=str)
            return [_convert_value(item_key, item, (*key_path, index), report) for index, item in enumerate(value)]
        return [convert_section(item_type, item, (*key_path, index), report) for index, item in enumerate(value)]
    if isinstance(value_type, type) and issubclass(value_type, msgspec.Struct):
        return convert_section(value_type, value, key_path, report)
    try:
        if value_type in _PARSERS:
            return _PARSERS[value_type](value)
        if get_origin(value_type) is Literal:
            return parse_choice(value, get_args(value_type))
        return _parse_int(value, key.constraints) if value_type is int else _parse_string(value, key.constraints)
    except ValueError as error:
        report.error(key_path, str(error))
        return None


def parse_choice(value: YamlValue, choices: tuple[str, ...]) -> str:
    """Return `value` if it is one of `choices`.

    Raises:
        ValueError: It is not. The message suggests a close match or lists the choices.
    """
    if isinstance(value, str) and value in choices:
        return value
    hint = did_you_mean(value, choices) if isinstance(value, str) else ""
    raise ValueError(f"{quote_value(value)} is not a valid choice{hint or _format_choices(choices)}")


def _parse_bool(value: object) -> bool:
    if not isinstance(value, bool):
        raise ValueError(f"{quote_value(value)} is neither true nor false")
    return value


def _parse_int(value: YamlValue, constraints: Meta) -> int:
    if isinstance(value, bool) or not isinstance(value, int):
        raise ValueError(f"{quote_value(value)} is not an integer")
    minimum, maximum = constraints.ge, constraints.le
    assert minimum is not None and maximum is not None, "integer keys must declare bounds"
    if not minimum <= value <= maximum:
        raise ValueError(f"{value} must be between {minimum} and {maximum}")
    return value


def _parse_string(value: YamlValue, constraints: Meta) -> str:
    if not isinstance(value, str):
        # The message omits the value, because it may differ from what the file says: `007` has become 7.
        kind = {bool: "a Boolean", list: "a list", dict: "a mapping"}.get(type(value), "a number")
        raise ValueError(f"expected a string, but YAML reads this as {kind}; put it in quotes")
    if not value.strip():
        raise ValueError("must not be empty")
    if any(not char.isprintable() for char in value):
        raise ValueError(f"{quote_value(value)} contains unprintable characters")
    if constraints.pattern and not re.fullmatch(constraints.pattern, value):
        raise ValueError(f"{quote_value(value)} is invalid; use {constraints.description}")
    return value


_PARSERS: dict[Any, Callable[[object], object]] = {Duration: parse_duration, Address: parse_address, bool: _parse_bool}


def _format_choices(choices: Any) -> str:
    return "; expected one of " + ", ".join(choices)
