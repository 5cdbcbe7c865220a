"""A playbook writes only the files that are wrong. So it must notice every way in which one can be wrong."""

import grp
import json
import os
import pwd
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.playbooks.test_inventory_checks import ANSIBLE, paxos
from tests.playbooks.test_playbooks import program, run

pytestmark = pytest.mark.ansible

MINE = {"owner": pwd.getpwuid(os.getuid()).pw_name, "group": grp.getgrgid(os.getgid()).gr_name}


def module(*rows: dict[str, str], **arguments: object) -> Any:
    """What paxos_files answers."""
    asked = {"ANSIBLE_MODULE_ARGS": {"files": paxos.with_contents([MINE | row for row in rows], []), **arguments}}
    words = [sys.executable, str(ANSIBLE / "library/paxos_files.py")]
    return json.loads(
        subprocess.run(words, input=json.dumps(asked).encode(), stdout=subprocess.PIPE, check=False).stdout
    )


def link_to_its_like(path: Path) -> None:
    path.symlink_to(path.rename(path.with_name("elsewhere")))


HARMS: dict[str, Callable[[Path], object]] = {
    "gone": Path.unlink,
    "another text": lambda path: path.write_text("größe"),
    "another mode": lambda path: path.chmod(0o666),
    "setuid": lambda path: path.chmod(0o4644),
    "a link": link_to_its_like,
}
if os.getuid() == 0:
    HARMS |= {
        "another owner": lambda path: os.chown(path, 1, -1),
        "a nameless group": lambda path: os.chown(path, -1, 4711),
    }


def test_the_files_that_are_wrong_are_written_and_their_handlers_told(tmp_path: Path) -> None:
    rows = [{"path": str(tmp_path / name), "content": "größe\n", "notify": name} for name in ("right", *HARMS)]
    module(*rows)
    for name, harm in HARMS.items():
        harm(tmp_path / name)
    assert module(*rows, _ansible_check_mode=True)["handlers"] == list(HARMS)
    assert module(*rows)["handlers"] == list(HARMS)
    assert not module(*rows)["changed"]
    for path in (tmp_path / name for name in HARMS):
        about = path.lstat()
        assert (path.read_text(), about.st_mode, about.st_uid, about.st_gid) == (
            "größe\n",
            0o100644,
            os.getuid(),
            os.getgid(),
        )


def test_folders_are_made_and_one_may_be_a_link_to_another_disk(tmp_path: Path) -> None:
    right, link, opened, deep, file = (tmp_path / name for name in ("right", "link", "open", "gone/too", "file"))
    for folder, mode in (right, 0o755), (opened, 0o777):
        folder.mkdir()
        folder.chmod(mode)
    link.symlink_to(right)
    assert module(*({"path": str(path)} for path in (right, link, opened, deep)))["paths"] == [str(opened), str(deep)]
    assert {path.stat().st_mode for path in (opened, deep, deep.parent)} == {0o40755}
    file.touch(0o755)
    assert module({"path": str(file)})["msg"].startswith(f"{file}: [Errno 17] File exists")


def test_of_a_link_only_the_link_is_removed(tmp_path: Path) -> None:
    for name in "stays", "goes":
        (tmp_path / name / "within").mkdir(parents=True)
    (tmp_path / "link").symlink_to("stays")
    absent = [str(tmp_path / name) for name in ("link", "goes", "never there")]
    assert module(absent=absent, _ansible_check_mode=True)["paths"] == module(absent=absent)["paths"] == absent[:2]
    assert {path.name for path in tmp_path.rglob("*")} == {"stays", "within"}


def play(folder: Path, rows: list[dict[str, str]], code: int) -> str:
    task = {
        "import_role": {"name": "cluster", "tasks_from": "files"},
        "vars": {"cluster_files": [MINE | row for row in rows]},
    }
    here = {"ansible_connection": "local", "ansible_python_interpreter": sys.executable}
    (folder / "play.yml").write_text(
        yaml.safe_dump([{"hosts": "localhost", "gather_facts": False, "vars": here, "tasks": [task]}])
    )
    return run(program("ansible-playbook"), "--diff", "-vvv", "-i", "localhost,", str(folder / "play.yml"), code=code)


def test_no_file_is_written_after_one_that_is_refused(tmp_path: Path) -> None:
    verdicts = {"first": "true", "refused": "false", "last": "true"}
    rows = [{"path": str(tmp_path / name), "content": "text", "validate": f"{verdicts[name]} %s"} for name in verdicts]
    assert "failed to validate" in play(tmp_path, rows, code=2)
    assert {path.name for path in tmp_path.iterdir()} == {"play.yml", "first"}


def test_sources_are_copied_as_they_are_and_no_key_is_shown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    texts = {"at home": "{{ $labels.node }} größe\r\n\n", "beside the play": "", "key": "do not tell"}
    for name, text in texts.items():
        (tmp_path / name).write_bytes(text.encode())
    sources = {"at home": "~/at home", "beside the play": "beside the play", "certs/key": str(tmp_path / "key")}
    rows = paxos.with_folders(
        [{"path": str(tmp_path / "to" / name), "src": source} for name, source in sources.items()]
    )
    output = play(tmp_path, rows, code=0)
    assert [(tmp_path / "to" / name).read_bytes().decode() for name in sources] == list(texts.values())
    assert "+{{ $labels.node }} größe" in output
    assert "do not tell" not in output and "ZG8gbm90IHRlbGw" not in output


@pytest.mark.parametrize(("old_mode", "new_mode"), [(0o600, "0600"), (0o644, "0640")])
def test_diff_hides_files_that_are_not_world_readable(tmp_path: Path, old_mode: int, new_mode: str) -> None:
    path = tmp_path / "service.env"
    path.write_text("PASSWORD=old-hunter2")
    path.chmod(old_mode)
    output = play(tmp_path, [{"path": str(path), "content": "PASSWORD=new-hunter2", "mode": new_mode}], code=0)
    assert path.read_text() == "PASSWORD=new-hunter2"
    assert "hunter2" not in output


def test_tasks_that_write_private_files_disable_diff() -> None:
    leaks = []
    tasks = [task for path in ANSIBLE.glob("roles/*/tasks/*.yml") for task in yaml.safe_load(path.read_text()) or []]
    while tasks:
        task = tasks.pop()
        if task.get("no_log") or task.get("diff") is False:
            continue
        tasks += [child for section in ("block", "rescue", "always") for child in task.get(section, [])]
        arguments = task.get("ansible.builtin.copy") or task.get("ansible.builtin.template") or {}
        if arguments.get("mode", "").endswith("0"):
            leaks.append(task["name"])
    assert leaks == []
