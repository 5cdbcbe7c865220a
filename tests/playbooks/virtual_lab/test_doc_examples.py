"""Run the documentation examples that need hosts, with the package installed from a fresh checkout."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.playbooks.virtual_lab.helpers import (
    Run,
)
from tests.test_doc_examples import ROOT, SCRIPT_PREAMBLE, parse_blocks

pytestmark = pytest.mark.stage("lab-examples")

PAGES = [ROOT / "docs" / name for name in ("ansible.md", "fault-injection.md")]


def test_deployment_examples_run_successfully(run: Run, tmp_path: Path) -> None:
    checkout = tmp_path / "project"
    for name in run("git", "-C", str(ROOT), "ls-files").splitlines():
        (checkout / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(ROOT / name, checkout / name, follow_symlinks=False)

    inventory = json.loads(run("inventories/virtual/hosts.py"))
    variables = inventory["all"]["vars"] | {"grafana_install_method": "none"}  # The lab reaches only the Debian mirror.
    user = variables.pop("ansible_user")
    (tmp_path / "settings.yml").write_text(yaml.safe_dump(variables))
    (tmp_path / "editor").write_text(f'cat {tmp_path}/settings.yml >> "$1"\n')

    blocks = [block for page in PAGES for block in parse_blocks(page)]
    script = "".join(block.text for block in blocks if "test-lab-examples" in block.not_run_comment)
    assert "failover_test.yml" in script
    script = script.replace("/tmp/", f"{tmp_path}/").replace("--user student", f"--user {user}")
    for number, name in enumerate(("node1", "node2", "node3", "monitor"), 1):
        script = script.replace(f"host{number}", inventory["_meta"]["hostvars"][name]["ansible_host"])
    base_env = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "VIRTUAL_ENV"))}
    with (tmp_path / "output.log").open("w") as log:
        result = subprocess.run(
            ["bash", "-c", SCRIPT_PREAMBLE + script],
            cwd=checkout,
            env=base_env | {"PATH": f"/usr/bin:/bin:{sys.base_prefix}/bin", "EDITOR": f"sh {tmp_path}/editor"},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            timeout=5400,
            check=False,
        )
    output = (tmp_path / "output.log").read_text()
    assert result.returncode == 0, output[-6000:]
    assert (tmp_path / "my-cluster/secrets/lab/ca.key").exists()
