"""The rule that an error of this client does not replace a cancellation.

A canceled job runs its `finally` clause, where a guarded write raises `LockLostError`. Python would drop the
cancellation for that error, and the `except Exception` of the surrounding loop would log it and start the next job.
"""

import sys
from contextvars import ContextVar
from typing import Any

from paxos_twisted_client.etcd.hold import Hold
from paxos_twisted_client.exceptions import ClientClosedError, LeaseLostError, PaxosError
from paxos_twisted_client.runners import AnyRunner

_blocks: ContextVar[tuple[Hold[Any], ...]] = ContextVar("blocks", default=())
"""The leases of the blocks around the running code, and some that have been released since."""


def register_block(hold: Hold[Any]) -> None:
    """Record that the caller, and the tasks that it starts, run in the block of a lease."""
    _blocks.set((*_list_open_blocks(), hold))


def _list_open_blocks() -> list[Hold[Any]]:
    return [hold for hold in _blocks.get() if not hold.keeper.is_released]


class KeepCancellation:
    """A context manager that raises the cancellation that its creator is handling, if any, in place of an error.

    That applies to the errors after which nothing is left to do, and to all errors in a block that has lost its lease.
    Any other cleanup may need to handle an answer such as `KeyExistsError`, and then go on.

    Create it before the first `await`, after which a Twisted coroutine no longer sees its caller's exception.
    """

    def __init__(self, runner: AnyRunner) -> None:
        handled = sys.exception()
        self._cancellation = handled if handled is not None and runner.is_cancellation(handled) else None

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, _: object) -> None:
        if self._cancellation is None or not isinstance(error, PaxosError):
            return
        is_final = isinstance(error, LeaseLostError | ClientClosedError)
        if is_final or any(hold.find_failure() for hold in _list_open_blocks()):
            raise self._cancellation


def restore_cancellation(runner: AnyRunner, error: BaseException | None) -> None:
    """Raise the cancellation that an error of this library has replaced on its way out of a block, if any."""
    replaced = error
    # An inner block raises its loss `from` the cause. Its context is that block's own cancellation, which has ended.
    while isinstance(replaced, PaxosError) and replaced.__cause__ is None:
        replaced = replaced.__context__
    if replaced is not None and replaced is not error and runner.is_cancellation(replaced):
        raise replaced
