"""A playbook writes only the files that are wrong. So it must notice every way in which one can be wrong."""

import grp
import os
import pwd
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml
from test_inventory_checks import ANSIBLE, load, paxos
from test_playbooks import program, run

pytest.importorskip("ansible", reason="Ansible is not here; type: pip install --group lab")
facts = load(ANSIBLE / "library" / "paxos_facts.py")

MINE = {"owner": pwd.getpwuid(os.getuid()).pw_name, "group": grp.getgrgid(os.getgid()).gr_name}


def link_to_its_like(path: Path) -> None:
    path.symlink_to(path.rename(path.with_name("elsewhere")))


@pytest.mark.parametrize("kind", ["src", "content"])
@pytest.mark.parametrize(
    ("harm", "wanted", "is_wrong"),
    [
        pytest.param(Path.touch, {}, False, id="it is right"),
        pytest.param(Path.unlink, {}, True, id="it is gone"),
        pytest.param(lambda path: path.write_text("größe"), {}, True, id="another text"),
        pytest.param(lambda path: path.chmod(0o666), {}, True, id="another mode"),
        pytest.param(lambda path: path.chmod(0o4644), {}, True, id="setuid"),
        pytest.param(link_to_its_like, {}, True, id="a link"),
        pytest.param(Path.touch, {"owner": "somebody"}, True, id="another owner"),
        pytest.param(Path.touch, {"group": "others"}, True, id="another group"),
    ],
)
def test_a_file(
    tmp_path: Path, kind: str, harm: Callable[[Path], object], wanted: dict[str, str], is_wrong: bool
) -> None:
    source, path = tmp_path / "source", tmp_path / "file"
    for one in source, path:
        one.write_text("größe\n")
        one.chmod(0o644)
    harm(path)
    row = {"path": str(path), kind: str(source) if kind == "src" else "größe\n"} | MINE | wanted
    found = {str(path): facts.file_state(str(path))}
    assert paxos.wrong_files([row], found) == ([row | {"mode": "0644"}] if is_wrong else [])
    assert paxos.wrong_files([row], found, folders=True) == []


@pytest.mark.parametrize("source", ["~/mine.yml", "pyproject.toml", "/nowhere/mine.yml"])
def test_ansible_finds_other_sources_itself(source: str) -> None:
    row = {"path": "/etc/mine.yml", "src": source, "mode": "0644"} | MINE
    assert paxos.wrong_files([row], {row["path"]: facts.file_state(str(ANSIBLE.parent / "pyproject.toml"))}) == [row]


@pytest.mark.lab
def test_no_file_is_written_after_one_that_is_refused(tmp_path: Path) -> None:
    rows = [
        {"path": str(tmp_path / name), "content": "text", "validate": f"{verdict} %s"} | MINE
        for name, verdict in (("first", "true"), ("refused", "false"), ("last", "true"))
    ]
    task = {"import_role": {"name": "cluster", "tasks_from": "files"}, "vars": {"cluster_files": rows}}
    here = {"ansible_connection": "local", "ansible_python_interpreter": sys.executable}
    play = tmp_path / "play.yml"
    play.write_text(yaml.safe_dump([{"hosts": "localhost", "vars": here, "tasks": [task]}]))
    assert "failed to validate" in run(program("ansible-playbook"), "-i", "localhost,", str(play), code=2)
    assert {path.name for path in tmp_path.iterdir()} == {"play.yml", "first"}


def test_a_folder(tmp_path: Path) -> None:
    for name, mode in ("right", 0o755), ("open", 0o777):
        (tmp_path / name).mkdir()
        (tmp_path / name).chmod(mode)
    (tmp_path / "file").touch(0o755)
    rows = [{"path": str(tmp_path / name)} | MINE for name in ("right", "open", "file", "gone")]
    found = {row["path"]: facts.file_state(row["path"]) for row in rows}
    assert paxos.wrong_files(rows, found, folders=True) == [row | {"mode": "0755"} for row in rows[1:]]
    assert paxos.wrong_files(rows, found) == []
