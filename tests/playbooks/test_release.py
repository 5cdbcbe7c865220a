"""The release archive that the playbooks install."""

import zipfile
from pathlib import Path

from tests.playbooks.test_inventory_checks import ANSIBLE, load


def test_the_commands_of_a_release_are_those_of_its_wheel(tmp_path: Path) -> None:
    wheel = tmp_path / "ours.whl"
    with zipfile.ZipFile(wheel, "w") as packed:
        points = "[console_scripts]\npaxosnode = a.b:main\nbankclient = c:main\n\n[other]\nx = y:z\n"
        packed.writestr("ours-1.dist-info/entry_points.txt", points)
    assert load(ANSIBLE / "tools" / "release.py")._commands(wheel) == ["bankclient", "paxosnode"]


def test_a_release_is_named_after_its_files_and_not_after_what_pip_notes(tmp_path: Path) -> None:
    (tmp_path / "lib/ours.dist-info").mkdir(parents=True)
    names = []
    for file in ("ours.py", "ours.dist-info/RECORD", "ours.py"):
        (tmp_path / "lib" / file).write_text(str(names))
        names.append(load(ANSIBLE / "tools" / "release.py")._name(tmp_path))
    assert names[0] == names[1] != names[2]
