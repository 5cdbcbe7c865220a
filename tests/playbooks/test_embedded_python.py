"""Check the Python imports embedded in Ansible tasks, which linters and refactoring tools do not see."""

import pkgutil
import re

from tests.playbooks.test_inventory_checks import ANSIBLE


def test_embedded_imports_resolve() -> None:
    source = "\n".join(path.read_text() for path in ANSIBLE.glob("roles/**/*.yml"))
    imports = re.findall(r"from (paxos_twisted\S*) import (.+)", source)
    assert imports
    for module, names in imports:
        for name in names.split(", "):
            pkgutil.resolve_name(f"{module}:{name}")
