"""Run `paxos_twisted.cli.stored_revocations` on a node's host.

The host's release comes first, because it may be newer than the controller's checkout, and then only it can read the
data. If it lacks that module, the checkout's package is used, which standard input has as a ZIP file.
"""

import base64
import os
import sys
import sysconfig
import tempfile

archived_package = sys.stdin.read()
# Memory comes first, because the disk may be full.
with tempfile.NamedTemporaryFile(dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None) as archive:
    if not os.path.exists(f"{sysconfig.get_path('purelib')}/paxos_twisted/cli/stored_revocations.py"):
        archive.write(base64.b64decode(archived_package))
        archive.flush()
        sys.path.insert(0, archive.name)
    from paxos_twisted.cli.stored_revocations import main

    main(*sys.argv[1:])
