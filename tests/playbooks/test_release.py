"""The release archive that the playbooks install."""

import zipfile
from pathlib import Path

from tests.playbooks.test_inventory_checks import ANSIBLE, load_module


def test_console_scripts_are_read_from_wheel(tmp_path: Path) -> None:
    wheel = tmp_path / "ours.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        entry_points = "[console_scripts]\npaxosnode = a.b:main\nbankclient = c:main\n\n[other]\nx = y:z\n"
        archive.writestr("ours-1.dist-info/entry_points.txt", entry_points)
    assert load_module(ANSIBLE / "tools" / "release.py")._list_console_scripts(wheel) == ["bankclient", "paxosnode"]


def test_release_id_ignores_pip_metadata(tmp_path: Path) -> None:
    (tmp_path / "lib/ours.dist-info").mkdir(parents=True)
    release_ids = []
    for file in ("ours.py", "ours.dist-info/RECORD", "ours.py"):
        (tmp_path / "lib" / file).write_text(str(release_ids))
        release_ids.append(load_module(ANSIBLE / "tools" / "release.py")._compute_release_id(tmp_path))
    assert release_ids[0] == release_ids[1] != release_ids[2]
