"""A load that runs on the client library of any supported release. Usage: counting_client.py CONFIG INTERVAL_S.

One client per node increments a shared counter, and any failed request ends the program. Each byte on standard input
moves the program to the next of three steps, which it confirms with a JSON list:

1. Every client makes a few more writes and stops. The list has all values acknowledged since the previous round.
2. Every client reads the counter. This is a separate step because other programs may write until they finish step 1.
3. The clients resume writing. The list is empty.
"""

import asyncio
import json
import os
import select
import sys
from contextlib import AsyncExitStack, suppress
from itertools import chain
from pathlib import Path
from typing import Any

from paxos_twisted.apps.etcd.operations import Put, Range
from paxos_twisted.config.config import load
from paxos_twisted_client import RejectedError, connect

KEY = "counter"
ACCOUNT = 987_654_321
"""An account that benchmarks do not use."""

FINAL_WRITES = 3

SENSITIVE_MODULE = "format_sensitive_application"
"""The custom application's module, which loading the configuration imports."""


async def read(application: str, client: Any) -> int:
    match application:
        case "bank":
            return await client.balance(ACCOUNT)
        case "kv":
            return int(await client.get(KEY))
        case "chat":
            return (await client.history(KEY, -1))[-1][0] + 1
        case "auction":
            return (await client.status(KEY)).bids
        case "sensitive":
            return await client.call(sys.modules[SENSITIVE_MODULE].Sensitive.read)
        case _:
            return (await client.execute(Range(KEY.encode()))).kvs[0].version


async def increment(application: str, client: Any) -> int:
    """Add one to the counter, and return its new value."""
    match application:
        case "bank":
            return await client.deposit(ACCOUNT, 1)
        case "kv":
            return await client.increment(KEY)
        case "chat":
            return await client.post(KEY, "ann", "hello") + 1
        case "auction":
            while True:
                amount = await read(application, client) + 1
                try:
                    await client.bid(KEY, "ann", amount)
                    return amount
                except RejectedError as error:
                    if error.reason != "low":  # Otherwise, another client was faster.
                        raise
        case "sensitive":
            return await client.call(sys.modules[SENSITIVE_MODULE].Sensitive.increment)
        case _:
            previous = (await client.execute(Put(KEY.encode(), prev_kv=True))).prev_kv
            return previous.version + 1 if previous else 1


async def write_until_paused(application: str, client: Any, interval_s: float) -> list[int]:
    values = []
    while not select.select([sys.stdin], [], [], 0)[0]:
        values.append(await increment(application, client))
        await asyncio.sleep(interval_s)
    return values + [await increment(application, client) for _ in range(FINAL_WRITES)]


async def wait_for_next_step() -> None:
    if not await asyncio.to_thread(os.read, 0, 1):
        sys.exit()  # The test has ended.


async def main(path: Path, interval_s: float) -> None:
    config = load(path)
    application = config.shared.application
    addresses = [str(node.address) for node in config.nodes]
    options = {"cluster": config.shared.cluster, "identity": path.parent / "certs/operator.crt", "timeout": 60}
    async with AsyncExitStack() as stack:
        clients = []
        for first in range(len(addresses)):
            endpoints = ",".join(addresses[first:] + addresses[:first])
            connection = connect(None, application, endpoints=endpoints, forward=first > 0, **options)
            clients.append(await stack.enter_async_context(connection))
        if application == "auction":
            with suppress(RejectedError):  # Another program has started it.
                await clients[0].start(KEY)
        while True:
            values = await asyncio.gather(*(write_until_paused(application, client, interval_s) for client in clients))
            await wait_for_next_step()
            print(json.dumps(list(chain(*values))), flush=True)
            await wait_for_next_step()
            print(json.dumps([await read(application, client) for client in clients]), flush=True)
            await wait_for_next_step()
            print("[]", flush=True)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), float(sys.argv[2])))
