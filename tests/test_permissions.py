"""Every operation and HTTP request, checked against every permission.

The tables are written by hand from docs/security.md. Do not derive them from the code that they check.
"""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import combinations
from typing import Any, get_args

import pytest

from paxos_twisted.admin.admin_client import AdminClient, NodeRejectedError
from paxos_twisted.apps.auction import operations as auction
from paxos_twisted.apps.bank import state_machine as bank
from paxos_twisted.apps.chat import operations as chat
from paxos_twisted.apps.etcd import operations as etcd
from paxos_twisted.apps.kv import state_machine as kv
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.protocol.command import Command, Rejection, UserChange
from paxos_twisted.security.identity import make_token_identity
from paxos_twisted.statemachine.applications.adapter import FireTimer
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.users import hash_token, make_session_id
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.relaxed_timeouts import RELAXED_CONFIG
from tests.server.in_process_node import InProcessNode

CLUSTER_PERMISSIONS = ("all", "observe", "backup", "members", "users", "settings", "faults", "stop")
APPLICATION_PERMISSIONS = (
    *("account 1", "account 17", "account 18", "account *"),
    *("read a", "read b", "read a*", "read *", "write a", "write b", "write a*", "write *"),
    *("speak-as bob", "speak-as cleo", "speak-as *", "moderator", "auctioneer"),
)
PERMISSIONS = CLUSTER_PERMISSIONS + APPLICATION_PERMISSIONS

ACCOUNT_17 = {"account 17", "account *"}
READ_A, WRITE_A = {"read a", "read a*", "read *"}, {"write a", "write a*", "write *"}
SPEAK_AS_BOB = {"speak-as bob", "speak-as *"}

OPERATIONS: dict[str, list[tuple[Any, list[set[str]]]]] = {
    "bank": [
        (bank.BankOp(bank.BALANCE, 17), [ACCOUNT_17]),
        (bank.BankOp(bank.DEPOSIT, 17, 5), []),
        (bank.BankOp(bank.WITHDRAW, 17, 5), [ACCOUNT_17]),
        (bank.BankOp(bank.TRANSFER, 17, 5, 18), [ACCOUNT_17]),
    ],
    "kv": [
        (kv.Get("a"), [READ_A]),
        (kv.Get("ab"), [{"read a*", "read *"}]),
        (kv.List("a"), [{"read a*", "read *"}]),
        (kv.List("", after="a"), [{"read *"}]),
        (kv.Put("a", b"x"), [WRITE_A]),
        (kv.Delete("a"), [WRITE_A]),
        (kv.Increment("a"), [READ_A, WRITE_A]),
        (kv.CompareAndSet("a", b"wrong", b"x"), [READ_A, WRITE_A]),
        (kv.CompareAndSet("a", b"", b"x"), [READ_A, WRITE_A]),
        (kv.CompareAndSet("a", None, b"x"), [WRITE_A]),  # Creating a key compares no value.
    ],
    "etcd": [
        (etcd.Range(b"a"), [READ_A]),
        (etcd.Range(b"a", b"b"), [{"read a*", "read *"}]),
        (etcd.Range(b"ax", b"b", count_only=True), [{"read a*", "read *"}]),
        (etcd.Range(b"a\xff"), [{"read a*", "read *"}]),
        (etcd.Range(b"a", b"b\0"), [{"read *"}]),
        (etcd.Range(b"a", b"\0"), [{"read *"}]),
        (etcd.Put(b"a"), [WRITE_A]),
        (etcd.Put(b"a", prev_kv=True), [READ_A, WRITE_A]),
        (etcd.DeleteRange(b"a", prev_kv=True), [READ_A, WRITE_A]),
        (etcd.DeleteRange(b"a", b"b"), [{"write a*", "write *"}]),
        (etcd.Txn((etcd.Compare(b"a"),), (), (etcd.Put(b"b"),)), [READ_A, {"write b", "write *"}]),
        (etcd.Txn((), (), (etcd.Nested(0),), (etcd.NestedTxn((), (), (etcd.Put(b"a"),)),)), [WRITE_A]),
        (etcd.ReadTxn((), (etcd.Range(b"a"),), (etcd.Range(b"b"),)), [READ_A, {"read b", "read *"}]),
        (etcd.Compact(1), [{"all"}]),
        (etcd.Sweep(0), [{"all"}]),
        (etcd.Purge(0), [{"all"}]),
        (etcd.Expire(1, 1), [{"all"}]),
        (etcd.LeaseGrant(1, 5), []),  # Leases are protected by ownership. See tests/apps/etcd/test_leases.py.
        (etcd.LeaseKeepAlive(1), []),
        (etcd.LeaseRevoke(1), []),
        (etcd.LeaseTimeToLive(1), []),
        (etcd.LeaseLeases(), []),
    ],
    "chat": [
        (chat.Post("room", bytes(16), "ann", "hello"), []),
        (chat.Post("room", bytes(16), "bob", "hello"), [SPEAK_AS_BOB]),
        (chat.History("room"), []),
        (chat.Rooms(), []),
        (chat.Remove("room"), [{"moderator"}]),
        (FireTimer(0, b""), [set()]),
    ],
    "auction": [
        (auction.Start("vase"), [{"auctioneer"}]),
        (auction.Bid("vase", "ann", 5), []),
        (auction.Bid("vase", "bob", 5), [SPEAK_AS_BOB]),
        (auction.Status("vase", "bob"), []),
        (auction.Auctions(), []),
        (auction.Close("vase"), [{"auctioneer"}]),
        (auction.Remove("vase"), [{"auctioneer"}]),
        (FireTimer(0, b""), [set()]),
    ],
}
"""The operations of each application. The user, ann, needs `all` or one permission from each set."""

HTTP_REQUESTS = {
    "/admin/archive": "backup",
    "/admin/locks": "backup",
    "/admin/log": "backup",
    "/admin/audit": "observe",
    "/admin/backup": "backup",
    "/admin/fault": "faults",
    "/admin/handover": "stop",
    "/admin/members": "members",
    "/admin/prepare": "members",
    "/admin/settings": "settings",
    "/admin/snapshot": "backup",
    "/admin/users": "users",
    "/admin/watch": "backup",
    "/": "observe",
    "/clock": "observe",
    "/events": "observe",
    "/live": "observe",
    "/members": "observe",
    "/metrics": "observe",
    "/segments": "observe",
    "/status": "observe",
}
"""The only permission besides `all` that allows each request."""

PUBLIC_HTTP_REQUESTS = {"/health", "/healthz", "/livez", "/readyz", "/version"}


def list_paths(resource: Any, prefix: str = "") -> Iterator[str]:
    for name, child in resource.children.items():
        path = f"{prefix}/{name.decode()}"
        yield from list_paths(child, path) if child.children else [path]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessNode]:
    node = InProcessNode(tmp_path_factory.mktemp("endpoints"), "http_anonymous_read: false")
    yield node
    node.stop()


def test_table_lists_every_http_request(node: InProcessNode) -> None:
    factory = node.service.getServiceNamed("web").port.factory
    while not hasattr(factory, "resource"):
        factory = factory.wrappedFactory
    assert set(list_paths(factory.resource)) == set(HTTP_REQUESTS) | PUBLIC_HTTP_REQUESTS


@pytest.mark.parametrize("token", ["", "operator:wrong"])
def test_http_requests_require_credentials(node: InProcessNode, token: str) -> None:
    (member,) = node.config.nodes
    api = AdminClient(member.id, member.http, 60, make_token_identity(node.config.cert_dir, token))
    with ThreadPoolExecutor(4) as pool:
        codes = {path: pool.submit(fetch_status_code, api, path, {}) for path in HTTP_REQUESTS}
        node.run_until(lambda: all(code.done() for code in codes.values()))
    assert {path: code.result() for path, code in codes.items()} == dict.fromkeys(HTTP_REQUESTS, 403)


def test_table_lists_every_operation() -> None:
    assert set(OPERATIONS) == set(APPLICATIONS)
    for name, rows in OPERATIONS.items():
        op_type = APPLICATIONS[name].state_machine().op_type
        assert {type(op) for op, _ in rows} == set(get_args(op_type) or [op_type])
    assert len({op.kind for op, _ in OPERATIONS["bank"]}) == len(bank.KIND_NAMES)


@pytest.mark.parametrize(("name", "op", "required"), [(name, *row) for name in OPERATIONS for row in OPERATIONS[name]])
def test_operation_requires_its_permissions(name: str, op: Any, required: list[set[str]]) -> None:
    application = APPLICATIONS[name].state_machine()
    state = ReplicatedState(application, 100_000)
    for number, granted in enumerate(granted for size in range(3) for granted in combinations(PERMISSIONS, size)):
        state.apply(Slot(state.applied + 1), [UserChange("", 0, "set", "ann", granted)])
        client = make_session_id(1, number)
        # The first command of a session and the later ones take different paths.
        commands: list[Any] = [Command(client, NO_SLOT, seq, seq, op) for seq in (1, 2)]
        results = state.apply(Slot(state.applied + 1), commands)
        if application.is_read(op):
            results.append(state.read(op, client, lambda: 0))
        is_allowed = "all" in granted or all(choices.intersection(granted) for choices in required)
        reasons = {result.reason if isinstance(result, Rejection) else None for result in results}
        assert reasons == {None if is_allowed else "forbidden"}, f"{op} with {granted}"


@pytest.fixture(scope="module")
def apis(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, AdminClient]]:
    """Start a node, and provide a client for each cluster permission.

    One more client has all of the bank's permissions. A client for each would exceed the node's handshake rate limit.
    """
    config = f"{RELAXED_CONFIG}http_anonymous_read: false\n"
    with LocalCluster.create(tmp_path_factory.mktemp("permissions"), nodes=1, extra_config=config) as cluster:
        cluster.start()
        cluster.wait_ready()
        (operator,) = cluster.apis.values()

        def change_user(**params: object) -> None:
            def is_applied() -> bool:
                return fetch_status_code(operator.with_timeout(60), "/admin/users", params) == 200

            cluster.wait_until(is_applied, 60, "the user was not changed")

        of_the_bank = tuple(each for each in APPLICATION_PERMISSIONS if each.startswith("account"))
        grants = {name: (name,) for name in CLUSTER_PERMISSIONS} | {"application": of_the_bank}
        clients = {}
        for number, permission in enumerate(grants):
            name, token = f"user{number}", f"user{number}:secret"
            change_user(kind="set", name=name, permissions=grants[permission])
            change_user(kind="token", name=name, token_hash=hash_token(token), expires_ms=1 << 50)
            identity = make_token_identity(cluster.config.cert_dir, token)
            clients[permission] = AdminClient(operator.node, operator.address, 60, identity)
        yield clients


def fetch_status_code(api: AdminClient, path: str, params: dict[str, object]) -> int:
    try:
        if path.startswith("/admin/"):
            api.post(path.removeprefix("/admin/"), params)
        else:
            api.get(path)
    except NodeRejectedError as error:
        return error.code
    return 200


@pytest.mark.integration
@pytest.mark.stage("quick")
def test_http_requests_require_their_permissions(apis: dict[str, AdminClient]) -> None:
    for path, required in HTTP_REQUESTS.items():
        # Every admin action rejects this parameter, so an authorized request returns 400 and has no effect.
        fetch = partial(fetch_status_code, path=path, params={"total_lines": -1})
        with ThreadPoolExecutor(len(apis)) as pool:
            codes = dict(zip(apis, pool.map(fetch, apis.values()), strict=True))
        authorized = 400 if path.startswith("/admin/") else 200
        assert codes == dict.fromkeys(apis, 403) | {"all": authorized, required: authorized}, path
