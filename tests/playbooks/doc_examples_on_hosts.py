"""The blocks of the pages that need machines, typed in a fresh copy of the project: `make test-pages`.

They install everything themselves, and break the cluster in all ways. That takes too long for `make test-lab`, so
pytest does not find this file by its name.
"""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.playbooks.test_virtual_lab import Run, run  # noqa: F401 - the machines
from tests.test_doc_examples import BEGIN, ROOT, blocks

pytestmark = [pytest.mark.integration, pytest.mark.lab]

PAGES = (ROOT / "docs" / "operations.md", ROOT / "docs" / "fault-injection.md")


def test_what_the_pages_say_of_machines_works_as_typed(run: Run, tmp_path: Path) -> None:  # noqa: F811
    copy = tmp_path / "project"
    for name in run("git", "-C", str(ROOT), "ls-files").splitlines():
        (copy / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(ROOT / name, copy / name, follow_symlinks=False)

    machines = json.loads(run("inventories/virtual/hosts.py"))
    hosts = yaml.safe_load((ROOT / "ansible/inventories/lab/hosts.yml").read_text())
    hosts["all"]["vars"] = machines["all"]["vars"]
    for group in ("paxosnodes", "monitoring"):
        for name, host in hosts["all"]["children"][group]["hosts"].items():
            host["ansible_host"] = machines["_meta"]["hostvars"][name]["ansible_host"]
            host["grafana_install_method"] = "none"  # virtual machines reach only Debian's packages
    (tmp_path / "hosts.yml").write_text(yaml.safe_dump(hosts))

    typed = "".join(block.text for page in PAGES for block in blocks(page) if block.kind == "sh" and not block.is_run)
    assert "failover_test.yml" in typed
    typed = typed.replace("/tmp/", f"{tmp_path}/")
    ours = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "VIRTUAL_ENV"))}
    with (tmp_path / "said").open("w") as said:
        done = subprocess.run(
            ["bash", "-c", BEGIN + typed],
            cwd=copy,
            env=ours | {"PATH": "/usr/bin:/bin", "EDITOR": f"cp {tmp_path}/hosts.yml"},
            stdin=subprocess.DEVNULL,
            stdout=said,
            stderr=subprocess.STDOUT,
            timeout=5400,
            check=False,
        )
    output = (tmp_path / "said").read_text()
    assert done.returncode == 0, output[-6000:]
