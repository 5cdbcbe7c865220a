"""An Ansible action that runs the apt module, and waits while another process holds one of apt's locks.

unattended-upgrades can hold them for minutes after a host's first boot. The module's own `lock_timeout` is not enough:
it applies neither to a package file nor to python3-apt, which the module first installs on a host that lacks it.

The options and the result are those of `ansible.builtin.apt`.
"""

import re
import time
from typing import Any

from ansible.plugins.action import ActionBase

LOCK_TIMEOUT_S = 600
RETRY_DELAY_S = 5

LOCK_ERROR = re.compile(r"Could not get lock|Failed to lock apt|locked by another process")
"""The messages of apt-get, the module and dpkg."""


class ActionModule(ActionBase):  # type: ignore[misc]  # Ansible is untyped.
    """Ansible's entry point for action plugins."""

    def run(self, tmp: None = None, task_vars: Any = None) -> dict[str, Any]:
        """Run the module until it no longer fails because of a lock, or the time is up."""
        super().run(tmp, task_vars)
        deadline = time.monotonic() + LOCK_TIMEOUT_S
        while True:
            result: dict[str, Any] = self._execute_module("ansible.builtin.apt", task_vars=task_vars)
            is_locked = result.get("failed") and LOCK_ERROR.search(f"{result.get('msg')} {result.get('stderr')}")
            if not is_locked or time.monotonic() >= deadline:
                return result
            time.sleep(RETRY_DELAY_S)
