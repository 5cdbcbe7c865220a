"""Ways to get security wrong, and the test that notices each. Those that need a whole cluster, such as rights that only
the leader checks, are among the simulator's: `paxos_twisted_lab.simulator.mutants.permissions`."""

import inspect
import textwrap
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from paxos_twisted.security import identity
from paxos_twisted.security.identity import Identity, IdentityError, Papers
from paxos_twisted.server.clients.client_stream import ClientStream
from paxos_twisted.server.handshake import LocalNode
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.users import Users
from paxos_twisted.transport.tls import Encrypted, EncryptedPort
from tests.server.clients import test_port as clients
from tests.statemachine import test_quotas as quota
from tests.statemachine import test_users as users
from tests.transport import test_tls as tls

certs = tls.certs
dials = partial(partial, tls.test_nothing_is_said_to_a_stranger)

MUTANTS: dict[str, tuple[Any, str, str, Callable[..., None]]] = {
    "any certificate of the authority counts as any node": (
        LocalNode.check_peer,
        "(who.kind, who.name) != (NODE, str(hello.sender))",
        "False",
        tls.test_whoever_greets_as_a_node_must_have_its_certificate,
    ),
    "a user who is called like a node greets as that node": (
        LocalNode.check_peer,
        "(who.kind, who.name)",
        "(NODE, who.name)",
        tls.test_whoever_greets_as_a_node_must_have_its_certificate,
    ),
    "a user's certificate counts as a node's": (
        Papers.recognise_node,
        "who.kind != NODE or ",
        "",
        dials(answers="ann", wanted=None, complaint="it is user ann, not a node"),
    ),
    "a node of another cluster is taken": (
        Papers.recognise,
        "who.cluster != self.who.cluster",
        "False",
        tls.test_one_authority_of_two_clusters_does_not_make_them_one,
    ),
    "the greeting is sent before the name was looked at": (
        Encrypted._shake_hands,
        "do_handshake()",
        "do_handshake(); [*map(self._tls.write, self._held)]",
        dials(answers="node-1", wanted=2, complaint="it is node 1, not node 2"),
    ),
    "somebody comes in without a full handshake": (
        identity._context,
        "num_tickets = 0",
        "num_tickets = 2",
        tls.test_nobody_is_recognised_by_an_earlier_visit,
    ),
    "live connections are checked against the old list": (
        Users.apply,
        'outcome = self._apply(change)\n    if outcome == "done":',
        "self.on_change(); outcome = self._apply(change)\n    if False:",
        clients.test_a_user_speaks_for_his_own_sessions_until_he_is_removed,
    ),
    "clear text will do, too": (
        EncryptedPort.accept,
        "_Accepted(",
        "OpenPort.accept(",
        tls.test_clear_text_is_answered_in_clear_text,
    ),
    "one bad file at a renewal ends the node": (
        vars(Identity)["papers"].fget,
        "except IdentityError",
        "except ()",
        tls.test_new_certificates_are_used_without_a_restart,
    ),
    "rights are checked by the newest state": (
        ReplicatedState.apply,
        "claimed = 0",
        "claimed = 0; [self.users.apply(one) for one in commands if type(one) is UserChange]",
        users.test_a_right_counts_from_its_slot_on,
    ),
    "the session of another user is let through": (
        ClientStream.speak_for,
        "user_of(client) != self.user",
        "False",
        clients.test_a_user_speaks_for_his_own_sessions_until_he_is_removed,
    ),
    "rights are read once, as from a file": (
        Users.may,
        "rights = user.rights",
        "rights = vars(self).setdefault(user.name, user.rights)",
        users.test_what_is_forbidden_is_refused_everywhere_and_so_are_its_copies,
    ),
    "apply looks at the end of a token": (
        Users.may,
        "user.rights is None",
        "any(key.ends_ms < __import__('time').time() * 1000 for _, key in self.keys.items())",
        users.test_what_was_decided_is_applied_though_the_token_has_ended,
    ),
    "the number of a removed user is used again": (
        Users._apply,
        "known is not None and known.rights is not None:",
        "known is not None:",
        users.test_nobody_gets_the_number_of_another_user_or_comes_back_with_an_old_certificate,
    ),
    "usage is counted in memory, not from rows": (
        ReplicatedState.take_over,
        "self.owners.derive()",
        "",
        quota.test_a_user_has_his_part_of_the_state_and_leaves_the_rest_to_others,
    ),
    "a full user cannot delete": (
        ReplicatedState._execute_if_allowed,
        "self.application.adds(op)",
        "(self.application.adds(op) or type(op).__name__ == 'Delete')",
        quota.test_a_user_has_his_part_of_the_state_and_leaves_the_rest_to_others,
    ),
}
"""A function, some of its text, what stands there instead, and the test."""


@pytest.mark.parametrize("name", MUTANTS)
def test_it_is_noticed(name: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    function, right, wrong, test = MUTANTS[name]
    source = textwrap.dedent(inspect.getsource(function)).removeprefix("@property\n")
    assert source.count(right) == 1, "the code has changed: write this mutant anew"
    wanted = [one.name for one in inspect.signature(test).parameters.values() if one.default is one.empty]
    fixtures = {fixture: request.getfixturevalue(fixture) for fixture in wanted}
    made: dict[str, Any] = {}
    exec(source.replace(right, wrong), function.__globals__, made)
    monkeypatch.setattr(function, "__code__", made[function.__name__].__code__)
    with pytest.raises((AssertionError, pytest.fail.Exception, IdentityError)):
        test(**fixtures)
