"""Run `paxos_twisted.cli.stored_revocations` from the controller's checkout, which standard input has as a ZIP file.

The host's release provides only the interpreter and the dependencies, because it may be too old to have that module.
"""

import base64
import os
import sys
import tempfile

# Memory comes first, because the disk may be full.
with tempfile.NamedTemporaryFile(dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None) as archive:
    archive.write(base64.b64decode(sys.stdin.read()))
    archive.flush()
    sys.path.insert(0, archive.name)
    from paxos_twisted.cli.stored_revocations import main

    main(*sys.argv[1:])
