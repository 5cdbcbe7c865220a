"""Run `paxos_twisted.cli.stored_revocations` on a node's host.

The host's release comes first, because it may be newer than the controller's checkout, and then only it can read the
data. If it lacks that module, the missing modules come from the checkout. Standard input has them as a JSON list of
paths and sources, in the order of their dependencies.
"""

import importlib
import importlib.util
import json
import sys
import types

MODULE = "paxos_twisted.cli.stored_revocations"

sources = json.load(sys.stdin)
if importlib.util.find_spec(MODULE) is None:
    for path, source in sources:
        name = path.removesuffix(".py").replace("/", ".")
        sys.modules[name] = types.ModuleType(name)
        exec(compile(source, path, "exec"), vars(sys.modules[name]))
importlib.import_module(MODULE).main(*sys.argv[1:])
