"""The `txn-rw-register` workload: transactions over registers [Maelstrom, doc/workloads.md].

Anomalies are named as in [Adya, Weak Consistency, 3.2]. The checker infers no more than Maelstrom does: it trusts
the transaction in a reply, draws dependencies only between acknowledged transactions, and orders two versions of a
key only if one transaction read the first and wrote the second. Every write dependency is therefore also a read
dependency, so a write cycle (G0) across keys is reported as G1c, which read uncommitted allows.

Grading also checks each reply against the requests, and that writes reach every node. Nodes need not agree on the last
value of a key, because neither consistency model requires convergence.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from random import Random
from typing import Any, ClassVar, Final, Literal

from paxos_twisted.common.sanitize import quote_value
from paxos_twisted_lab.maelstrom.history import Call, InvalidHistoryError, Json
from paxos_twisted_lab.maelstrom.keys import KeyPool, batch_keys
from paxos_twisted_lab.maelstrom.workloads import DEFAULT_OPTIONS, Reply, Workload, WorkloadOptions

READ_UNCOMMITTED, READ_COMMITTED = "read-uncommitted", "read-committed"

OPERATIONS_MAX: Final = 4
"""Maximum number of reads and writes in a transaction."""

SOLE_WRITE_PROBABILITY: Final = 0.05
"""Fraction of graded transactions that write a key of their own, which other nodes can only learn by replication."""

Version = tuple[int, int]
"""A key and one of its values."""


class TxnReply(Reply):
    """The body of `txn_ok`."""

    txn: list[tuple[Literal["r", "w"], Any, Any]] | None


class Transaction:
    """The versions that a `txn` request read and wrote."""

    def __init__(self, call: Call) -> None:
        self.call = call
        self.reads: list[Version] = []
        self.external_reads: list[Version] = []
        """The reads that were the transaction's first access to their key."""
        self.writes: list[Version] = []
        self.final_values: dict[int, Any] = {}
        """The last value written to each key."""
        accessed = set()
        for function, key, value in (call.reply if call.reply and call.is_ok else call.body)["txn"] or ():
            if type(key) is not int:
                continue
            if function == "w":
                self.final_values[key] = value
            if type(value) is int:
                (self.writes if function == "w" else self.reads).append((key, value))
                if function == "r" and key not in accessed:
                    self.external_reads.append((key, value))
            accessed.add(key)


Dependency = tuple[Transaction, Transaction, Version]
"""A writer, a reader, and the version that links them."""


class TxnRwRegister(Workload):
    """A workload of transactions that read and write registers. It checks read committed by default."""

    name = "txn-rw-register"
    description = "execute transactions over registers"
    reply_fields: ClassVar = {"txn": "txn"}
    reply_schemas: ClassVar = {"txn": TxnReply}
    nemeses = ("none", "partition")
    available_nodes = "all"
    consistency_models = (READ_UNCOMMITTED, READ_COMMITTED)

    def __init__(self, rng: Random, options: WorkloadOptions = DEFAULT_OPTIONS) -> None:
        super().__init__(rng, options)
        self._keys = KeyPool(rng)

    def generate(self, client: int) -> Json:
        """Return a transaction in which reads and writes are equally likely."""
        operations = [
            ["w", *self._keys.generate_write()]
            if self.rng.random() < 0.5
            else ["r", self.rng.choice(self._keys.active), None]
            for _ in range(self.rng.randint(1, OPERATIONS_MAX))
        ]
        if self.options.is_grading and self.rng.random() < SOLE_WRITE_PROBABILITY:
            operations[-1] = ["w", *self._keys.generate_sole_write()]
        return {"type": "txn", "txn": operations}

    def is_update(self, call: Call) -> bool:
        return bool(_list_writes(call))

    def check(self, calls: Sequence[Call]) -> None:
        """Check that each key's version order is acyclic and, for read committed, that there is no G1 anomaly."""
        reads = list(_match_reads([Transaction(call) for call in calls]))
        dependencies = [
            (writer, reader, (key, value))
            for writer, reader, (key, value) in reads
            if writer.call.is_ok and writer.final_values[key] == value and (key, value) in reader.external_reads
        ]
        dependencies_by_key = defaultdict(list)
        for writer, reader, (key, value) in dependencies:
            dependencies_by_key[key].append((writer, reader, (key, value)))
        for key_dependencies in dependencies_by_key.values():
            _check_acyclic(key_dependencies, "cyclic versions (G0): transactions overwrote each other's writes")
        if set(self.options.consistency_models) != {READ_UNCOMMITTED}:
            for read in reads:
                _check_committed(*read)
            _check_acyclic(dependencies, "circular information flow (G1c): transactions read each other's writes")
        if self.options.is_grading:
            _check_replies(calls)

    def generate_final_reads(self, calls: Sequence[Call]) -> list[Json]:
        """When grading, read every key that has an acknowledged write."""
        if not self.options.is_grading:
            return []
        batches = batch_keys(key for call in calls if call.is_ok for key, _ in _list_writes(call))
        return [{"type": "txn", "txn": [["r", key, None] for key in keys]} for keys in batches]

    def check_final_reads(self, calls: Sequence[Call], final_reads: Sequence[Call]) -> None:
        """Check that every node has one of the values that were written to each key."""
        _check_replies([*calls, *final_reads])
        writes = {key: (call, value) for call in calls if call.is_ok for key, value in _list_writes(call)}
        for read in final_reads:
            assert read.reply is not None
            for _, key, result in read.reply["txn"]:
                if result is None:
                    write, value = writes[key]
                    text = f"missing write: {read.node} has no value for key {key}, but {write.node} wrote {value}"
                    raise InvalidHistoryError(text, [write, read], [value])


def _list_writes(call: Call) -> list[Version]:
    return [(key, value) for function, key, value in call.body["txn"] if function == "w"]


def _check_replies(calls: Sequence[Call]) -> None:
    """Check that replies repeat their requests, and that a write explains each value that was read."""
    writers = {version: call for call in calls for version in _list_writes(call)}
    for call in calls:
        if call.reply is None or not call.is_ok:
            continue
        operations = call.reply["txn"] or []
        if [[kind, key, value if kind == "w" else None] for kind, key, value in operations] != call.body["txn"]:
            raise InvalidHistoryError(f"{call.node} replied with operations that differ from the request's", [call])
        own_writes = {}
        for function, key, value in operations:
            if function == "w":
                own_writes[key] = value
            elif key in own_writes:
                if value != own_writes[key]:
                    raise _make_read_error(call, key, value, f"the same transaction had written {own_writes[key]}")
            elif value is not None and not _has_other_writer(writers, call, key, value):
                hint = ". Return null for a key that has no value" if value == 0 else ""
                raise _make_read_error(call, key, value, f"no other transaction wrote that{hint}")


def _has_other_writer(writers: dict[Any, Call], reader: Call, key: int, value: Any) -> bool:
    return isinstance(value, int | float) and writers.get((key, value), reader) is not reader


def _make_read_error(call: Call, key: int, value: Any, reason: str) -> InvalidHistoryError:
    return InvalidHistoryError(f"{call.node} returned {quote_value(value)} for key {key}, but {reason}", [call])


def _match_reads(transactions: Sequence[Transaction]) -> Iterator[Dependency]:
    """Match each read with its writer, if that is unambiguous and is another transaction."""
    writers = defaultdict(list)
    for transaction in transactions:
        for version in transaction.writes:
            writers[version].append(transaction)
    for reader in transactions:
        for version in reader.reads:
            if len(writers[version]) == 1 and reader not in writers[version]:
                yield writers[version][0], reader, version


def _check_committed(writer: Transaction, reader: Transaction, version: Version) -> None:
    key, value = version
    if not (writer.call.is_ok or writer.call.is_indeterminate):
        anomaly, reason = "aborted read (G1a)", f"failed with error {writer.call.code}"
    elif writer.final_values[key] != value:
        anomaly, reason = "intermediate read (G1b)", "then overwrote it"
    else:
        return
    raise InvalidHistoryError(
        f"{anomaly}: {reader.call.node} returned {value} for key {key}, but the transaction that wrote it {reason}",
        [writer.call, reader.call],
        [value],
    )


def _check_acyclic(dependencies: Sequence[Dependency], anomaly: str) -> None:
    graph: defaultdict[Transaction, dict[Transaction, Version]] = defaultdict(dict)
    for writer, reader, version in dependencies:
        graph[reader][writer] = version
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        cycle = [(writer.call, reader.call, *graph[reader][writer]) for writer, reader in pairwise(error.args[1])]
        steps = [f"c{read.client} read key {key} = {value} from c{write.client}" for write, read, key, value in cycle]
        raise InvalidHistoryError(
            f"{anomaly} ({'; '.join(steps)})", [write for write, *_ in cycle], [value for *_, value in cycle]
        ) from None
