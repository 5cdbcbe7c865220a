"""The checker model of the etcd application."""

from collections.abc import Hashable, Sequence
from typing import Any, Final, NamedTuple

from paxos_twisted.apps import reserved
from paxos_twisted.apps.default_model import ANY, StateMachineModel
from paxos_twisted.apps.etcd.operations import (
    DeleteRange,
    DeleteRangeResult,
    EtcdOp,
    EtcdResult,
    KeyValue,
    Put,
    PutResult,
    Range,
    RangeResult,
)
from paxos_twisted.apps.etcd.state_machine import Etcd
from paxos_twisted.apps.model import Operation, State

TEST_PREFIX: Final = reserved.TEST_PREFIX.encode()
"""The prefix of the keys that benchmarks and failover tests write."""


class Register(NamedTuple):
    """The state of one key. Its version exposes a put that was lost or applied twice."""

    value: bytes
    version: int
    mod_revision: int
    """The revision of the last put, or 0 if that put got no reply."""


ABSENT: Final = Register(b"", 0, 0)


class EtcdModel(StateMachineModel):
    """A model that treats each key as a register if every operation reveals the previous state of a single test key.

    Such a history can be checked on a cluster that has other data and other clients. Any other history is replayed on
    the state machine, which requires the cluster to have been empty.
    """

    def __init__(self, *, fresh: bool = True) -> None:
        super().__init__(Etcd, fresh=fresh)
        self._uses_registers = False

    def prepare(self, operations: Sequence[Operation[Any, Any]]) -> None:
        super().prepare(operations)
        self._uses_registers = all(_is_register_op(operation.op) for operation in operations)
        self.infers_initial_state = self._uses_registers

    def keys(self, op: Any, result: Any) -> tuple[Hashable, ...]:
        return (op.key,) if self._uses_registers else super().keys(op, result)

    def initial_value(self, key: Hashable) -> Hashable:
        return ABSENT if self._uses_registers and self.fresh else super().initial_value(key)

    def step(self, state: State, op: Any, result: Any) -> State | None:
        if not self._uses_registers:
            return super().step(state, op, result)
        (current,) = state
        if result is not None:
            observed = _extract_previous(op, result)
            if observed is None or current not in (ANY, observed, observed._replace(mod_revision=0)):
                return None
            if result.revision < observed.mod_revision + (type(op) is not Range):
                return None
            current = observed
        if type(op) is DeleteRange:
            return (ABSENT,)
        if type(op) is Put and isinstance(current, Register):
            return (Register(op.value, current.version + 1, 0 if result is None else result.revision),)
        return (current,)

    def format_value(self, key: Hashable, value: Hashable) -> str:
        if not isinstance(value, Register):
            return super().format_value(key, value)
        return f"{key!r} does not exist" if value == ABSENT else f"{key!r} is {value}"


def _is_register_op(op: EtcdOp) -> bool:
    if not isinstance(op, Put | Range | DeleteRange) or not op.key.startswith(TEST_PREFIX):
        return False
    if isinstance(op, Put):
        return op == Put(op.key, op.value, prev_kv=True)
    return op in (Range(op.key), DeleteRange(op.key, prev_kv=True))


def _extract_previous(op: Put | Range | DeleteRange, result: EtcdResult) -> Register | None:
    """Return the state that `op` found, or None if it can never return `result`."""
    kvs: tuple[KeyValue, ...]
    if isinstance(op, Put) and isinstance(result, PutResult):
        kvs = () if result.prev_kv is None else (result.prev_kv,)
    elif isinstance(op, Range) and isinstance(result, RangeResult):
        kvs = result.kvs
    elif isinstance(op, DeleteRange) and isinstance(result, DeleteRangeResult):
        kvs = result.prev_kvs
    else:
        return None
    if not kvs:
        return ABSENT
    return Register(kvs[0].value, kvs[0].version, kvs[0].mod_revision) if [kv.key for kv in kvs] == [op.key] else None
