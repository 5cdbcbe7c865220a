"""The locations of the files that are not Python code, in an installed package and in a clone.

pyproject.toml maps each of them from its one source in the repository to its place in the wheel.
"""

from pathlib import Path
from typing import Final

_PROJECT_DIR: Final = Path(__file__).resolve().parents[2]
_INSTALLED_GUIDES_DIR: Final = _PROJECT_DIR / "paxos_twisted/guides"
_IS_INSTALLED: Final = _INSTALLED_GUIDES_DIR.is_dir()

GUIDES_DIR: Final = _INSTALLED_GUIDES_DIR if _IS_INSTALLED else _PROJECT_DIR / "docs"
"""The pages of the manual, as Markdown files."""

RESOURCE_DIR: Final = _PROJECT_DIR / "ansible_collections/paxos/twisted" if _IS_INSTALLED else _PROJECT_DIR
"""The parent of `prometheus/`, `grafana/` and `requirements/`. The release on a deployed host lacks it."""
