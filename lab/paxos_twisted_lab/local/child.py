"""Launcher that ties a module's lifetime to its parent process.

    python -m paxos_twisted_lab.local.child PARENT MODULE ARGUMENT…

The process receives SIGKILL when its parent exits, even if the parent was killed or the process is suspended. Demos and
tests therefore never leave nodes running.
"""

import runpy
import sys

from paxos_twisted.common.portability import die_with_parent


def main() -> None:
    """Arrange to die with the parent, then run the module as `__main__`."""
    die_with_parent(int(sys.argv[1]))
    sys.argv = sys.argv[2:]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
