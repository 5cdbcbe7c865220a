"""The process that computes the digests of one checkout: `python digest_runner.py DIGESTS_PY NAME...`.

A refactoring moves modules and renames fields. This script therefore imports nothing from the product, and takes the
runs from the checkout's own `digests.py`. It also leaves the names of fields out of the digests, but not their values.
"""

import hashlib
import json
import re
import runpy
import sys
from typing import Any

FIELD_NAME = re.compile(r"(?<=[( ])\w+=")


def digest_run(module: dict[str, Any], name: str) -> str:
    """Perform a run, and return the digest of its trace together with its error."""
    digest = hashlib.sha256()
    trace = module["Trace"](listener=lambda line: digest.update(f"{FIELD_NAME.sub('', line)}\n".encode()))
    error = module["RUNS"][name](trace).error
    return f"{digest.hexdigest()} {error}"


if __name__ == "__main__":
    path, *names = sys.argv[1:]
    namespace = runpy.run_path(path)
    print(json.dumps({name: digest_run(namespace, name) for name in names if name in namespace["RUNS"]}))
