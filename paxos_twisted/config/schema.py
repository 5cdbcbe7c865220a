"""The shape of cluster.yml: its sections, keys, types and defaults, and how plain values are fitted to it.

All that does not fit is reported together, each with file, line and key. What keys mean to each other is checked in
`paxos_twisted.config.config`.
"""

import re
import types
from collections.abc import Callable
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin

import msgspec
from msgspec import Meta

from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.common.limits import (
    ALPHA_MAX,
    LIMITS,
    NODE_ID_MAX,
    SESSION_EXPIRY_MAX,
    SNAPSHOT_EVERY_MAX,
    SNAPSHOT_EVERY_MIN,
    STATE_MIB_MAX,
)
from paxos_twisted.common.parsing import Duration, did_you_mean, parse_duration
from paxos_twisted.common.sanitize import shown
from paxos_twisted.config.yaml_loader import Place, Plain
from paxos_twisted.consensus.epaxos.settings import Settings as EPaxosSettings
from paxos_twisted.consensus.settings import Settings

_DEFAULTS = Settings()
_EPAXOS = EPaxosSettings()


class DetectorSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Who is alive, and who leads."""

    policy: (
        Annotated[
            Literal["sticky", "lab"],
            "`sticky`: a working leader stays. `lab`: the highest living id leads.",
        ]
        | None
    ) = None
    heartbeat: Annotated[Duration, "Time between heartbeats."] = Duration(_DEFAULTS.heartbeat_ms)
    delay: Annotated[
        Duration, "A node that was silent for this long is suspected. A crashed process is noticed at once."
    ] = Duration(_DEFAULTS.delay_ms)
    delta: Annotated[Duration, "How much the delay grows after a false suspicion."] = Duration(_DEFAULTS.delta_ms)


class TimeoutsSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How long the engine waits before it tries again."""

    phase1: Annotated[Duration, "A candidate without a majority tries again after this time."] = Duration(
        _DEFAULTS.phase1_ms
    )
    phase2: Annotated[Duration, "An Accept without an answer is sent again."] = Duration(_DEFAULTS.phase2_ms)
    catch_up: Annotated[Duration, "A node that is behind asks another one for what it misses."] = Duration(
        _DEFAULTS.catch_up_ms
    )
    disk_slow: Annotated[Duration, "A leader with an older unfinished write hands over."] = Duration(
        _DEFAULTS.disk_slow_ms
    )


class MultiPaxosSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What only the engine multipaxos is told, besides `alpha` and the detector's policy."""

    thrifty: Annotated[
        bool, "Under load, ask only as many nodes as needed, and tell the others up to 100 ms later."
    ] = _DEFAULTS.thrifty


class EPaxosSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What only the engine epaxos is told."""

    thrifty: Annotated[bool, "Ask only as many replicas as needed, the next ones by id."] = _EPAXOS.thrifty
    answer: Annotated[Duration, "A message that a quorum has not answered is sent again, to all."] = Duration(
        _EPAXOS.answer_ms
    )
    recover: Annotated[
        Duration,
        "An open instance of a living replica is asked for, and later recovered. Must be longer than a round trip.",
    ] = Duration(_EPAXOS.recover_ms)
    hold: Annotated[Duration, "If a committed instance waits for longer, no new ones begin at the same keys."] = (
        Duration(_EPAXOS.hold_ms)
    )


class PrimaryBackupSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What only the engine primary-backup is told."""

    mode: Annotated[
        Literal["safe", "no-partitions"],
        "`no-partitions` asks no majority: see the [warning](engines.md#mode-no-partitions).",
    ] = "safe"


class NodeSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One replica."""

    id: Annotated[int, Meta(ge=1, le=NODE_ID_MAX), f"1 to {NODE_ID_MAX}. A node keeps its id for ever."]
    address: Annotated[Address, "`host:port` for clients and other nodes."]
    http: Annotated[Address, "`host:port` for `/metrics`, `/status`, `/readyz`, `/livez` and `paxosctl`."] | None = None
    data_dir: Annotated[
        str, "Where the node keeps its log. Its first start makes this directory; the one above must exist."
    ]


class ClusterFile(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The whole file. Each key says what it is in a sentence, which `docs/configuration.md` shows."""

    cluster: Annotated[
        str,
        Meta(
            pattern="^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$",
            description="letters, digits, '.', '_' and '-' (63 at most, a letter or digit first)",
        ),
        "Name of the cluster. Nodes and clients of other clusters are refused.",
    ]
    application: Annotated[str, "`bank`, `kv`, `chat`, `auction`, or [your own](new-application.md)."]
    engine: Annotated[
        Literal["multipaxos", "epaxos", "primary-backup"],
        "`multipaxos`, `epaxos` or `primary-backup`: see [engines](engines.md).",
    ] = "multipaxos"
    nodes: Annotated[list[NodeSection], "1, 3, 5, 7 or 9 nodes. With `primary-backup` also 2, 4, 6 or 8."]
    security: Annotated[
        Literal["tls", "clear"],
        "Connections are encrypted, and both sides show [certificates](security.md#certificates). `clear`: everybody "
        "can listen, and may do everything.",
    ] = "tls"
    pages: Annotated[
        Literal["closed", "open"],
        "`open`: the [HTTP pages](security.md#the-http-pages) that only show something answer everybody, also in clear "
        "text.",
    ] = "closed"
    profile: Annotated[
        Literal["default", "lab"],
        "`lab` follows the university lab: `alpha: 1`, `detector.policy: lab`, and reads that take slots.",
    ] = "default"
    alpha: Annotated[int, Meta(ge=1, le=ALPHA_MAX), "How many slots may be open above the last decided one."] | None = (
        None
    )
    reads_take_slots: Annotated[bool, "Reads go through the log like writes. Always so with `epaxos`."] | None = None
    snapshot_every: Annotated[
        int, Meta(ge=SNAPSHOT_EVERY_MIN, le=SNAPSHOT_EVERY_MAX), "Slots between two snapshots."
    ] = 100_000
    session_expiry: Annotated[
        int, Meta(ge=1, le=SESSION_EXPIRY_MAX), "A client session is forgotten after so many slots of silence."
    ] = 10_000_000
    state_mib: Annotated[
        int,
        Meta(ge=1, le=STATE_MIB_MAX),
        "Limit for the state of the application, in MiB. Beyond it, only reads and deletes are accepted.",
    ] = int(LIMITS.state_mib)
    bench_metrics_port: (
        Annotated[
            int,
            Meta(ge=1, le=65535),
            "Port on which `--bench` exports client metrics, unless `--metrics-port` is given. Nodes ignore it.",
        ]
        | None
    ) = None
    detector: DetectorSection = DetectorSection()
    timeouts: TimeoutsSection = TimeoutsSection()
    multipaxos: MultiPaxosSection = MultiPaxosSection()
    epaxos: EPaxosSection = EPaxosSection()
    primary_backup: PrimaryBackupSection = PrimaryBackupSection()


class Profile(msgspec.Struct, frozen=True, kw_only=True):
    """What a profile says where the file does not (None there)."""

    alpha: int
    policy: str
    reads_take_slots: bool


PROFILES: Final = {
    "default": Profile(alpha=_DEFAULTS.alpha, policy=_DEFAULTS.policy, reads_take_slots=False),
    "lab": Profile(alpha=1, policy="lab", reads_take_slots=True),
}


class Key(msgspec.Struct, frozen=True):
    """What is declared about one key."""

    kind: Any
    """Its type, without None."""
    bounds: Meta
    sentence: str
    """What it is, for people; "" for a section."""
    default: Any
    """None: as the profile says, or nothing."""
    is_required: bool


def keys_of(section: type[msgspec.Struct]) -> dict[str, Key]:
    """The keys of a section by name, as declared."""
    found = {}
    for field in msgspec.structs.fields(section):
        kind, *notes = _annotated(_without_none(field.type))
        bounds = next((note for note in notes if isinstance(note, Meta)), Meta())
        sentence = next((note for note in notes if isinstance(note, str)), "")
        default = None if field.required else field.default
        found[field.name] = Key(kind, bounds, sentence, default, field.required)
    return found


def _annotated(kind: Any) -> tuple[Any, ...]:
    return get_args(kind) if get_origin(kind) is Annotated else (kind,)


def _without_none(kind: Any) -> Any:
    if get_origin(kind) in (Union, types.UnionType):
        (kind,) = (part for part in get_args(kind) if part is not type(None))
    return kind


class Report:
    """Everything that is wrong with one file."""

    def __init__(self, name: str, lines: dict[Place, int]) -> None:
        self.name = name
        self.lines = lines
        self._errors: list[tuple[int, str]] = []
        self._wrong: set[Place] = set()
        self.warnings: list[str] = []

    def error(self, place: Place, text: str) -> None:
        """Note that the value at `place` (or the missing value there) is wrong."""
        self._errors.append(self._entry(place, text))
        self._wrong.add(place)

    def is_wrong(self, place: Place) -> bool:
        """Whether something was said about exactly this value."""
        return place in self._wrong

    def warn(self, place: Place, text: str) -> None:
        """Note that the value at `place` works but is probably not meant so."""
        self.warnings.append(self._entry(place, text)[1])

    @property
    def errors(self) -> list[str]:
        """One sentence each, in the order of the lines."""
        return [text for _, text in sorted(self._errors, key=lambda entry: entry[0])]

    def _entry(self, place: Place, text: str) -> tuple[int, str]:
        found = place
        while found and found not in self.lines:
            found = found[:-1]
        line = self.lines.get(found, 1)
        key = spell(place)
        return line, f"{self.name}:{line}: {key}: {text}" if key else f"{self.name}:{line}: {text}"


def spell(place: Place) -> str:
    """A place as people write it: nodes[1].address."""
    text = ""
    for step in place:
        if isinstance(step, int):
            text += f"[{step}]"
        else:
            word = step if re.fullmatch(r"[A-Za-z0-9_-]{1,40}", step) else shown(step)
            text += f".{word}" if text else word
    return text


def fit(kind: type[Any], value: Plain, place: Place, report: Report) -> Any:
    """Fit plain values to a section. Wrong values are reported, and replaced by their default so that the rest can be
    checked too; None when a value without a default is wrong (a text or list is replaced by an empty one)."""
    if not isinstance(value, dict):
        report.error(
            place, f"{shown(value)} is not a section with keys" if value is not None else "nothing stands here"
        )
        return None
    keys = keys_of(kind)
    for name in value:
        if name not in keys:
            report.error((*place, name), f"there is no such key{did_you_mean(name, keys) or _list_of(keys)}")
    good: dict[str, Any] = {}
    for name, key in keys.items():
        where = (*place, name)
        if name in value:
            result = _read(key, value[name], where, report)
            if result is not None:
                good[name] = result
                continue
        elif key.is_required:
            report.error(where, "this key is missing")
        if key.is_required:
            replacement: Any = "" if key.kind is str else [] if get_origin(key.kind) is list else None
            if replacement is None:
                return None
            good[name] = replacement
    return kind(**good)


def _read(key: Key, value: Plain, place: Place, report: Report) -> Any:
    """The value as the key wants it, or None after a report."""
    if value is None:
        report.error(place, "nothing stands behind this key; write a value or remove the key")
        return None
    kind = key.kind
    if get_origin(kind) is list:
        if not isinstance(value, list):
            report.error(place, f"{shown(value)} is not a list")
            return None
        (item_kind,) = get_args(kind)
        return [fit(item_kind, item, (*place, index), report) for index, item in enumerate(value)]
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return fit(kind, value, place, report)
    try:
        if kind in _READERS:
            return _READERS[kind](value)
        if get_origin(kind) is Literal:
            return one_of(value, get_args(kind))
        return _number(value, key.bounds) if kind is int else _words(value, key.bounds)
    except ValueError as error:
        report.error(place, str(error))
        return None


def one_of(value: Plain, words: tuple[str, ...]) -> str:
    """Return `value` when it is one of `words`.

    Raises:
        ValueError: with the sentence for people.
    """
    if isinstance(value, str) and value in words:
        return value
    hint = did_you_mean(value, words) if isinstance(value, str) else ""
    raise ValueError(f"{shown(value)} is not known{hint or _list_of(words)}")


def _truth(value: object) -> bool:
    if not isinstance(value, bool):
        raise ValueError(f"{shown(value)} is neither true nor false")
    return value


def _number(value: Plain, bounds: Meta) -> int:
    if isinstance(value, bool) or not isinstance(value, int):
        raise ValueError(f"{shown(value)} is not a whole number")
    least, most = bounds.ge, bounds.le
    assert least is not None and most is not None, "every number has bounds"
    if not least <= value <= most:
        raise ValueError(f"{value} is not in {least}..{most}")
    return value


def _words(value: Plain, bounds: Meta) -> str:
    if not isinstance(value, str):
        raise ValueError(f'{shown(value)} is not text; write it in quotes: "{value}"')
    if not value.strip():
        raise ValueError("the text is empty")
    if any(not letter.isprintable() for letter in value):
        raise ValueError(f"{shown(value)} holds characters that cannot be printed")
    if bounds.pattern and not re.fullmatch(bounds.pattern, value):
        raise ValueError(f"{shown(value)} is not a name; use {bounds.description}")
    return value


_READERS: dict[Any, Callable[[object], object]] = {Duration: parse_duration, Address: parse_address, bool: _truth}


def _list_of(words: Any) -> str:
    return "; it can be " + ", ".join(words)
