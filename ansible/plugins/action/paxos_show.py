"""An Ansible action that shows the text `msg`, which may have several lines and commands to copy.

It is `ansible.builtin.debug`, except with Ansible's default output. That prints a message as a JSON string, on one line
and with escaped quotes.
"""

from typing import Any

from ansible import constants
from ansible.plugins.action import debug

DEFAULT_CALLBACKS = ("default", "ansible.builtin.default")


def prints_json_strings() -> bool:
    """Return whether the output is meant for people, and yet shows results as JSON."""
    callback = constants.DEFAULT_STDOUT_CALLBACK
    return callback in DEFAULT_CALLBACKS and (
        constants.config.get_config_value("result_format", plugin_type="callback", plugin_name=callback) == "json"
    )


class ActionModule(debug.ActionModule):  # type: ignore[misc]  # Ansible is untyped.
    """Ansible's entry point for action plugins."""

    def run(self, tmp: None = None, task_vars: Any = None) -> dict[str, Any]:
        """Show the message."""
        result: dict[str, Any] = super().run(tmp, task_vars)
        if prints_json_strings() and result.pop("_ansible_verbose_always", False):
            self._display.display(str(result["msg"]))
        return result
