"""Conversion of a cluster's log to the JSON form of `model.EtcdRequest`, which etcd's robustness validator replays.

The commands are only decoded, never applied, so the expected results do not depend on our state machine.
"""

from contextlib import suppress
from typing import Any, Final

import msgspec

from paxos_twisted.admin.admin_client import NodeError
from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted.common.types import NO_SLOT
from paxos_twisted.protocol.command import Command, InternalCommand, Reconfiguration, wrap_in_array
from paxos_twisted.replica.catch_up.exported_state import LogSegment
from paxos_twisted.storage.archive import decode_segment
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.compat.helpers import TIMEOUT_S

Json = dict[str, Any]

CONDITION_FIELDS: Final[dict[int, str]] = {
    ops.CompareTarget.MOD: "ExpectedRevision",
    ops.CompareTarget.VERSION: "ExpectedVersion",
}

_decode_run = msgspec.msgpack.Decoder(list[Command[ops.EtcdOp] | InternalCommand | None]).decode


class LogReader:
    """A reader that follows the log of a new cluster across epochs, as `paxosctl archive` does."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.requests: list[Json] = []
        self._cluster = cluster
        self._position = cluster.apis[cluster.leader()].read_log(0, 1).log_id, NO_SLOT
        self._epoch = 0
        self._seen: set[tuple[int, int]] = set()
        self._acks: dict[int, int] = {}

    def catch_up(self) -> None:
        """Read the new commands. Call this after every fault, because a restarted node may not serve older ones."""
        self._cluster.wait_until(self._read_segments, TIMEOUT_S, "no node serves the log")

    def _read_segments(self) -> bool:
        for api in self._cluster.apis.values():
            log_id, slot = self._position
            with suppress(NodeError):
                with api.post_streaming("archive", {"log": log_id, "slot": slot}) as response:
                    segment = decode_segment(response.read())
                self._add_segment(segment)
                self._position = segment.end_position
                if segment.is_complete:
                    return True
        return False

    def _add_segment(self, segment: LogSegment) -> None:
        for _, run in segment.runs:
            for command in _decode_run(wrap_in_array(run.body, run.count)):
                if isinstance(command, Reconfiguration) and command.epoch == self._epoch:
                    self._epoch += 1
                    return  # The rest of this epoch's log has no effect.
                if isinstance(command, Command):
                    self._add_command(command)

    def _add_command(self, command: Command[ops.EtcdOp]) -> None:
        """Add a command, unless it is a retry or its session has already abandoned it."""
        ack = self._acks.get(command.client, 0)
        if command.seq >= ack and (command.client, command.seq) not in self._seen:
            self._seen.add((command.client, command.seq))
            self._acks[command.client] = max(ack, command.ack)
            if request := _convert_request(command.op):
                self.requests.append(request)


def _convert_request(op: ops.EtcdOp) -> Json | None:
    """Convert the operations that the traffic uses to change the state, and return None for all others."""
    match op:
        case ops.Put() | ops.DeleteRange():
            return _convert_request(ops.Txn(success=(op,)))
        case ops.Txn():
            txn = {
                "Conditions": [{"Key": c.key.decode(), CONDITION_FIELDS[c.target]: c.number} for c in op.compare],
                "OperationsOnSuccess": list(map(_convert_step, op.success)),
                "OperationsOnFailure": list(map(_convert_step, op.failure)),
            }
            return {"Type": "txn", "Txn": txn}
        case ops.Compact():
            return {"Type": "compact", "Compact": {"Revision": op.revision}}
        case ops.LeaseGrant():
            return {"Type": "leaseGrant", "LeaseGrant": {"LeaseID": op.id}}
        case ops.LeaseRevoke():
            return {"Type": "leaseRevoke", "LeaseRevoke": {"LeaseID": op.id}}
    return None


def _convert_step(step: ops.Step) -> Json:
    match step:
        case ops.Put(key, value, lease) if len(value) < 20:  # The model hashes longer values.
            put = {"Key": key.decode(), "Value": {"Value": value.decode()}, "LeaseID": lease}
            return {"Type": "put-operation", "Put": put}
        case ops.DeleteRange(key, b""):
            return {"Type": "delete-operation", "Delete": {"Key": key.decode()}}
        case ops.Range(key, b""):
            return {"Type": "range-operation", "Range": {"Start": key.decode()}}
    raise ValueError(f"cannot convert {step}")
