"""`kvclient`: people and programs that keep values under keys. Manual mode, single commands, the bench; and commands
that run while this client has a lock or a key."""

import json
import os
import shutil
import signal
import sys
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final

import click

from paxos_twisted.apps.kv.json import show, value_json
from paxos_twisted.apps.kv.words import KV
from paxos_twisted.streams import standard_streams
from paxos_twisted_client.arguments import DataCommand
from paxos_twisted_client.program import client_program, pool_maker, react
from paxos_twisted_client.settings import DurationType, Settings, shared_options
from paxos_twisted_client.teller import EXIT_FAILED, EXIT_OK, EXIT_UNKNOWN

if TYPE_CHECKING:
    from paxos_twisted_client.library.lock import Lock
    from paxos_twisted_client.library.store import Store
    from paxos_twisted_client.library.ways import InTwisted

cli = client_program(KV)

NUMBER: Final = "PAXOS_LOCK_NUMBER"
"""Where a command finds the fencing number of its lock."""

LOOK_S: Final = 0.2
"""Between two looks whether the lock is still ours."""


@cli.command(cls=DataCommand)
@shared_options
@click.argument("key")
@click.option("--count", type=click.IntRange(0), default=0, help="End after so many values; 0: never.  [default: 0]")
@click.pass_obj
def watch(settings: Settings, /, key: str, count: int, **given: Any) -> None:
    """Print the value of KEY, and each new one as it comes."""
    settings.take(given)
    is_json = settings.is_json

    async def run(kv: "Store[InTwisted]") -> int:
        left = count
        async for value in kv.changes(key):
            shown = "(nothing)" if value is None else show(value)
            click.echo(json.dumps({"key": key, "value": value_json(value)}) if is_json else shown)
            sys.stdout.flush()
            left -= 1
            if not left:
                break
        return EXIT_OK

    _with_store(settings, run)


@cli.command(cls=DataCommand)
@shared_options
@click.option("--wait", type=DurationType(), help="Wait so long at most.  [default: until the lock is free]")
@click.option("--name", default="", help="Who has the lock, for people who look.  [default: machine and process]")
@click.argument("key")
@click.argument("command", nargs=-1, required=True)
@click.pass_obj
def lock(
    settings: Settings, /, key: str, command: tuple[str, ...], wait: float | None, name: str, **given: Any
) -> None:
    """Run COMMAND while nobody else has the lock KEY.

    Its exit code is ours. PAXOS_LOCK_NUMBER is higher for each new owner. If the lock is lost, COMMAND is terminated.
    """
    settings.take(given)
    _look_for(command)

    async def run(kv: "Store[InTwisted]") -> int:
        async with kv.lock(key, wait, name) as mine:
            return await _execute(kv.way.reactor, command, mine)

    _with_store(settings, run)


@cli.command(cls=DataCommand)
@shared_options
@click.argument("key")
@click.argument("value")
@click.argument("command", nargs=-1, required=True)
@click.pass_obj
def hold(settings: Settings, /, key: str, value: str, command: tuple[str, ...], **given: Any) -> None:
    """Let KEY hold VALUE while COMMAND runs.

    It ends with COMMAND, or some seconds after this machine has died.
    """
    settings.take(given)
    _look_for(command)

    async def run(kv: "Store[InTwisted]") -> int:
        await kv.put(key, value.encode("utf-8", "surrogateescape"), temporary=True)
        return await _execute(kv.way.reactor, command, None)

    _with_store(settings, run)


def _look_for(command: tuple[str, ...]) -> None:
    if shutil.which(command[0]) is None:
        raise click.UsageError(f"there is no program {command[0]!r} here")


def _with_store(settings: Settings, run: Callable[["Store[InTwisted]"], Coroutine[Any, Any, int]]) -> None:
    """Call the library, and tell how it ends as single commands do."""
    from paxos_twisted_client.library.client import Asking  # noqa: PLC0415 - only here
    from paxos_twisted_client.library.names import Names, NamesOf  # noqa: PLC0415
    from paxos_twisted_client.library.outcomes import TIMEOUT, Refused, Unknown  # noqa: PLC0415
    from paxos_twisted_client.library.store import Store  # noqa: PLC0415
    from paxos_twisted_client.library.ways import InTwisted  # noqa: PLC0415

    pool_of = pool_maker(KV, settings)

    async def call(reactor: Any) -> int:
        asking = Asking(pool_of(reactor), reactor, Names(None, NamesOf("", KV.application)))
        try:
            return await run(Store(InTwisted(reactor), asking))
        except (Refused, Unknown) as error:
            click.echo(str(error), err=True)
            return EXIT_FAILED if isinstance(error, Refused) and error.reason != TIMEOUT else EXIT_UNKNOWN
        finally:
            await asking.close()

    react(call)


async def _execute(reactor: Any, command: tuple[str, ...], lock: "Lock[InTwisted] | None") -> int:
    """Run a command with our terminal. Signals are for it: we end when it does."""
    from twisted.internet.defer import Deferred  # noqa: PLC0415 - only here
    from twisted.internet.protocol import ProcessProtocol  # noqa: PLC0415

    ended: Deferred[int] = Deferred()

    class Child(ProcessProtocol):
        """The command."""

        def processEnded(self, reason: Any) -> None:
            """See `ProcessProtocol`."""
            status = reason.value
            ended.callback(128 + status.signal if status.signal else status.exitCode or 0)

    def look() -> None:
        if not ended.called and lock is not None:
            if lock.is_held:
                reactor.callLater(LOOK_S, look)
            else:
                click.echo(f"the lock {lock.key} was lost; {command[0]} is told to end", err=True)
                child.signalProcess("TERM")

    environment = dict(os.environ) | ({} if lock is None else {NUMBER: str(lock.number)})
    child = reactor.spawnProcess(Child(), command[0], command, environment, childFDs={0: 0, 1: 1, 2: 2})
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # a terminal sends it to both of us
    signal.signal(signal.SIGTERM, lambda *_: reactor.callFromThread(child.signalProcess, "TERM"))
    look()
    return await ended


@standard_streams()
def main() -> None:
    """The console script."""
    cli.main(prog_name=KV.program)
