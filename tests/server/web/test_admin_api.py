"""Tests that a node does not serve empty or possibly stale backups."""

from typing import Any
from unittest.mock import Mock

import pytest

from paxos_twisted.common.types import NO_SLOT
from paxos_twisted.server.web.admin_api import AdminApi
from paxos_twisted.server.web.http import AdminRequestError


@pytest.mark.parametrize(
    ("driver", "allow_stale", "message"),
    [
        pytest.param(
            {"status.metadata.initial_members": (), "state.applied": NO_SLOT},
            True,
            "has no state to back up",
            id="new node",
        ),
        pytest.param(
            {"is_ordered": False, "not_ready_reason": "no quorum"},
            False,
            "cannot confirm that this node's state is current",
            id="partitioned EPaxos replica",
        ),
    ],
)
def test_unreliable_backup_is_rejected(driver: dict[str, Any], allow_stale: bool, message: str) -> None:
    components = Mock(driver=Mock(**driver), clients=Mock(availability=Mock(cluster_conflict="")))
    admin_api = AdminApi(Mock(), Mock(), Mock(is_stopped=False), lambda: components, Mock(), Mock())
    with pytest.raises(AdminRequestError, match=message):
        admin_api.backup({"stale": allow_stale})
