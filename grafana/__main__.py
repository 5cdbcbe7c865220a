"""`python -m grafana` writes grafana/dashboards/Paxos/*.json. `python -m grafana counter.py` prints the dashboard of
your own application."""

import sys
from pathlib import Path

from grafana.definitions import PAGES, of_application
from grafana.layout import FOLDER, written
from paxos_twisted.apps.registry import find

HERE = Path(__file__).parent


def generated() -> dict[Path, str]:
    """The generated files and what belongs in them."""
    return {HERE / "dashboards" / FOLDER / f"{page.name}.json": written(page) for page in PAGES}


def main(place: str | None = None) -> None:
    """Write all, or print that of the application at `place`."""
    if place is not None:
        app = find(place)
        assert app is not None, f"there is no application {place}"
        print(written(of_application(app.state_machine())), end="")
        return
    for path, text in generated().items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main(*sys.argv[1:])
