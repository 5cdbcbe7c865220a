"""The gRPC health service, which reports the node's readiness without authentication.

See https://github.com/grpc/grpc/blob/master/doc/health-checking.md.
"""

from collections.abc import Callable

from paxos_twisted.apps.etcd.errors import Code, RpcError
from paxos_twisted.server.etcd import pb
from paxos_twisted.server.etcd.calls import Call


def check_health(request: pb.HealthCheckRequest, is_ready: bool) -> pb.HealthCheckResponse:
    """Return the response to `Check`, or raise `RpcError`. As in etcd, only the empty service name is known."""
    if request.service:
        raise RpcError(Code.NOT_FOUND, "unknown service")
    return pb.HealthCheckResponse(status="SERVING" if is_ready else "NOT_SERVING")


class HealthStream:
    """A `Watch` call of the health service. Implements `StreamHandler`."""

    def __init__(self, call: Call, is_ready: Callable[[], bool]) -> None:
        self._call = call
        self._is_ready = is_ready
        self._is_started = False
        self._reported: bool | None = None

    def on_request(self, request: pb.HealthCheckRequest) -> None:
        """Send the current status."""
        if request.service:
            self._call.send(pb.HealthCheckResponse(status="SERVICE_UNKNOWN"))
        else:
            self._is_started = True
            self.on_writable()

    def on_half_close(self) -> None:
        """Keep the call open."""

    def on_writable(self) -> None:
        """Send the status if it has changed."""
        if self._is_started and not self._call.is_blocked and self._reported != self._is_ready():
            self._reported = self._is_ready()
            self._call.send(check_health(pb.HealthCheckRequest(), self._reported))
