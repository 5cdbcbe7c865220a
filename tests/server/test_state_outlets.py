"""A check of the server's source, which fails if a new endpoint reaches application data without `StateAccess`."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

import paxos_twisted

ROOT = Path(paxos_twisted.__file__).parent

HOLDERS = {"state", "application", "tail", "snapshots", "applied_hooks", "begin_snapshot", "hasher", "directory"}
"""Attributes that lead to application data, with or without a leading underscore."""

ETCD_HOLDERS = {"store", "history", "watches"}

NAMESAKES = ("lifecycle.state", "shared.application", "header.application", "settings.application", "hello.application")

METADATA = {
    "application", "application_version", "applied", "cost", "decoder", "epoch", "format", "has_ended_since",
    "incarnation", "installed_versions", "is_over_state_quota", "log_id", "name", "quotas", "revision", "session_start",
    "settings", "slots_from_snapshot", "users",
}  # fmt: skip
"""Members of the holders that reveal no application data."""

GUARDS = ("access.open", "access.permits", "_open_state")
"""The functions that check an outlet."""

REVIEWED = {
    "connects components": """ClientPort.__init__ ClientPort.attach ComponentFactory.build
        ComponentFactory.make_empty_state EpochHost._build EpochHost._start_epoch
        EpochHost.on_log_replaced EpochHost.on_log_written EtcdApi.__init__ EtcdApi.on_epoch_started
        ReplicaService._leave_epoch EtcdApi._attach_state NativeWatches.__init__ ReplicaService.stopService""",
    "checks requests": "PendingRequests.add_commands PendingRequests.check_reads PendingRequests.reject_read",
    "handles results that the driver has released": """PendingRequests._classify_result
        PendingRequests.send_read_results EtcdApi._on_election EtcdApi._on_result EtcdApi._read_range
        EtcdApi._read_short_range EtcdApi._start_lock""",
    "follows a check of the outlet": """ApplicationMetrics.refresh EtcdApi.on_tick StateHasher.get
        SubscriptionManager._build_frame SubscriptionManager.can_subscribe list_contenders""",
    "writes only to the node's own log": "report_expiries",
    "shows commands, but not their effects": """list_log _iter_runs TraceFormatter.on_applied TraceFormatter.on_send
        TraceStream.__init__ TraceStream.stop ChatLog._describe""",
    "reports positions and sizes": "_is_new _refresh_components describe_status",
    "has an unrelated attribute of the same name": """Lifecycle.advance Lifecycle.fail Lifecycle.is_terminating
        LocalNode.check_client ProtocolSampler.sample Recording.pack""",
}
"""Functions that use a holder without checking an outlet, by the reason that this is safe."""


def find_unguarded(tree: ast.Module | ast.ClassDef, holders: set[str]) -> Iterator[str]:
    """Yield the functions that take anything but metadata from a holder, and check no outlet."""
    for definition in tree.body:
        if isinstance(definition, ast.ClassDef):
            yield from (f"{definition.name}.{name}" for name in find_unguarded(definition, holders))
        elif isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef):
            nodes = list(ast.walk(definition))
            loads = [node for node in nodes if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Load)]
            uses = {node for node in loads if node.attr.lstrip("_") in holders}
            uses -= {node.value for node in loads if node.attr in METADATA}
            is_guarded = any(isinstance(node, ast.Call) and ast.unparse(node.func).endswith(GUARDS) for node in nodes)
            if not is_guarded and any(not ast.unparse(node).endswith(NAMESAKES) for node in uses):
                yield definition.name


def test_application_data_is_reached_only_through_an_outlet() -> None:
    unguarded = set()
    for path in (*ROOT.glob("server/**/*.py"), *ROOT.glob("observability/*.py")):
        holders = HOLDERS | ETCD_HOLDERS if path.match("etcd/api.py") else HOLDERS
        unguarded.update(find_unguarded(ast.parse(path.read_text()), holders))
    reviewed = {name for names in REVIEWED.values() for name in names.split()}
    assert not unguarded - reviewed, "get the data from driver.access.open(outlet)"
    assert not reviewed - unguarded, "delete these entries"


@pytest.mark.parametrize(
    ("body", "is_reported"),
    [
        ("return driver.state.application.accounts", True),
        ("state = driver.state; return state.tables()", True),
        ("return dump(components.clients.application)", True),
        ("return Outlet.READ, driver.state.application.accounts", True),
        ("return driver.tail.get_runs_after(0)", True),
        ("return driver.state.applied, driver.state.application.name", False),
        ("return driver.access.open(Outlet.READ).application.accounts", False),
    ],
)
def test_new_endpoint_is_reported_unless_it_is_guarded(body: str, is_reported: bool) -> None:
    assert any(find_unguarded(ast.parse(f"def endpoint(): {body}"), HOLDERS)) == is_reported
