"""Run the documentation examples that need hosts, in a fresh checkout."""

import json
import os
import shutil
import subprocess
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
    hosts = yaml.safe_load((ROOT / "ansible/inventories/lab/hosts.yml").read_text())
    hosts["all"]["vars"] = inventory["all"]["vars"]
    for group in ("paxosnodes", "monitoring"):
        for name, host in hosts["all"]["children"][group]["hosts"].items():
            host["ansible_host"] = inventory["_meta"]["hostvars"][name]["ansible_host"]
            host["grafana_install_method"] = "none"  # The lab can reach only the Debian mirror.
    (tmp_path / "hosts.yml").write_text(yaml.safe_dump(hosts))

    blocks = [block for page in PAGES for block in parse_blocks(page)]
    script = "".join(block.text for block in blocks if "test-lab-examples" in block.not_run_comment)
    assert "failover_test.yml" in script
    script = script.replace("/tmp/", f"{tmp_path}/")
    base_env = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "VIRTUAL_ENV"))}
    with (tmp_path / "output.log").open("w") as log:
        result = subprocess.run(
            ["bash", "-c", SCRIPT_PREAMBLE + script],
            cwd=checkout,
            env=base_env | {"PATH": "/usr/bin:/bin", "EDITOR": f"cp {tmp_path}/hosts.yml"},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            timeout=5400,
            check=False,
        )
    output = (tmp_path / "output.log").read_text()
    assert result.returncode == 0, output[-6000:]
