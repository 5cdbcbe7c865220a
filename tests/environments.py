"""Offline virtual environments that contain only a wheel and its transitive dependencies."""

import re
import shutil
import subprocess
import sys
import venv
import zipfile
from collections.abc import Iterable
from importlib.metadata import distribution
from pathlib import Path

from packaging.requirements import Requirement


def copy_repository(directory: Path) -> Path:
    """Copy the working tree, without what Git ignores, into a new repository that has no commits."""
    root = Path(__file__).resolve().parents[1]
    names = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], cwd=root)
    for name in names.decode().split("\0")[:-1]:
        if not name.startswith("tests/") and (root / name).exists():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(root / name, directory / name, follow_symlinks=False)
    subprocess.run(["git", "init", "--quiet"], cwd=directory, check=True)
    return directory


def commit_all(repository: Path) -> str:
    """Commit every file, and return the commit."""
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]
    subprocess.run([*git, "add", "--all"], cwd=repository, check=True)
    subprocess.run([*git, "commit", "--quiet", "--message=Release"], cwd=repository, check=True)
    return subprocess.check_output([*git, "rev-parse", "HEAD"], cwd=repository, text=True).strip()


def build_wheel(project: Path, directory: Path) -> Path:
    """Build the project's wheel in `directory` and return its path."""
    command = [sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", str(directory)]
    subprocess.run(command, cwd=project, stdin=subprocess.DEVNULL, capture_output=True, check=True)
    (wheel,) = directory.glob("*.whl")
    return wheel


def install_wheel(wheel: Path, venv_dir: Path, additional: Iterable[str] = (), *, no_deps: bool = False) -> Path:
    """Create an environment with the wheel, its dependencies and `additional` ones. Return its interpreter."""
    venv.create(venv_dir, symlinks=True)
    (packages,) = venv_dir.glob("lib/python3*/site-packages")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(venv_dir / "wheel")
        (metadata_path,) = (name for name in archive.namelist() if name.endswith(".dist-info/METADATA"))
        required = re.findall(r"^Requires-Dist: (.*)", archive.read(metadata_path).decode(), re.MULTILINE)
    (packages / "wheel.pth").write_text(f"{venv_dir / 'wheel'}\n")
    for dependency in _resolve_dependencies(additional if no_deps else [*required, *additional]):
        for file in distribution(dependency).files or ():
            link = packages / file.parts[0]
            if file.parts[0] not in ("..", "__pycache__") and not link.exists():
                link.symlink_to(distribution(dependency).locate_file(file.parts[0]))
    return venv_dir / "bin" / "python"


def _resolve_dependencies(required: Iterable[str]) -> set[str]:
    """Return the names of the required distributions and their transitive dependencies."""
    seen: set[tuple[str, str]] = set()
    pending = [(Requirement(text), "") for text in required]
    while pending:
        requirement, extra = pending.pop()
        if requirement.marker is not None and not requirement.marker.evaluate({"extra": extra}):
            continue
        for requested_extra in ("", *requirement.extras):
            if (requirement.name, requested_extra) not in seen:
                seen.add((requirement.name, requested_extra))
                pending += [
                    (Requirement(text), requested_extra) for text in distribution(requirement.name).requires or ()
                ]
    return {name for name, _ in seen}
