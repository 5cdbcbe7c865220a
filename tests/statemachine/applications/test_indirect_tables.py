"""Tests that a table outside an application's attributes is replicated only from a new version in the new format."""

from dataclasses import dataclass
from typing import Any

import pytest

from paxos_twisted.api import Application, Table, command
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

    def __init__(self) -> None:
        super().__init__()
        self.rates = self.get_rates()


class RatesWithoutChange(Rates):
    version = 2


class RatesWithoutTable(Rates):
    version = 2

    def __init__(self) -> None:
        self.paid = Table("paid", str, int)


class RatesInList(Rates):
    version = 2

    def __init__(self) -> None:
        super().__init__()
        self.tables = [self.paid]


@dataclass(slots=True, eq=False)
class Wrapper:
    table: Table[str, int]
    extra: Any


class Counted(Application):
    def __init__(self) -> None:
        self.accounts = Table("accounts", str, int)
        self.wrapper = Wrapper(self.accounts, 0)

    @command
    def put(self, user: str) -> int:
        self.wrapper.extra += 1
        self.wrapper.table[user] = 1
        return len(self.accounts)


class Priced(Counted):
    def __init__(self) -> None:
        super().__init__()
        self.prices = Wrapper(self.accounts, {"gold": 1})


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


def test_node_that_joins_a_cluster_of_the_old_format_has_the_initial_rows() -> None:
    replica = Replica(Rates)
    replica.state.discard()
    replica.state.application.format = OLD_FORMAT
    assert dict(replica.app.get_rates()) == {"eur": 2}


def test_another_epoch_in_the_old_format_keeps_the_rows() -> None:
    replica = make_old_replica()
    replica.call(Rates.set_rate, 3)
    replica.state.application.format = OLD_FORMAT
    assert replica.call(Rates.pay, "ann") == 3


def test_finalizing_needs_a_new_version_that_adopts_or_drops_the_table() -> None:
    assert "define a new version" in describe_obstacle(RatesV2, (1, 1), (OLD_FORMAT, STRICT_FORMAT))
    assert "define a new version" in describe_obstacle(RatesWithoutChange, (1, 2), (OLD_FORMAT, STRICT_FORMAT))
    assert describe_obstacle(RatesWithoutTable, (1, 2), (OLD_FORMAT, STRICT_FORMAT)) == ""
    assert describe_obstacle(RatesV2, (1, 2), (OLD_FORMAT, STRICT_FORMAT)) == ""
    assert describe_obstacle(RatesV2, (1, 1), (OLD_FORMAT, OLD_FORMAT)) == ""
    assert describe_obstacle(RatesV2, (1, 1), (STRICT_FORMAT, STRICT_FORMAT)) == ""


@pytest.mark.parametrize("cls", [RatesV2, LongChat])
def test_old_format_switches_to_no_other_version(cls: type[Application]) -> None:
    assert "finalize that upgrade" in describe_obstacle(cls, (1, 2), (OLD_FORMAT, OLD_FORMAT))
    assert describe_obstacle(cls, (1, 2), (OLD_FORMAT, STRICT_FORMAT)) == ""


def test_new_version_cannot_drop_the_table_once_it_is_replicated() -> None:
    problem = describe_obstacle(RatesWithoutTable, (1, 2), (STRICT_FORMAT, STRICT_FORMAT))
    assert "must keep the name and types of the table 'rates'" in problem


def test_old_format_runs_no_class_with_a_table_in_an_ordinary_helper() -> None:
    assert "keeps a table in tables" in describe_obstacle(RatesInList, (2, 2), (OLD_FORMAT, OLD_FORMAT))


def test_old_format_lets_a_command_change_a_helper() -> None:
    replica = Replica(Counted)
    replica.state.application.format = OLD_FORMAT
    assert replica.call(Counted.put, "ann") == 1


@pytest.mark.parametrize(("cls", "problem"), [(Priced, "prices.extra is mutable"), (Repeated, "must be unique")])
def test_class_that_only_the_old_format_could_run_is_refused(cls: type[Application], problem: str) -> None:
    with pytest.raises(TypeError, match=problem):
        load_class(cls)
