"""The console scripts of this project. Ctrl-C ends them without a word also while they are being loaded.

That takes up to a second. Until a program is there, and after it has ended, the signal is left to the system. Importing
this module sees to that first of all, and is the first thing that a console script does. In the scripts that `make`
has installed the signal waits until then: Python itself would answer it with a traceback.
"""

import _signal  # type: ignore[import-not-found]  # what `signal` is made of; that one takes a while itself

_ON_INTERRUPT = _signal.getsignal(_signal.SIGINT)
if _ON_INTERRUPT is _signal.default_int_handler:  # not when a shell has told a background job to ignore it
    _signal.signal(_signal.SIGINT, _signal.SIG_DFL)
_signal.pthread_sigmask(_signal.SIG_UNBLOCK, [_signal.SIGINT])

import gc  # noqa: E402
from functools import partial  # noqa: E402
from importlib import import_module  # noqa: E402

from paxos_twisted.process import GC_THRESHOLD  # noqa: E402
from paxos_twisted.streams import EXIT_INTERRUPTED  # noqa: E402


def start(module: str) -> None:
    """Import a program and run its `main`."""
    # Modules stay for ever. To look for garbage among them, while they are loaded and again at the end, would take a
    # quarter of the time of a short command.
    gc.disable()
    main = import_module(module).main
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)
    gc.enable()
    _signal.signal(_signal.SIGINT, _ON_INTERRUPT)
    try:
        main()
    except KeyboardInterrupt:
        raise SystemExit(EXIT_INTERRUPTED) from None
    finally:
        if _ON_INTERRUPT is _signal.default_int_handler:
            _signal.signal(_signal.SIGINT, _signal.SIG_DFL)


bankclient = partial(start, "paxos_twisted_client.bankclient")
paxosclient = partial(start, "paxos_twisted_client.paxosclient")
kvclient = partial(start, "paxos_twisted_client.kvclient")
chatclient = partial(start, "paxos_twisted_client.chatclient")
auctionclient = partial(start, "paxos_twisted_client.auctionclient")
paxosctl = partial(start, "paxos_twisted.ctl.main")
paxosnode = partial(start, "paxos_twisted.node.options")
paxoscluster = partial(start, "paxos_twisted.lab.commands.main")
paxossim = partial(start, "paxos_twisted.lab.simulator.main")
