"""`python -m prometheus` writes prometheus/rules/*.yml."""

from pathlib import Path

from prometheus.alerts import ALERTS, RUNBOOKS
from prometheus.recording import RECORDINGS
from prometheus.rules import alerts_yaml, recording_yaml

FOLDER = Path(__file__).parent / "rules"


def generated() -> dict[Path, str]:
    """The generated files and what belongs in them."""
    return {
        FOLDER / "paxos-recording.yml": recording_yaml("paxos-recording", RECORDINGS, "recording.py"),
        FOLDER / "paxos-alerts.yml": alerts_yaml("paxos-alerts", ALERTS, RUNBOOKS, "alerts.py"),
    }


if __name__ == "__main__":
    for path, text in generated().items():
        path.write_text(text, encoding="utf-8")
