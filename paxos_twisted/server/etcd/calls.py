"""The interface between the etcd port's transports (gRPC and JSON) and the RPC handlers.

The port decodes requests, enforces deadlines and limits, and records metrics. A handler that raises `RpcError` fails
the call with that status. Any other exception is logged and fails the call with `INTERNAL`.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final, Protocol

from google.protobuf.message import Message

from paxos_twisted.apps.etcd.errors import Code, RpcError
from paxos_twisted.apps.etcd.operations import Failure
from paxos_twisted.common.principal import Principal
from paxos_twisted.server.epoch.assemble import NodeComponents
from paxos_twisted.server.etcd.schema import Method

ETCD_VERSION: Final = "3.6.0"
"""The version reported to clients. It has no suffix, because Patroni parses each part as an integer."""


class TentativeError(RpcError):
    """An error that may be due to outdated state. The port calls `Handlers.synchronize` and then retries once."""


@dataclass(slots=True)
class LazyMessage:
    """A message that is never in memory as a whole.

    Its length must be sent first, but keeping the encoded message until the client has read it would take memory in
    proportion to the number of clients. It is therefore generated twice: once to measure it, and once to send it.
    """

    message_type: type[Message]
    generate_parts: Callable[[], Iterator[Part]]
    """Returns the same content each time. The elements of a repeated field must be in consecutive parts."""
    size: int | None = None
    """The length of the protobuf encoding, once the encoder has needed it."""


Part = Callable[[], Message] | tuple[str, LazyMessage] | None
"""A function that builds some of a message's fields, a field name with a submessage, or None for a pause."""


class Caller(Protocol):
    """A client connection, which may carry many calls."""

    address: str
    principal: Principal | None
    """The subject of the client certificate, `ANONYMOUS` if there is none, or None without TLS."""
    context: Any
    """Per-connection state that belongs to the handlers. It is initially None."""
    handler_bytes: int
    """Memory that the handlers hold for this connection, such as watchers. They keep it up to date.

    The port itself accounts for open calls, their unanswered requests and unsent responses.
    """

    def set_authenticated(self, user_id: int) -> None:
        """Count the connection toward a user's limits. Repeated calls are cheap.

        With TLS, a connection has small limits and a deadline until this is called.
        """


class Call(Protocol):
    """One unary or streaming call. All methods do nothing once the call is closed."""

    method: Method
    caller: Caller
    metadata: Mapping[bytes, bytes]
    """Request metadata with lowercase keys, such as b"token", b"authorization" and b"hasleader"."""
    is_closed: bool
    is_synchronized: bool
    """Whether the handler is being retried after a `TentativeError`, so that the node's state is current."""
    on_close: Callable[[], None] | None
    """A callback that the handler may set. It runs once when the call ends for any reason, including `finish`."""

    @property
    def is_blocked(self) -> bool:
        """Whether earlier output is pending. A stream must stop sending until `StreamHandler.on_writable`."""

    @property
    def is_sending(self) -> bool:
        """Whether `send_paced` is in progress."""

    @property
    def is_stalled(self) -> bool:
        """Whether the client has stopped reading the call's output."""

    def has_room(self, size: int) -> bool:
        """Return whether a response of about `size` bytes may be built now. If not, use `send_paced`."""

    def send_paced(self, messages: Iterable[LazyMessage], held_bytes: int = 0, sort_bytes: int = 0) -> None:
        """Send messages as fast as the client and the node's memory allow. This ends a unary call.

        Args:
            messages: The responses. Each is requested after the previous one has been sent.
            held_bytes: The memory that they use until the call ends.
            sort_bytes: The additional memory that generating them needs.
        """

    def reply(self, response: Message) -> None:
        """Send the response of a unary call, and end the call successfully."""

    def send(self, response: Message) -> None:
        """Send one message of a streaming call."""

    def finish(self, code: Code = Code.OK, message: str = "") -> None:
        """End the call with a status."""

    def pause_requests(self) -> None:
        """Stop delivering the requests of a streaming call. Delivery also pauses while `is_blocked`."""

    def resume_requests(self) -> None:
        """Resume delivery in a later reactor turn."""


class StreamHandler(Protocol):
    """The server side of one streaming call."""

    def on_request(self, request: Any) -> None:
        """Handle the next request, which is an instance of the call's `Method.request`."""

    def on_half_close(self) -> None:
        """Handle the end of the requests. The call stays open until the handler finishes it."""

    def on_writable(self) -> None:
        """Continue sending, because `Call.is_blocked` has become false."""


class Handlers(Protocol):
    """The implementation of the API.

    The port's service creates one `paxos_twisted.server.etcd.api.EtcdApi(components)` for the first epoch.
    """

    def on_epoch_started(self, components: NodeComponents) -> None:
        """Switch to a later epoch. After a learner's promotion, the state and the client port are new as well."""

    def on_tick(self, components: NodeComponents) -> None:
        """Run periodic work. This is called every 20 ms."""

    def authenticate(self, call: Call) -> None:
        """Check the credentials of a call on an unauthenticated connection, before its request is read.

        On success, this calls `Caller.set_authenticated`. It is not called for public methods, or without TLS.

        Raises:
            RpcError: The credentials are missing or invalid.
        """

    def synchronize(self, callback: Callable[[Failure | None], None]) -> None:
        """Call `callback(None)` once this node has applied all writes acknowledged so far, or pass it a failure."""

    def handle_unary(self, call: Call, request: Message) -> None:
        """Start a unary call, which ends now or later with `Call.reply` or `Call.finish`."""

    def open_stream(self, call: Call) -> StreamHandler:
        """Start a streaming call."""

    def on_disconnect(self, caller: Caller) -> None:
        """Release a connection's state. All of its calls are already closed."""

    def describe_unimplemented(self, path: str) -> str:
        """Return the error message for an unsupported gRPC or JSON gateway path."""
