"""A node gives no backup that looks good and is not."""

from typing import Any
from unittest.mock import Mock

import pytest

from paxos_twisted.common.types import NO_SLOT
from paxos_twisted.server.web.admin_api import Orders
from paxos_twisted.server.web.http import Refusal


@pytest.mark.parametrize(
    ("driver", "is_stale", "why"),
    [
        pytest.param(
            {"participation.standing.founders": (), "state.applied": NO_SLOT},
            True,
            "it has nothing to give",
            id="the empty data directory of a new node",
        ),
        pytest.param(
            {"is_ordered": False, "lack": "nobody answers"},
            False,
            "cannot tell whether it has everything",
            id="a replica of EPaxos that is cut off",
        ),
    ],
)
def test_a_backup_is_refused(driver: dict[str, Any], is_stale: bool, why: str) -> None:
    parts = Mock(driver=Mock(**driver), clients=Mock(rival=""))
    orders = Orders(Mock(), Mock(), Mock(is_stopped=False), lambda: parts, Mock(), Mock())
    with pytest.raises(Refusal, match=why):
        orders.backup({"stale": is_stale})
