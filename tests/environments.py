"""Virtual environments as `pip install` would make them, without any download: of all that is installed here, they see
what a project requires, and what that requires in turn."""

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
    """The wheel of a project."""
    build = [sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", str(folder)]
    subprocess.run(build, cwd=project, stdin=subprocess.DEVNULL, capture_output=True, check=True)
    (wheel,) = folder.glob("*.whl")
    return wheel


def install(wheel: Path, home: Path) -> Path:
    """A new environment with a wheel and what it requires. Returns its Python."""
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
    """The names of what these requirements need, and of what that needs."""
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
