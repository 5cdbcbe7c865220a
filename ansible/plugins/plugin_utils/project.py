"""The copy of the project that this collection belongs to, which is either a clone or an installed package."""

from importlib.metadata import Distribution, distributions
from pathlib import Path
from typing import Final

COLLECTION_DIR: Final = Path(__file__).resolve().parents[2]
"""The parent of `roles/` and `plugins/`. In a clone, the collection's links lead to `ansible/`."""

IS_INSTALLED: Final = COLLECTION_DIR.parent.parent.name == "ansible_collections"

PROJECT_DIR: Final = COLLECTION_DIR.parents[2] if IS_INSTALLED else COLLECTION_DIR.parent
"""The parent of `paxos_twisted/`: site-packages, or the root of the clone."""


def is_source_tree(directory: Path) -> bool:
    """Return whether a directory has the project's sources. Stray files in site-packages do not make it one."""
    return (directory / "pyproject.toml").is_file() and not is_installation(directory)


def is_installation(directory: Path) -> bool:
    """Return whether a directory is the one in which this collection's package is installed."""
    return IS_INSTALLED and directory.resolve() == PROJECT_DIR


def find_distribution() -> Distribution:
    """Return the metadata of the installed package."""
    return next(iter(distributions(name="paxos-twisted", path=[str(PROJECT_DIR)])))
