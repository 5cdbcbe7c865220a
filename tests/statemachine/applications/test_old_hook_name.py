"""Tests that a helper named `on_upgrade`, from before that was a hook, changes no outcome in the old format."""

import pytest

from paxos_twisted.api import Application, Table, command
from paxos_twisted.protocol.command import Reconfiguration
from paxos_twisted.statemachine.rules import STRICT_FORMAT
from tests.statemachine.applications.test_application import Replica
from tests.statemachine.applications.test_indirect_tables import describe_obstacle
from tests.statemachine.helpers import OLD_FORMAT


class Plans(Application):
    def __init__(self) -> None:
        self.upgrades = Table("upgrades", int, int)

    def rebuild_indexes(self) -> None:
        self.count = len(self.upgrades)

    def on_upgrade(self) -> None:
        self.upgrades[len(self.upgrades)] = 1
        self.count += 1

    @command
    def upgrade_plan(self) -> tuple[int, int]:
        self.on_upgrade()
        return len(self.upgrades), self.count


class PlansV2(Plans):
    version = 2

    def on_upgrade(self) -> None:
        super().on_upgrade()


class PlansWithArgument(Plans):
    version = 2

    def on_upgrade(self, plan: int) -> None:  # type: ignore[override]
        super().on_upgrade()

    @command
    def upgrade_plan(self) -> tuple[int, int]:
        self.on_upgrade(1)
        return len(self.upgrades), self.count


class PlansWithContext(Plans):
    def on_upgrade(self) -> None:
        super().on_upgrade()
        self.upgrades[0] = self.context.now_ms


def make_old_replica(cls: type[Plans]) -> Replica:
    replica = Replica(cls)
    replica.state.application.format = OLD_FORMAT
    return replica


@pytest.mark.parametrize("cls", [Plans, PlansV2, PlansWithArgument, PlansWithContext])
def test_old_format_starts_without_the_writes_of_the_helper(cls: type[Plans]) -> None:
    assert make_old_replica(cls).call(cls.upgrade_plan) == (1, 1)
    assert describe_obstacle(cls, (cls.version, cls.version), (OLD_FORMAT, OLD_FORMAT)) == ""


def test_old_format_does_not_run_the_helper_when_the_version_changes() -> None:
    replica = make_old_replica(PlansV2)
    state = replica.state
    state.activate_version(state.installed_versions.supported[0])
    newest = state.installed_versions.newest
    state.finish_epoch(Reconfiguration(0, (), state.applied, OLD_FORMAT, application_version=newest))
    assert replica.call(Plans.upgrade_plan) == (1, 1)


def test_node_that_joins_a_cluster_of_the_old_format_has_already_discarded_those_writes() -> None:
    replica = Replica(Plans)
    replica.state.discard()
    replica.state.application.format = OLD_FORMAT
    assert not replica.app.upgrades


@pytest.mark.parametrize(("cls", "cause"), [(PlansWithArgument, "'plan'"), (PlansWithContext, "use the context")])
@pytest.mark.parametrize("previous_format", [OLD_FORMAT, STRICT_FORMAT])
def test_new_format_refuses_a_hook_that_fails_on_empty_tables(
    cls: type[Plans], cause: str, previous_format: int
) -> None:
    obstacle = describe_obstacle(cls, (1, cls.version), (previous_format, STRICT_FORMAT))
    assert "rename it" in obstacle
    assert cause in obstacle


def test_first_version_with_a_helper_that_has_parameters_is_refused() -> None:
    class Discounts(Plans):
        def on_upgrade(self, percent: int = 10) -> None:
            self.upgrades[0] = percent

    with pytest.raises(TypeError, match="rename the method, which is a harmless edit"):
        Replica(Discounts)


def test_command_with_the_name_keeps_running_because_logs_contain_it() -> None:
    class Orders(Application):
        def __init__(self) -> None:
            self.upgrades = Table("upgrades", int, int)

        @command
        def on_upgrade(self, plan: int = 0) -> int:  # type: ignore[override]
            self.upgrades[plan] = 1
            return len(self.upgrades)

    assert Replica(Orders).call(Orders.on_upgrade, 1) == 1
