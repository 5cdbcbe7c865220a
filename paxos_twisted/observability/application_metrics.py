"""What applications tell of their state, as metrics. Each replica counts as it executes the log, so every node shows
the same, a moment apart."""

from typing import Any

from paxos_twisted.observability.metric_types import Family, Group, Labels, counter, gauge
from paxos_twisted.statemachine.application import Application, Number


class ApplicationGroup(Group):
    """The numbers of one application."""

    def __init__(self, labels: Labels, application: Application) -> None:
        super().__init__(labels)
        self._application = application

    def refresh(self) -> None:
        """Take the numbers from the application; called before each scrape."""
        for family, value in zip(self.declared, self._application.measure(), strict=True):
            setattr(self, family.attribute, value)


def group_of(application: Application) -> type[ApplicationGroup]:
    """The kind of group that has its numbers."""
    families: dict[str, Any] = {number.name: _family(number) for number in application.numbers}
    what = f"Only nodes that run the application `{application.name}` have these."
    return type(application.name.title(), (ApplicationGroup,), families | {"__doc__": what})


def _family(number: Number) -> Family:
    make = counter if number.name.endswith("_total") else gauge
    family: Family = make(number.name, number.meaning, **({number.label: number.values} if number.label else {}))
    return family
