"""The `LeaseKeepAlive` stream. Each renewal is a logged command, so an acknowledged one survives a leader change."""

from typing import Final

from paxos_twisted.apps.etcd.operations import Failure, LeaseKeepAlive, LeaseResult
from paxos_twisted.server.etcd import pb
from paxos_twisted.server.etcd.calls import Call
from paxos_twisted.server.etcd.conversion import ResponseFactory
from paxos_twisted.server.etcd.failures import fail_call
from paxos_twisted.server.etcd.submission import LOGGED, Submitter

PENDING_RENEWALS_MAX: Final = 512
"""Number of unanswered renewals at which a stream stops reading requests."""


class KeepAliveStream:
    """The renewals of one call. Implements `StreamHandler`."""

    def __init__(self, call: Call, user_id: int, submitter: Submitter, responses: ResponseFactory) -> None:
        self._call = call
        self._user_id = user_id
        self._submitter = submitter
        self._responses = responses
        self._queue = call.caller, "renewals"  # Renewals do not wait behind the connection's other requests.
        self._pending_count = 0
        self._is_half_closed = False

    def on_request(self, request: pb.LeaseKeepAliveRequest) -> None:
        """Renew a lease."""
        self._pending_count += 1
        if self._pending_count == PENDING_RENEWALS_MAX:
            self._call.pause_requests()
        op = LeaseKeepAlive(request.ID)
        self._submitter.submit(self._user_id, self._queue, op, LOGGED, self._on_result, self._call)

    def on_half_close(self) -> None:
        """End the call once all renewals are answered."""
        self._is_half_closed = True
        if not self._pending_count:
            self._call.finish()

    def on_writable(self) -> None:
        """Do nothing, because the port delivers no requests while the call is blocked."""

    def _on_result(self, call: Call, result: LeaseResult | Failure) -> None:
        if isinstance(result, Failure):
            fail_call(call, result)
            return
        call.send(self._responses.convert(pb.LeaseKeepAliveResponse, result))
        if self._pending_count == PENDING_RENEWALS_MAX:
            call.resume_requests()
        self._pending_count -= 1
        if self._is_half_closed and not self._pending_count:
            call.finish()
