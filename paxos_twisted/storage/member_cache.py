"""Best-effort caches of membership information, stored as JSON files in the data directory.

Safety does not depend on these files. An unreadable or corrupt file is treated as empty, in which case the
configuration must list the node's peers.
"""

import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final
from zlib import crc32

import msgspec

from paxos_twisted.common.address import parse_address
from paxos_twisted.common.portability import sync_file
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.protocol.command import MemberInfo

JOIN_TIMES_FILE: Final = "member_join_times.json"
LAST_KNOWN_MEMBERS_FILE: Final = "last_known_members.json"
INITIAL_MEMBERS_FILE: Final = "initial_members.json"


class _Envelope(msgspec.Struct):
    """The contents of a cache file. Without the checksum, a flipped bit could yield a valid but wrong address."""

    crc32: int
    value: msgspec.Raw


class MemberJoinTimes:
    """The time at which this node first saw each current member, loaded from disk on construction."""

    def __init__(self, directory: Path) -> None:
        self.join_times_ms: dict[str, int] = {}
        """Unix milliseconds by storage ID. The dictionary is replaced atomically, so any thread may read it."""
        self._file = directory / JOIN_TIMES_FILE
        with suppress(OSError, ValueError):
            self.join_times_ms = _load(self._file, dict[str, int])

    def update(self, storage_ids: Iterable[str]) -> bool:
        """Set the current members, and return whether they changed and should be saved."""
        previous = self.join_times_ms
        now_ms = time.time_ns() // 1_000_000
        self.join_times_ms = {storage_id: previous.get(storage_id, now_ms) for storage_id in storage_ids}
        return self.join_times_ms != previous

    def save(self) -> None:
        """Write the cache file, blocking on disk I/O."""
        _save(self._file, self.join_times_ms)


def save_last_known_members(directory: Path, last_known: NodeMetadata) -> None:
    """Save the latest membership that a removed node has learned of, blocking on disk I/O."""
    _save(directory / LAST_KNOWN_MEMBERS_FILE, last_known)


def load_last_known_members(directory: Path) -> NodeMetadata:
    """Return the membership that a removed node saved, or empty metadata if the file is missing or invalid."""
    with suppress(OSError, ValueError):
        last_known = _load(directory / LAST_KNOWN_MEMBERS_FILE, NodeMetadata)
        _validate_addresses(last_known.members)
        return last_known
    return NodeMetadata()


def save_initial_members(directory: Path, members: tuple[MemberInfo, ...]) -> None:
    """Save the initial members' addresses, blocking on disk I/O.

    The log has no addresses until the first reconfiguration, and an updated configuration file may omit a member.
    """
    if members != load_initial_members(directory):
        _save(directory / INITIAL_MEMBERS_FILE, members)


def load_initial_members(directory: Path) -> tuple[MemberInfo, ...]:
    """Return the saved initial members, or an empty tuple if the file is missing or invalid."""
    with suppress(OSError, ValueError):
        members = _load(directory / INITIAL_MEMBERS_FILE, tuple[MemberInfo, ...])
        _validate_addresses(members)
        return members
    return ()


def _validate_addresses(members: Iterable[MemberInfo]) -> None:
    """Raise ValueError if a member has a malformed address."""
    for member in members:
        parse_address(member.address)
        parse_address(member.http or member.address)
        parse_address(member.etcd or member.address)


def _load[Value](file: Path, value_type: type[Value]) -> Value:
    """Read a cache file. Raise OSError if it is unreadable, or ValueError if it is corrupt."""
    envelope = msgspec.json.decode(file.read_bytes(), type=_Envelope)
    if crc32(data := bytes(envelope.value)) != envelope.crc32:
        raise ValueError(f"{file} has an invalid checksum")
    return msgspec.json.decode(data, type=value_type)


def _save(file: Path, value: object) -> None:
    temp_file = file.with_suffix(".new")
    data = msgspec.json.encode(value)
    with suppress(OSError):
        with temp_file.open("wb") as out:
            out.write(msgspec.json.encode(_Envelope(crc32(data), msgspec.Raw(data))))
            out.flush()
            sync_file(out.fileno())  # Otherwise power loss could replace the old file with an empty one.
        temp_file.replace(file)
