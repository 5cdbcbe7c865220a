"""Export of the metrics that applications declare.

Each replica updates them as it applies the log, so all nodes report the same values apart from replication lag.
"""

from typing import Any

from paxos_twisted.observability.metric_types import Family, Group, Labels, counter, gauge
from paxos_twisted.statemachine.application import Application, Number


class ApplicationGroup(Group):
    """The metrics of one application."""

    def __init__(self, labels: Labels, application: Application) -> None:
        super().__init__(labels)
        self._application = application

    def refresh(self) -> None:
        """Read the current values from the application before a scrape."""
        for family, value in zip(self.declared, self._application.measure(), strict=True):
            setattr(self, family.attribute, value)


def group_of(application: Application) -> type[ApplicationGroup]:
    """Create a metric group class from the application's metric declarations."""
    families: dict[str, Any] = {number.name: _family(number) for number in application.numbers}
    what = f"Only nodes that run the application `{application.name}` have these."
    return type(application.name.title(), (ApplicationGroup,), families | {"__doc__": what})


def _family(number: Number) -> Family:
    make = counter if number.name.endswith("_total") else gauge
    family: Family = make(number.name, number.meaning, **({number.label: number.values} if number.label else {}))
    return family
