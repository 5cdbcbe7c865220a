"""How long things take on a machine that does something else, too."""

import os


def crowd() -> float:
    """How many times longer than on an idle machine, roughly: processes that want to run, by processors. At least 1."""
    load, *_ = os.getloadavg()
    return max(1.0, load / (os.cpu_count() or 1))
