"""Tests for drift detection, validation and secret handling in the paxos_files module."""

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
from tests.playbooks.test_playbooks import find_program, run

pytestmark = pytest.mark.ansible

CURRENT_OWNER = {"owner": pwd.getpwuid(os.getuid()).pw_name, "group": grp.getgrgid(os.getgid()).gr_name}


def run_module(*rows: dict[str, str], **arguments: object) -> Any:
    """Run the paxos_files module and return its result."""
    request = {
        "ANSIBLE_MODULE_ARGS": {"files": paxos.with_contents([CURRENT_OWNER | row for row in rows], []), **arguments}
    }
    argv = [sys.executable, str(ANSIBLE / "library/paxos_files.py")]
    return json.loads(
        subprocess.run(argv, input=json.dumps(request).encode(), stdout=subprocess.PIPE, check=False).stdout
    )


def replace_with_symlink(path: Path) -> None:
    path.symlink_to(path.rename(path.with_name("elsewhere")))


DRIFTS: dict[str, Callable[[Path], object]] = {
    "gone": Path.unlink,
    "another text": lambda path: path.write_text("größe"),
    "another mode": lambda path: path.chmod(0o666),
    "setuid": lambda path: path.chmod(0o4644),
    "a link": replace_with_symlink,
}
if os.getuid() == 0:
    DRIFTS |= {
        "another owner": lambda path: os.chown(path, 1, -1),
        "a nameless group": lambda path: os.chown(path, -1, 4711),
    }


def test_drifted_files_are_rewritten_and_notify_handlers(tmp_path: Path) -> None:
    rows = [{"path": str(tmp_path / name), "content": "größe\n", "notify": name} for name in ("right", *DRIFTS)]
    run_module(*rows)
    for name, apply_drift in DRIFTS.items():
        apply_drift(tmp_path / name)
    assert run_module(*rows, _ansible_check_mode=True)["handlers"] == list(DRIFTS)
    assert run_module(*rows)["handlers"] == list(DRIFTS)
    assert not run_module(*rows)["changed"]
    for path in (tmp_path / name for name in DRIFTS):
        info = path.lstat()
        assert (path.read_text(), info.st_mode, info.st_uid, info.st_gid) == (
            "größe\n",
            0o100644,
            os.getuid(),
            os.getgid(),
        )


def test_directories_are_created_and_symlinks_followed(tmp_path: Path) -> None:
    unchanged, link, world_writable, deep, file = (
        tmp_path / name for name in ("right", "link", "open", "gone/too", "file")
    )
    for directory, mode in (unchanged, 0o755), (world_writable, 0o777):
        directory.mkdir()
        directory.chmod(mode)
    link.symlink_to(unchanged)
    assert run_module(*({"path": str(path)} for path in (unchanged, link, world_writable, deep)))["paths"] == [
        str(world_writable),
        str(deep),
    ]
    assert {path.stat().st_mode for path in (world_writable, deep, deep.parent)} == {0o40755}
    file.touch(0o755)
    assert run_module({"path": str(file)})["msg"].startswith(f"{file}: [Errno 17] File exists")


def test_removal_does_not_follow_symlinks(tmp_path: Path) -> None:
    for name in "stays", "goes":
        (tmp_path / name / "within").mkdir(parents=True)
    (tmp_path / "link").symlink_to("stays")
    absent = [str(tmp_path / name) for name in ("link", "goes", "never there")]
    assert (
        run_module(absent=absent, _ansible_check_mode=True)["paths"] == run_module(absent=absent)["paths"] == absent[:2]
    )
    assert {path.name for path in tmp_path.rglob("*")} == {"stays", "within"}


def run_play(directory: Path, rows: list[dict[str, str]], code: int) -> str:
    task = {
        "import_role": {"name": "cluster", "tasks_from": "files"},
        "vars": {"cluster_files": [CURRENT_OWNER | row for row in rows]},
    }
    local_vars = {"ansible_connection": "local", "ansible_python_interpreter": sys.executable}
    (directory / "play.yml").write_text(
        yaml.safe_dump([{"hosts": "localhost", "gather_facts": False, "vars": local_vars, "tasks": [task]}])
    )
    return run(
        find_program("ansible-playbook"), "--diff", "-vvv", "-i", "localhost,", str(directory / "play.yml"), code=code
    )


def test_validation_failure_stops_later_writes(tmp_path: Path) -> None:
    validators = {"first": "true", "refused": "false", "last": "true"}
    rows = [
        {"path": str(tmp_path / name), "content": "text", "validate": f"{validators[name]} %s"} for name in validators
    ]
    assert "failed to validate" in run_play(tmp_path, rows, code=2)
    assert {path.name for path in tmp_path.iterdir()} == {"play.yml", "first"}


def test_sources_are_copied_verbatim_and_keys_hidden(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    texts = {"at home": "{{ $labels.node }} größe\r\n\n", "beside the play": "", "key": "do not tell"}
    for name, text in texts.items():
        (tmp_path / name).write_bytes(text.encode())
    sources = {"at home": "~/at home", "beside the play": "beside the play", "certs/key": str(tmp_path / "key")}
    rows = paxos.with_parent_dirs(
        [{"path": str(tmp_path / "to" / name), "src": source} for name, source in sources.items()]
    )
    output = run_play(tmp_path, rows, code=0)
    assert [(tmp_path / "to" / name).read_bytes().decode() for name in sources] == list(texts.values())
    assert "+{{ $labels.node }} größe" in output
    assert "do not tell" not in output and "ZG8gbm90IHRlbGw" not in output


@pytest.mark.parametrize(("old_mode", "new_mode"), [(0o600, "0600"), (0o644, "0640")])
def test_diff_hides_files_that_are_not_world_readable(tmp_path: Path, old_mode: int, new_mode: str) -> None:
    path = tmp_path / "service.env"
    path.write_text("PASSWORD=old-hunter2")
    path.chmod(old_mode)
    output = run_play(tmp_path, [{"path": str(path), "content": "PASSWORD=new-hunter2", "mode": new_mode}], code=0)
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
