"""Descriptions of an application's message types, which a client compares with its own.

Messages are encoded by position, so a node cannot tell from a request that the client's class has other fields. If a
client has swapped the parameters `source` and `target`, the node would move the money in the wrong direction.

A client therefore sends the digest of its schema in the handshake. A node with another digest replies with its own
schema, and the client refuses to use the methods and topics that differ. It can still use all others, which is what
lets clients and nodes be upgraded separately.
"""

from hashlib import sha256
from typing import Final

import msgspec

ANY: Final = "any"
ENUM: Final = "enum"
UNION: Final = "union"
OBJECT: Final = "object"
"""The kind of a class whose fields are encoded by name. That of a tagged class continues with a space and the tag."""
RECORD: Final = "record"
"""Like `OBJECT`, for a class whose fields are encoded by position."""


class Shape(msgspec.Struct, array_like=True, frozen=True):
    """The description of a type, or of a field with its type."""

    kind: str
    """A scalar type such as "int", a container such as "list", or the `repr` of the value of an `Enum` member."""
    name: str = ""
    """The name of the field or the `Enum` member."""
    parts: tuple[Shape, ...] = ()
    """The fields, items, alternatives or members."""
    is_optional: bool = False
    """Whether the field has a default."""
    constraints: str = ""
    """The limits on the values, such as "ge=0". A client does not compare them, because the node checks each value."""


Schema = dict[str, Shape]
"""The shapes of an application, with keys such as "arguments of transfer", "result of transfer" and "topic ready"."""


def compute_digest(schema: Schema) -> str:
    """Return a hash of a schema as 16 hex digits. Data directories store it, so the algorithm must not change."""
    return sha256(msgspec.msgpack.encode(sorted(schema.items()))).hexdigest()[:16]


def find_mismatch(client: Shape, cluster: Shape, *, is_request: bool, may_narrow: bool = False, path: str = "") -> str:
    """Return how the receiver of a value would misread it or lose part of it, or "" if it would not.

    Args:
        client: The shape that the client has for the value.
        cluster: The shape that the nodes have.
        is_request: Whether the client sends the value, as opposed to receiving it.
        may_narrow: Whether the receiver may ignore fields that it does not know.
        path: The names of the fields that lead to the value.
    """
    sender, receiver = (client, cluster) if is_request else (cluster, client)
    place = f"`{path}`" if path else "it"
    pairs: list[tuple[Shape, Shape]]  # Corresponding parts of the client's and the cluster's shape.
    if receiver.kind == ANY:
        return ""
    if UNION in (client.kind, cluster.kind):
        ours = _get_alternatives(client)
        theirs = _get_alternatives(cluster)
        if missing := _get_alternatives(sender).keys() - _get_alternatives(receiver).keys():
            return f"{place} can be {min(missing)} only in the {'client' if is_request else 'cluster'}"
        pairs = [(ours[kind], theirs[kind]) for kind in ours if kind in theirs]
    elif client.kind != cluster.kind:
        return f"{place} is {client.kind} in the client, but {cluster.kind} in the cluster"
    elif client.kind == ENUM:
        return _compare_members(client, cluster, place)
    elif client.kind.startswith((RECORD, OBJECT)):
        if problem := _compare_names(client, cluster, path, is_request=is_request, may_narrow=may_narrow):
            return problem
        by_name = {field.name: field for field in cluster.parts}
        pairs = [(field, by_name[field.name]) for field in client.parts if field.name in by_name]
    elif len(client.parts) != len(cluster.parts):
        return f"{place} has {len(client.parts)} items in the client, but {len(cluster.parts)} in the cluster"
    else:
        pairs = list(zip(client.parts, cluster.parts, strict=True))
    problems = (
        find_mismatch(ours, theirs, is_request=is_request, may_narrow=may_narrow, path=_join(path, ours.name))
        for ours, theirs in pairs
    )
    return next(filter(None, problems), "")


def _join(path: str, name: str) -> str:
    return f"{path}.{name}".strip(".")


def _get_alternatives(shape: Shape) -> dict[str, Shape]:
    parts = shape.parts if shape.kind == UNION else (msgspec.structs.replace(shape, name=""),)
    return {part.kind: part for part in parts}


def _compare_names(client: Shape, cluster: Shape, path: str, *, is_request: bool, may_narrow: bool) -> str:
    if client.kind.startswith(RECORD):
        for ours, theirs in zip(client.parts, cluster.parts, strict=False):
            if ours.name != theirs.name:
                return f"the client has `{_join(path, ours.name)}` where the cluster has `{_join(path, theirs.name)}`"
    sender, receiver = (client, cluster) if is_request else (cluster, client)
    sent = {field.name for field in sender.parts}
    expected = {field.name for field in receiver.parts}
    lost = [] if may_narrow else [field for field in sender.parts if field.name not in expected]
    lacking = [field for field in receiver.parts if field.name not in sent and not field.is_optional]
    for field in (*lost, *lacking):
        return f"only the {'client' if field in client.parts else 'cluster'} has `{_join(path, field.name)}`"
    return ""


def _compare_members(client: Shape, cluster: Shape, place: str) -> str:
    """Compare two `Enum`s. Each may have further members, because a receiver refuses an unknown value."""
    for ours in client.parts:
        for theirs in cluster.parts:
            if ours.name and theirs.name and (ours.name == theirs.name) != (ours.kind == theirs.kind):
                return (
                    f"{place} has {ours.name} = {ours.kind} in the client, but {theirs.name} = {theirs.kind} in the "
                    "cluster"
                )
    return ""
