"""A load that runs on the previous release's client library. Usage: counting_client.py CONFIG.

One client per node increments a shared counter, and any failed request ends the program. After a byte on standard
input, each client makes a few more writes. The program then prints the acknowledged values and the value that each
client reads, and pauses until the next byte.
"""

import asyncio
import json
import os
import select
import sys
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from paxos_twisted.apps.etcd.operations import Put, Range
from paxos_twisted.config.config import load
from paxos_twisted_client import RejectedError, connect

KEY = "counter"
ACCOUNT = 987_654_321
"""An account that benchmarks do not use."""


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
        case _:
            previous = (await client.execute(Put(KEY.encode(), prev_kv=True))).prev_kv
            return previous.version + 1 if previous else 1


async def write_until_paused(application: str, client: Any) -> list[int]:
    values = []
    while not select.select([sys.stdin], [], [], 0)[0]:
        values.append(await increment(application, client))
        await asyncio.sleep(0.2)
    return values + [await increment(application, client) for _ in range(10)]


async def main(path: Path) -> None:
    config = load(path)
    application, addresses = config.shared.application, [str(node.address) for node in config.nodes]
    options = {"cluster": config.shared.cluster, "identity": path.parent / "certs/operator.crt", "timeout": 180}
    async with AsyncExitStack() as stack:
        clients = []
        for first in range(len(addresses)):
            endpoints = ",".join(addresses[first:] + addresses[:first])
            connection = connect(None, application, endpoints=endpoints, forward=first > 0, **options)
            clients.append(await stack.enter_async_context(connection))
        if application == "auction" and not [auction async for auction in clients[0].auctions()]:
            await clients[0].start(KEY)
        while True:
            values = await asyncio.gather(*(write_until_paused(application, client) for client in clients))
            os.read(0, 1)
            print(json.dumps([values, [await read(application, client) for client in clients]]), flush=True)
            if not await asyncio.to_thread(os.read, 0, 1):
                return


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1])))
