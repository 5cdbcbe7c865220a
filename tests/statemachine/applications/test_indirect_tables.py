"""Tests that a table outside an application's attributes is replicated only from a new version in the new format."""

from paxos_twisted.api import Application, Table
from paxos_twisted.apps.chat.state_machine import Chat
from paxos_twisted.apps.registry import load_class
from paxos_twisted.protocol.command import Reconfiguration
from paxos_twisted.statemachine.applications.versions import get_installed_versions
from paxos_twisted.statemachine.rules import STRICT_FORMAT
from tests.indirect_table_application import Rates
from tests.statemachine.applications.test_application import Replica
from tests.statemachine.helpers import OLD_FORMAT


class RatesV2(Rates):
    version = 2


class RatesV3(RatesV2):
    version = 3

    def __init__(self) -> None:
        super().__init__()
        self.shards = [Table("shard", str, int)]


class Repeated(Rates):
    def __init__(self) -> None:
        super().__init__()
        for _ in range(2):
            Table("scratch", str, int)


class LongChat(Chat):
    version = 2


def make_old_replica() -> Replica:
    replica = Replica(RatesV2)
    replica.state.application.format = OLD_FORMAT
    replica.state.activate_version(replica.state.installed_versions.supported[0])
    return replica


def describe_obstacle(cls: type[Application], versions: tuple[int, int], formats: tuple[int, int]) -> str:
    previous_format, format_version = formats
    installed = get_installed_versions(load_class(cls).state_machine())
    return installed.describe_obstacle(*versions, format_version, previous_format)


def test_old_format_neither_replicates_the_table_nor_undoes_its_writes() -> None:
    replica = make_old_replica()
    assert [table.name for table in replica.state.application.tables()][2:] == ["paid"]
    replica.call(Rates.set_rate, 3, True)
    assert replica.app.get_rates()["eur"] == 3


def test_new_version_starts_the_table_with_the_same_rows_on_every_replica() -> None:
    replica = make_old_replica()
    state = replica.state
    replica.call(Rates.set_rate, 3)  # A replica that has restarted from a snapshot would not have this write.
    assert replica.call(Rates.pay, "ann") == 3
    state.finish_epoch(Reconfiguration(0, (), state.applied, application_version=state.installed_versions.newest))
    assert replica.call(Rates.pay, "ann") == 5
    replica.call(Rates.set_rate, 4)
    replica.call(Rates.set_rate, 5, True)
    assert replica.restore().call(Rates.pay, "ann") == 9


def test_application_that_is_prepared_for_the_old_format_can_load_the_new_one() -> None:
    replica = Replica(Rates)
    for format_version in OLD_FORMAT, STRICT_FORMAT:
        replica.state.application.format = format_version
    replica.call(Rates.set_rate, 4)
    replica.call(Rates.set_rate, 5, True)
    assert replica.restore().call(Rates.pay, "ann") == 4


def test_finalizing_needs_a_new_version() -> None:
    assert "define a new version" in describe_obstacle(RatesV2, (1, 1), (OLD_FORMAT, STRICT_FORMAT))
    assert describe_obstacle(RatesV2, (1, 2), (OLD_FORMAT, STRICT_FORMAT)) == ""
    assert describe_obstacle(RatesV2, (1, 1), (OLD_FORMAT, OLD_FORMAT)) == ""
    assert describe_obstacle(RatesV2, (1, 1), (STRICT_FORMAT, STRICT_FORMAT)) == ""


def test_new_version_cannot_add_a_table_that_the_old_format_would_not_replicate() -> None:
    assert "'shard' needs format" in describe_obstacle(RatesV3, (1, 3), (OLD_FORMAT, OLD_FORMAT))
    assert describe_obstacle(RatesV3, (1, 2), (OLD_FORMAT, OLD_FORMAT)) == ""
    assert describe_obstacle(LongChat, (1, 2), (OLD_FORMAT, OLD_FORMAT)) == ""


def test_only_the_new_format_needs_unique_names() -> None:
    assert describe_obstacle(Repeated, (1, 1), (OLD_FORMAT, OLD_FORMAT)) == ""
    assert "must be unique" in describe_obstacle(Repeated, (1, 1), (STRICT_FORMAT, STRICT_FORMAT))
