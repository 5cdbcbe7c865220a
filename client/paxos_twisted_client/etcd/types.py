"""The values that the etcd client accepts and returns, and their conversion to the application's types."""

from typing import Final, Literal, NamedTuple

from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted_client.etcd.coordination import Lease, LeasedKey
from paxos_twisted_client.etcd.requests import decode_key, encode_key
from paxos_twisted_client.kv import to_bytes

# These are indexed by `CompareTarget` and `CompareResult`.
_FIELDS: Final = ("version", "create_revision", "mod_revision", "value", "lease")
_RELATIONS: Final = ("==", ">", "<", "!=")


class Entry(NamedTuple):
    """A key with its value and metadata. `version` counts its writes, and `lease` is a lease ID or 0."""

    key: str
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int


class Event(NamedTuple):
    """A change of a key. The value is None if the key was deleted. The changes of a transaction share a revision."""

    key: str
    value: bytes | None
    revision: int


class Compare(NamedTuple):
    """A condition on a field of an `Entry`. The numbers of a missing key are 0, and its value meets no condition."""

    key: str
    field: Literal["value", "create_revision", "mod_revision", "version", "lease"]
    relation: Literal["==", "!=", "<", ">"]
    operand: bytes | str | int


class Get(NamedTuple):
    """A step of a transaction that reads a key."""

    key: str


class Put(NamedTuple):
    """A step of a transaction that sets a key."""

    key: str
    value: bytes | str
    lease: Lease | None = None


class Delete(NamedTuple):
    """A step of a transaction that deletes a key."""

    key: str


class TransactionResult(NamedTuple):
    """The outcome of a transaction, which is true if it `succeeded`. `entries` has the keys that `Get` steps found."""

    succeeded: bool
    revision: int
    entries: dict[str, Entry]

    def __bool__(self) -> bool:
        return self.succeeded


def make_entry(kv: ops.KeyValue) -> Entry:
    """Convert a key of a result."""
    return Entry(decode_key(kv.key), kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease)


def convert_compare(compare: Compare) -> ops.Compare:
    """Convert a condition, or raise `TypeError` if it is invalid."""
    key, field, relation, operand = compare
    if field not in _FIELDS or relation not in _RELATIONS or isinstance(operand, int) == (field == "value"):
        raise TypeError(f"{compare} needs one of {_FIELDS}, one of {_RELATIONS} and an operand of the field's type")
    number, value = (operand, b"") if isinstance(operand, int) else (0, to_bytes(operand))
    return ops.Compare(encode_key(key), b"", _FIELDS.index(field), _RELATIONS.index(relation), number, value)


def convert_step(step: Get | Put | Delete) -> ops.Range | ops.Put | ops.DeleteRange:
    """Convert a step, or raise `TypeError` if it is invalid."""
    match step:
        case Get():
            return ops.Range(encode_key(step.key))
        case Put():
            lease_id = step.key.lease_id if isinstance(step.key, LeasedKey) else step.lease.id if step.lease else 0
            return ops.Put(encode_key(step.key), to_bytes(step.value), lease_id)
        case Delete():
            return ops.DeleteRange(encode_key(step.key))
    raise TypeError(f"a step must be a Get, Put or Delete, got {step!r}")
