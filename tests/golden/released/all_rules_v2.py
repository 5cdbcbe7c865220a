"""The second version of the custom application of the recorded data. Like the first, it must never change.

The reconfiguration that activates it exercises `records_schema` and `runs_upgrade_hooks`.
"""

from all_rules import AllRules


class AllRulesV2(AllRules):
    version = 2

    def __init__(self) -> None:
        super().__init__()
        self.rates = self.get_rates()

    def on_upgrade(self) -> None:
        self.add("hook calls of version 2")
