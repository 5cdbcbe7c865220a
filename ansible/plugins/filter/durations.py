"""Ansible filters for the times that an operator types."""

import re
import time
from datetime import datetime
from typing import Any

from ansible.errors import AnsibleFilterError

UNITS_S = {"s|secs?|seconds?": 1, "m|mins?|minutes?": 60, "h|hours?": 3600, "d|days?": 86400, "w|weeks?": 7 * 86400}


def age_seconds(value: object, variable: str) -> float:
    """Return how long ago a time such as `-2h` or `2027-01-09 14:30` was. The default zone is the controller's."""
    text = str(value).strip()
    age_s = 0.0
    for unit, unit_s in UNITS_S.items():
        if match := re.fullmatch(rf"-?(\d+(?:\.\d+)?) ?(?:{unit})(?: ago)?", text):
            age_s = float(match[1]) * unit_s
    if re.match(r"\d{4}-", text):
        try:
            age_s = time.time() - datetime.fromisoformat(text).timestamp()
        except ValueError as error:
            raise AnsibleFilterError(f"{variable} is {text!r}: {error}") from None
    if age_s <= 0:
        raise AnsibleFilterError(f"{variable} is {text!r}; use a past time, such as -30min, -2h or 2027-01-09T14:30")
    return age_s


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        return {"age_seconds": age_seconds}
