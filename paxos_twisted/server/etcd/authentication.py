"""Authentication of etcd calls, with the native port's users, credentials and lockout.

`Authenticate` takes a user's token as the password and returns that token. Nodes thus keep no login state, and the
token works on every node until it expires or is revoked. As in etcd, a token takes precedence over a certificate.
"""

from typing import Final, NamedTuple

from paxos_twisted.apps.etcd.errors import Code
from paxos_twisted.apps.etcd.operations import Failure
from paxos_twisted.common.principal import AuthenticationError
from paxos_twisted.security.tls_contexts import ANONYMOUS
from paxos_twisted.server.clients.port import ClientPort
from paxos_twisted.server.etcd import failures
from paxos_twisted.server.etcd.calls import Call
from paxos_twisted.server.etcd.transports.connection import EtcdConnection

REVOCATION_GRACE_S: Final = 5.0
"""Time for which a revoked connection drains, so that its client receives the results of earlier writes."""


class _Login(NamedTuple):
    """The credentials that a connection presented last, cached in `Caller.context`."""

    token: bytes
    user_id: int
    generation: object


def _decode_token(header: bytes) -> str:
    return header.removeprefix(b"Bearer ").decode(errors="replace")


class CallAuthenticator:
    """Resolver of the user of each call."""

    def __init__(self, clients: ClientPort) -> None:
        self._authenticator = clients.authenticator
        self._connections = clients.connections
        self._generation = object()

    def invalidate(self) -> None:
        """Discard the cached logins, because users have changed or tokens may have expired."""
        self._generation = object()

    def close_revoked_connections(self) -> None:
        """Close the connections whose certificate or, if they have none, last accepted token is no longer valid."""
        for connection in list(self._connections.active):
            if isinstance(connection, EtcdConnection) and connection.is_authenticated and connection.is_open:
                token = _decode_token(connection.context.token) if connection.context else ""
                try:
                    self._authenticator.authenticate(connection.principal, token, is_recheck=True)
                except AuthenticationError as error:
                    self._connections.record_rejection(
                        "client", "certificate", f"{connection.address}: {error.log_text}"
                    )
                    assert connection.session is not None
                    connection.session.drain()
                    self._connections.clock.callLater(REVOCATION_GRACE_S, connection.finish)

    def identify(self, call: Call, *, is_recheck: bool = False) -> int:
        """Return the ID of a call's user.

        Args:
            call: The call.
            is_recheck: Whether the call was accepted earlier, which exempts it from the lockout.

        Raises:
            RpcError: The credentials are missing or invalid.
        """
        caller = call.caller
        if caller.principal is None:
            return 0
        token = call.metadata.get(b"token") or call.metadata.get(b"authorization", b"")
        login: _Login | None = caller.context
        if login is not None and login.token == token:
            if login.generation is self._generation:
                return login.user_id
            is_recheck = True
        text = _decode_token(token)
        failure = failures.INVALID_TOKEN if text else failures.NO_CREDENTIALS
        user_id = self._verify(call, text, failure, is_recheck=is_recheck)
        caller.context = _Login(token, user_id, self._generation)
        return user_id

    def log_in(self, call: Call, name: str, password: str) -> str:
        """Return the token for later calls. The password is a token, with or without its "NAME:" prefix.

        Raises:
            RpcError: TLS is disabled, the credentials are invalid, or the user is locked out.
        """
        if call.caller.principal is None:
            raise failures.make_error(failures.AUTH_DISABLED)
        token = f"{name}:{password.removeprefix(f'{name}:')}"
        user_id = self._verify(call, token, failures.LOGIN_FAILED, is_recheck=False)
        call.caller.context = _Login(token.encode(), user_id, self._generation)
        return token

    def _verify(self, call: Call, token: str, token_failure: Failure, *, is_recheck: bool) -> int:
        caller = call.caller
        user_id = 0
        failure = None
        try:
            if caller.principal is not ANONYMOUS:
                user_id = self._authenticator.authenticate(caller.principal, "")
            if token or caller.principal is ANONYMOUS:
                failure = token_failure
                user_id = self._authenticator.authenticate(ANONYMOUS, token, is_recheck=is_recheck)
        except AuthenticationError as error:
            failure = failure or Failure(Code.UNAUTHENTICATED, f"etcdserver: {error}")
            if failure is not failures.NO_CREDENTIALS and not call.is_synchronized:
                raise failures.make_tentative(failure) from None
            self._connections.record_rejection("client", "certificate", f"{caller.address}: {error.log_text}")
            raise failures.make_error(failure) from None
        caller.set_authenticated(user_id)
        return user_id
