"""Host facts and the wheelhouse, with this machine as the host."""

import json
import os
import socket
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.playbooks.test_playbooks import find_program, run

pytestmark = [pytest.mark.ansible, pytest.mark.requires("ss")]


def run_tasks(directory: Path, tasks: list[dict[str, Any]], code: int = 0, **variables: object) -> str:
    variables |= {"ansible_connection": "local", "ansible_python_interpreter": sys.executable}
    play = directory / "play.yml"
    play.write_text(json.dumps([{"hosts": "all", "vars": variables, "tasks": tasks}]))
    return run(find_program("ansible-playbook"), "-i", "localhost,", str(play), code=code)


def include(entry_point: str, **variables: object) -> dict[str, Any]:
    return {"include_role": {"name": "cluster", "tasks_from": entry_point}, "vars": variables}


def save(expression: str, path: Path) -> dict[str, Any]:
    return {"copy": {"content": "{{ " + expression + " | to_json }}", "dest": str(path)}}


@pytest.mark.requires(root=True)
def test_facts_list_listeners_and_only_real_releases(tmp_path: Path) -> None:
    """Old releases are deleted, and the installation directory may have other contents."""
    parent, tmp_path = tmp_path, tmp_path / "paxos-twisted-lab"
    tmp_path.mkdir()
    old, new = "f" * 12, "0" * 12
    for name in (old, new, "containerd"):
        (tmp_path / name).mkdir()
    (tmp_path / old / ".complete").touch()
    os.utime(tmp_path / old, (1, 1))
    for name in ("current", "a" * 12):
        (tmp_path / name).symlink_to(old)
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        tasks = [include("facts"), save("cluster_machine.facts", tmp_path / "facts")]
        run_tasks(tmp_path, tasks, cluster_install_dir=str(parent))
    facts = json.loads((tmp_path / "facts").read_text())
    assert (facts["programs"]["releases"], facts["programs"]["current"]) == ([old, new], old)
    assert {old, new}.intersection(facts["programs"]["complete"]) == {old}
    assert (port, os.getpid(), False) in [(row["port"], row["pid"], row["is_ours"]) for row in facts["listeners"]]


def test_release_id_depends_on_the_contents_of_extra_wheels(tmp_path: Path) -> None:
    contents = {"first": "one", "same": "one", "edited": "two"}
    tasks = [include("facts")]
    for name, content in contents.items():
        wheel = tmp_path / f"{name}.whl"
        wheel.write_text(content)
        tasks += [include("build", cluster_extra_wheels=[str(wheel)]), save("cluster_release", tmp_path / name)]
    output = run_tasks(tmp_path, [*tasks, include("build", cluster_extra_wheels=["/missing.whl"])], code=2)
    assert "/missing.whl, which is not a .whl file" in " ".join(output.split())
    first, same, edited = (json.loads((tmp_path / name).read_text()) for name in contents)
    assert first["release"] == same["release"] != edited["release"]
    assert {"bankclient", "paxosnode"} < set(first["commands"])


def test_controller_ignores_become(tmp_path: Path) -> None:
    """Extra variables override everything that a task can set."""
    play = tmp_path / "play.yml"
    write = {"command": f"touch {tmp_path}/written", "delegate_to": "localhost"}
    tasks = [write | {"vars": {"ansible_connection": "paxos.twisted.paxos_controller"}}]
    play.write_text(json.dumps([{"hosts": "all", "tasks": tasks}]))
    become = "ansible_become=true ansible_become_user=nobody ansible_become_exe=/bin/false"
    run(find_program("ansible-playbook"), "-i", "node1,", str(play), "-e", become, code=0)
    assert (tmp_path / "written").exists()


def test_failover_test_loads_a_custom_application_on_the_controller(tmp_path: Path) -> None:
    source = Path(__file__).parents[2] / "examples" / "counter.py"
    preflight = {"include_role": {"name": "crash_test", "tasks_from": "preflight"}}
    tasks = [
        {"group_by": {"key": "paxosnodes"}},
        {**preflight, "vars": {"cluster_application_source": str(source)}},
        save("true", tmp_path / "passed"),
        preflight,
    ]
    output = run_tasks(tmp_path, tasks, code=2, cluster_application="counter")
    assert (tmp_path / "passed").exists(), output
    assert "stderr: The test needs the application" in " ".join(output.split())
