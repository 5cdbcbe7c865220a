"""The CA's record of revocations, which outlives the cluster that made them.

A revocation is part of the replicated state. A cluster that is deployed anew with the same CA, or restored from an
older backup, would therefore accept a leaked key again. The playbooks copy the revocations into `ca.cutoffs`, and every
node also rejects what that file lists. A line has a name, what happened to it, and the fields of `Cutoff`::

    ann deleted 1799454127000
    node-4 deleted 1799454188000
    operator revoked 1799454242000 1799540642000
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from paxos_twisted.common.principal import NODE, Principal
from paxos_twisted.common.text_input import FileError, decode_text

CUTOFF_FILE: Final = "ca.cutoffs"

_LINE: Final = re.compile(r"([a-z0-9][a-z0-9._-]*) (revoked|deleted)((?: [0-9]{1,15})+)")


class Cutoff(NamedTuple):
    """The revoked credentials of one user or node."""

    until_ms: int
    """Certificates issued at or before this time, in Unix milliseconds, are revoked."""
    postdated_ms: tuple[int, ...] = ()
    """Issue times of revoked certificates that a fast clock dated after `until_ms`."""
    is_deleted: bool = False


def is_revoked(principal: Principal, cutoffs: Mapping[str, Cutoff]) -> bool:
    """Return whether the certificate of `principal` is among those that `cutoffs` revokes."""
    cutoff = cutoffs.get(f"{NODE}-{principal.name}" if principal.kind == NODE else principal.name)
    return cutoff is not None and (principal.issued_ms <= cutoff.until_ms or principal.issued_ms in cutoff.postdated_ms)


def merge_cutoffs(entries: Iterable[tuple[str, Cutoff]]) -> dict[str, Cutoff]:
    """Combine the entries of each name into one that revokes all that they do. Their order does not matter."""
    merged: dict[str, Cutoff] = {}
    for name, cutoff in entries:
        other = merged.get(name, cutoff)
        until_ms, is_deleted = max((cutoff.until_ms, cutoff.is_deleted), (other.until_ms, other.is_deleted))
        postdated_ms = sorted({ms for ms in cutoff.postdated_ms + other.postdated_ms if ms > until_ms})
        merged[name] = Cutoff(until_ms, tuple(postdated_ms), is_deleted)
    return merged


def parse_cutoffs(data: bytes, file: str) -> dict[str, Cutoff]:
    """Parse the contents of the file. A name may have several lines, as after a merge.

    Raises:
        FileError: The contents are malformed.
    """
    entries = []
    for number, line in enumerate(decode_text(data, file).split("\n"), 1):
        if match := _LINE.fullmatch(" ".join(line.split())):
            until_ms, *postdated_ms = map(int, match[3].split())
            entries.append((match[1], Cutoff(until_ms, tuple(postdated_ms), match[2] == "deleted")))
        elif line.strip():
            raise FileError(file, number, "expected a revocation such as 'ann revoked 1799454127000'")
    return merge_cutoffs(entries)


def format_cutoffs(cutoffs: Mapping[str, Cutoff]) -> str:
    """Return the contents of a file that has these entries."""
    lines = []
    for name, cutoff in sorted(cutoffs.items()):
        times = " ".join(map(str, (cutoff.until_ms, *cutoff.postdated_ms)))
        lines.append(f"{name} {'deleted' if cutoff.is_deleted else 'revoked'} {times}\n")
    return "".join(lines)
