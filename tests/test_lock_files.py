"""The lock files in requirements/ match pyproject.toml. Run `make lock` if these tests fail."""

import re
import tomllib
from collections.abc import Iterable, Iterator
from importlib.metadata import requires
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[1]
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
PROJECT, GROUPS = PYPROJECT["project"], PYPROJECT["dependency-groups"]
DECLARED = GROUPS | {
    "runtime": PROJECT["dependencies"],
    "ansible": PROJECT["optional-dependencies"]["ansible"],
    "etcd": PROJECT["optional-dependencies"]["etcd"],
    "build": GROUPS["build"] + PYPROJECT["build-system"]["requires"],
}
LOCKS = sorted({path.stem for path in ROOT.glob("requirements/*.txt")} - {"constraints"})


def read_entries(lock: str) -> list[str]:
    text = (ROOT / "requirements" / f"{lock}.txt").read_text().replace("\\\n", "")
    return [line for line in text.splitlines() if not line.lstrip().startswith("#")]


def read_versions(lock: str) -> dict[str, str]:
    """Return the pinned version of each package that applies to this interpreter."""
    pins = (Requirement(entry.partition("--hash")[0]) for entry in read_entries(lock))
    return {pin.name: str(pin.specifier).removeprefix("==") for pin in pins if not pin.marker or pin.marker.evaluate()}


def expand(entries: Iterable[str | dict[str, str]]) -> Iterator[Requirement]:
    """Resolve included groups and references to the project's own extras."""
    for entry in entries:
        if isinstance(entry, dict):
            yield from expand(GROUPS[entry["include-group"]])
        elif (requirement := Requirement(entry)).name == PROJECT["name"]:
            for extra in requirement.extras:
                yield from expand(PROJECT["optional-dependencies"][extra])
        else:
            yield requirement


@pytest.mark.parametrize("lock", LOCKS)
def test_entries_have_a_version_and_hashes_but_no_url(lock: str) -> None:
    for entry in read_entries(lock):
        assert re.fullmatch(r"[\w-]+==[\w.]+( ; [^-/]+)?( +--hash=sha256:[0-9a-f]{64})+", entry)


@pytest.mark.parametrize("lock", LOCKS)
def test_pins_satisfy_pyproject_and_agree_with_each_other(lock: str) -> None:
    versions = read_versions(lock)
    assert versions.items() <= read_versions("constraints").items()
    for requirement in expand(DECLARED[lock]):
        assert versions[canonicalize_name(requirement.name)] in requirement.specifier, requirement


def test_runtime_lock_includes_transitive_dependencies() -> None:
    versions = read_versions("runtime")
    extras = {canonicalize_name(requirement.name): requirement.extras for requirement in expand(DECLARED["runtime"])}
    for name in versions:
        for dependency in map(Requirement, requires(name) or ()):
            marker = dependency.marker
            if not marker or any(marker.evaluate({"extra": extra}) for extra in ("", *extras.get(name, ()))):
                assert canonicalize_name(dependency.name) in versions, f"{name} requires {dependency}"
