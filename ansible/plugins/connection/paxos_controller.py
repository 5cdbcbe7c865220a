"""An Ansible connection that runs a task on the controller, always as the user who started the playbook.

`become: false` cannot ensure that. The variable `ansible_become` overrides the keyword, and `all.vars` also applies to
localhost. Setting the variable on the task would still lose against `-e ansible_become=true`. Use it like this:

    delegate_to: localhost
    vars:
      ansible_connection: paxos_controller
"""

from typing import Any

from ansible.plugins.connection import local

# Ansible reads a plugin's options from this text, and the base class needs that of pipelining.
DOCUMENTATION = """
name: paxos_controller
short_description: Run on the controller without privilege escalation
description: Like the local connection, except that it ignores all settings of become.
extends_documentation_fragment: [connection_pipelining]
"""


class Connection(local.Connection):  # type: ignore[misc]  # Ansible is untyped.
    """Ansible's entry point for connection plugins."""

    def set_become_plugin(self, plugin: Any) -> None:
        """Ignore the request for privilege escalation."""
