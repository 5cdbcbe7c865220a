"""Mutation tests that verify that each security bug is caught by a specific test.

Mutants that need a whole cluster are in `paxos_twisted_lab.simulator.mutants.permissions`.
"""

import inspect
import re
import textwrap
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from paxos_twisted.security.certificates import IdentityError
from paxos_twisted.security.identity import Identity
from paxos_twisted.security.tls_contexts import _make_server_context
from paxos_twisted.server.clients.pending import PendingRequests
from paxos_twisted.server.net.handshake import LocalNode
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.users import UserTable
from paxos_twisted.transport.tls import TlsProtocol, _ServerProtocol
from tests.server.clients import test_port as clients
from tests.statemachine import test_users as users
from tests.statemachine.clients import test_quotas as quota
from tests.transport import test_tls as tls

certs, other_certs = tls.certs, tls.other_certs
wrong_server_test = partial(partial, tls.test_no_data_is_sent_to_wrong_server)

MUTANTS: dict[str, tuple[Any, str, str, Callable[..., None]]] = {
    "any certificate is accepted as any node": (
        LocalNode.check_peer,
        "(principal.kind, principal.name) != (NODE, str(hello.sender))",
        "False",
        tls.test_peer_hello_must_match_certificate,
    ),
    "user with a numeric name is accepted as a node": (
        LocalNode.check_peer,
        "(principal.kind, principal.name)",
        "(NODE, principal.name)",
        tls.test_peer_hello_must_match_certificate,
    ),
    "user certificate is accepted for a server": (
        Identity.verify_node,
        "principal.kind != NODE or ",
        "",
        wrong_server_test(
            server_name="ann", expected_node=None, message="the certificate identifies user ann, not a node"
        ),
    ),
    "node of another cluster is accepted": (
        Identity.verify,
        "principal.cluster not in (own.principal.cluster, *(anchor.trust_domain for anchor in own.anchors))",
        "False",
        tls.test_same_ca_with_different_cluster_is_rejected,
    ),
    "data is sent before verification": (
        TlsProtocol._verify_peer,
        "try:",
        "self._send(b''.join(self._pending_writes))\n    try:",
        wrong_server_test(
            server_name="node-1", expected_node=2, message="the certificate identifies node 1, not node 2"
        ),
    ),
    "session resumption is enabled": (
        _make_server_context,
        "num_tickets = 0",
        "options &= ~ssl.OP_NO_TICKET",
        tls.test_sessions_are_not_resumed,
    ),
    "CA signature is not checked": (
        _make_server_context,
        "CERT_OPTIONAL",
        "CERT_NONE",
        tls.test_client_certificate_from_another_ca_is_rejected,
    ),
    "data from a rejected peer is delivered": (
        TlsProtocol._verify_peer,
        "self._reject_peer()",
        "self._send(self._error.encode())",
        partial(tls.test_expired_certificates, name="old", days_ago=1, is_accepted=False),
    ),
    "connections are rechecked before the change": (
        UserTable.apply,
        'outcome = self._apply(change)\n    if outcome == "done":',
        "self.on_change(); outcome = self._apply(change)\n    if False:",
        clients.test_user_is_limited_to_own_sessions_and_disconnected_on_deletion,
    ),
    "plaintext is accepted": (
        _ServerProtocol._on_plaintext,
        "self.factory.allows_plaintext",
        "True",
        tls.test_plaintext_client_gets_plaintext_rejection,
    ),
    "invalid renewed certificate is fatal": (
        Identity._reload_if_changed,
        "except IdentityError",
        "except ()",
        tls.test_certificates_are_reloaded_without_restart,
    ),
    "permissions apply before their slot": (
        ReplicatedState.apply,
        "results: list[Any] = []",
        "results: list[Any] = []; [self.users.apply(entry) for entry in commands if type(entry) is UserChange]",
        users.test_permission_takes_effect_at_its_slot,
    ),
    "session ownership is not checked": (
        PendingRequests.attach_session,
        "extract_user_id(client) != channel.user_id",
        "False",
        clients.test_user_is_limited_to_own_sessions_and_disconnected_on_deletion,
    ),
    "permissions are cached": (
        UserTable.has_permission,
        "permissions = user.permissions",
        "permissions = vars(self).setdefault(user.name, user.permissions)",
        users.test_forbidden_request_and_its_retries_are_rejected,
    ),
    "apply depends on token expiry": (
        UserTable.has_permission,
        "user.permissions is None",
        "any(token.expires_ms < __import__('time').time() * 1000 for _, token in self.tokens.items())",
        users.test_decided_command_is_applied_despite_expired_token,
    ),
    "deleted user ID is reused": (
        UserTable._apply,
        "existing is not None and existing.permissions is not None:",
        "existing is not None:",
        users.test_recreated_user_gets_new_id_and_keeps_revocations,
    ),
    "usage is not rebuilt from a snapshot": (
        ReplicatedState.install_from,
        "self.quotas.rebuild_indexes()",
        "",
        quota.test_user_quota_does_not_affect_other_users,
    ),
    "user over quota cannot delete": (
        ReplicatedState._execute_if_allowed,
        "self.application.would_grow_state(op)",
        "(self.application.would_grow_state(op) or type(op).__name__ == 'Delete')",
        quota.test_user_quota_does_not_affect_other_users,
    ),
}
"""For each mutant: the function, its original source text, the replacement, and the test that must fail."""


@pytest.mark.parametrize("name", MUTANTS)
def test_mutant_is_caught(name: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    function, original, replacement, test = MUTANTS[name]
    source = re.sub(r"\A@.*\n", "", textwrap.dedent(inspect.getsource(function)))
    assert source.count(original) == 1, "the source has changed; update this mutant"
    fixture_names = [
        parameter.name
        for parameter in inspect.signature(test).parameters.values()
        if parameter.default is parameter.empty
    ]
    fixtures = {fixture: request.getfixturevalue(fixture) for fixture in fixture_names}
    namespace: dict[str, Any] = {}
    exec(source.replace(original, replacement), function.__globals__, namespace)
    monkeypatch.setattr(function, "__code__", namespace[function.__name__].__code__)
    with pytest.raises((AssertionError, pytest.fail.Exception, IdentityError)):
        test(**fixtures)
