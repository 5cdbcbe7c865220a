"""Where programs keep small things for their user from one run to the next. Nobody else can write there."""

import os
from pathlib import Path

from platformdirs import user_state_path


def own_folder() -> Path:
    """Return the per-user state directory, creating it if necessary.

    It is under $XDG_STATE_HOME if that is set, and otherwise in the platform's standard location.

    Raises:
        OSError: it cannot be made, or others may write there.
    """
    try:
        folder = user_state_path("paxos-twisted").expanduser()
    except RuntimeError as error:
        raise FileNotFoundError(2, "this user has no home directory", "~") from error
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    found = folder.stat()
    if found.st_uid != os.getuid() or found.st_mode & 0o022:
        raise PermissionError(1, "others may write there", str(folder))
    return folder
