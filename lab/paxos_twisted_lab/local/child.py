"""`python -m paxos_twisted_lab.local.child PARENT MODULE ARGUMENT…`: run a module that dies when its parent does.

It receives SIGKILL when the parent ends, also when the parent was killed itself or when we are frozen. No cluster
of a demo or a test is left behind, whatever happens.
"""

import runpy
import sys

from paxos_twisted.common.portability import die_with_parent


def main() -> None:
    """Tie this process to its parent, then become the module."""
    die_with_parent(int(sys.argv[1]))
    sys.argv = sys.argv[2:]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
