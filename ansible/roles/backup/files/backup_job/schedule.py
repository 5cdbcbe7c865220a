"""Predicts a job's next runs, so that the alert on a late backup can follow any schedule."""

import os
import re
import subprocess
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from itertools import count, islice

CRON_SCHEDULES: dict[str, Callable[[datetime], bool]] = {
    "@hourly": lambda hour: True,
    "@daily": lambda hour: hour.hour == 0,
    "@weekly": lambda hour: hour.hour == 0 and hour.isoweekday() == 7,  # In systemd, the week starts on Monday.
    "@monthly": lambda hour: hour.hour == 0 and hour.day == 1,
}
"""Whether cron starts a job at a full hour of local time."""


def predict_runs(schedule: str, now: float) -> list[float]:
    """Return the Unix times of the next two runs, or fewer if they are unknown.

    Args:
        schedule: One of `CRON_SCHEDULES`, a calendar expression of systemd, or "" if nothing starts the job.
        now: The current Unix time.
    """
    if schedule in CRON_SCHEDULES:
        start = datetime.fromtimestamp(now).replace(minute=0, second=0, microsecond=0)
        hours = (start + timedelta(hours=offset) for offset in count(1))
        return [hour.timestamp() for hour in islice(filter(CRON_SCHEDULES[schedule], hours), 2)]
    return _ask_systemd(schedule) if schedule else []


def _ask_systemd(calendar: str) -> list[float]:
    argv = ["systemd-analyze", "calendar", "--iterations=2", calendar]
    output = subprocess.run(argv, env=os.environ | {"LC_ALL": "C"}, capture_output=True, text=True, check=False).stdout
    # Each run is printed in local time, and again in UTC if that differs. The expression itself follows "form:".
    times = set(re.findall(r"(?m)(?<!form): \w{3} ([\d-]+ [\d:]+) (?:UTC|GMT)$", output))
    return sorted(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp() for text in times)
