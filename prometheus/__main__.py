"""`python -m prometheus` writes prometheus/rules/*.yml."""

from pathlib import Path

from prometheus.alerts import ALERTS, RUNBOOK_URL
from prometheus.recording import RECORDING_RULES
from prometheus.rules import alerts_yaml, recording_yaml

RULES_DIR = Path(__file__).parent / "rules"


def render_files() -> dict[Path, str]:
    """Return the contents of each generated file by path."""
    return {
        RULES_DIR / "paxos-recording.yml": recording_yaml("paxos-recording", RECORDING_RULES, "recording.py"),
        RULES_DIR / "paxos-alerts.yml": alerts_yaml("paxos-alerts", ALERTS, RUNBOOK_URL, "alerts.py"),
    }


if __name__ == "__main__":
    for path, text in render_files().items():
        path.write_text(text, encoding="utf-8")
