"""Private per-user directory for state that persists between program runs."""

import os
from pathlib import Path

from platformdirs import user_state_path


def ensure_user_state_dir() -> Path:
    """Return the per-user state directory, creating it if necessary.

    It is under $XDG_STATE_HOME if that is set, and otherwise in the platform's standard location.

    Raises:
        OSError: The directory cannot be created, or is writable by other users.
    """
    try:
        directory = user_state_path("paxos-twisted").expanduser()
    except RuntimeError as error:
        raise FileNotFoundError(2, "this user has no home directory", "~") from error
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    stat_result = directory.stat()
    if stat_result.st_uid != os.getuid() or stat_result.st_mode & 0o022:
        raise PermissionError(1, "directory is writable by other users", str(directory))
    return directory
