"""Exec wrapper: `python -m benchmarks.execute PROGRAM ARGUMENT…`.

Running this module through `paxos_twisted_lab.local.child` makes an arbitrary program die with its parent.
"""

import os
import sys

if __name__ == "__main__":
    os.execvp(sys.argv[1], sys.argv[1:])
