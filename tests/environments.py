"""Offline virtual environments that contain only a wheel and its transitive dependencies."""

import re
import subprocess
import sys
import venv
import zipfile
from collections.abc import Iterable
from importlib.metadata import distribution
from pathlib import Path

from packaging.requirements import Requirement


def build(project: Path, folder: Path) -> Path:
    """Build the project's wheel in `directory` and return its path."""
    build = [sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", str(folder)]
    subprocess.run(build, cwd=project, stdin=subprocess.DEVNULL, capture_output=True, check=True)
    (wheel,) = folder.glob("*.whl")
    return wheel


def install(wheel: Path, home: Path) -> Path:
    """Create an environment with the wheel and symlinks to its dependencies. Return its interpreter."""
    venv.create(home, symlinks=True)
    (packages,) = home.glob("lib/python3*/site-packages")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(home / "wheel")
        (about,) = (name for name in archive.namelist() if name.endswith(".dist-info/METADATA"))
        required = re.findall(r"^Requires-Dist: (.*)", archive.read(about).decode(), re.MULTILINE)
    (packages / "wheel.pth").write_text(f"{home / 'wheel'}\n")
    for found in _all_of(required):
        for file in distribution(found).files or ():
            place = packages / file.parts[0]
            if file.parts[0] not in ("..", "__pycache__") and not place.exists():
                place.symlink_to(distribution(found).locate_file(file.parts[0]))
    return home / "bin" / "python"


def _all_of(required: Iterable[str]) -> set[str]:
    """Return the names of the required distributions and their transitive dependencies."""
    seen: set[tuple[str, str]] = set()
    open_ones = [(Requirement(text), "") for text in required]
    while open_ones:
        requirement, extra = open_ones.pop()
        if requirement.marker is not None and not requirement.marker.evaluate({"extra": extra}):
            continue
        for wanted in ("", *requirement.extras):
            if (requirement.name, wanted) not in seen:
                seen.add((requirement.name, wanted))
                open_ones += [(Requirement(text), wanted) for text in distribution(requirement.name).requires or ()]
    return {name for name, _ in seen}
