"""The description of a Python interpreter, whose build affects every measurement of Paxos-Twisted.

A build without profile-guided optimization (PGO), which is pyenv's default, takes about 10% more CPU time per request
than a distribution's. Run as a program, this module describes the interpreter that runs it. It therefore imports only
the standard library.
"""

import platform
import sys
import sysconfig
from contextlib import suppress
from pathlib import Path


def is_optimized(configure_args: str, *, loads_libpython: bool) -> bool | None:
    """Return whether an interpreter was built with PGO, or None if it does not record how it was built.

    Args:
        configure_args: The options of `configure`, as `sysconfig` reports them.
        loads_libpython: Whether the interpreter runs from a shared library.
    """
    if "--enable-optimizations" in configure_args:
        return True
    # Debian and Ubuntu build Python twice: a static executable with PGO, and a shared library without it. They
    # install only the library's options, so trusting those would warn about the very interpreter that we recommend.
    if "--enable-shared" in configure_args and not loads_libpython:
        return None
    return False


def _is_running_interpreter_optimized() -> bool | None:
    with suppress(OSError):
        mappings = Path("/proc/self/maps").read_text(encoding="utf-8", errors="replace")
        return is_optimized(sysconfig.get_config_var("CONFIG_ARGS") or "", loads_libpython="/libpython" in mappings)
    return None


def describe_interpreter() -> str:
    """Return the version, path, compiler and optimization of the running interpreter."""
    build = {True: "with PGO", False: "without PGO", None: "build options not recorded"}
    return (
        f"{platform.python_implementation()} {platform.python_version()} ({Path(sys.executable).resolve()}, "
        f"{platform.python_compiler()}, {build[_is_running_interpreter_optimized()]})"
    )


def get_interpreter_warning() -> str | None:
    """Return a warning if the running interpreter is known to be slower than those of distributions."""
    if _is_running_interpreter_optimized() is not False:
        return None
    return (
        "Warning: this Python was built without profile-guided optimization, so the nodes need about 10% more CPU "
        "time per request. To use another, such as conda-forge's: make clean && make bench PYTHON=PATH"
    )


if __name__ == "__main__":
    print(describe_interpreter())
