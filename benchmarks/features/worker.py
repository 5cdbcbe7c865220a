"""A program that times one feature through one client interface: `python -I worker.py JOB`.

JOB is a `Job` in JSON, and the program prints a `Cost` in JSON. It imports nothing from `benchmarks`, so that the
interpreter of a baseline checkout can run it with that checkout's library.

Each workload is a coroutine that prepares its data and returns the operation to repeat. An `Interface` hides whether
the client blocks, so the workload is written once.
"""

# ruff: noqa: PLC0415 - each run imports only the library that it measures, and a baseline's Python may lack `lazy`

import asyncio
import base64
import http.client
import importlib
import itertools
import json
import os
import ssl
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, NamedTuple

THREADS_MAX = 128
VALUE = bytes(100)

Operation = Callable[[], Awaitable[Any]]
Task = Coroutine[Any, Any, Any]


class Job(NamedTuple):
    """The parameters of a run."""

    workload: str
    interface: str
    size: int
    seconds: float
    config: str
    application: str
    node_pids: list[int]
    etcd_address: str
    tls_files: list[str]
    """The CA certificate, the client's key and its certificate."""


class Cost(NamedTuple):
    """The seconds that one operation takes."""

    elapsed_s: float
    nodes_s: float
    client_s: float


# Interfaces


class Interface:
    """A way to call the cluster. This base class uses the asyncio client."""

    def __init__(self, job: Job) -> None:
        self.job = job
        self.exits = AsyncExitStack()

    def run(self, task: Task) -> None:
        """Run the program's main coroutine."""
        asyncio.run(task)

    async def connect(self) -> Any:
        """Open another client."""
        return await self.exits.enter_async_context(self._make_connection())

    async def wait(self, returned: Any) -> Any:
        """Return the result of a client's method, given what the method has returned."""
        return await returned

    async def next(self, iterator: Any) -> Any:
        """Return the next item of a client's iterator."""
        return await anext(iterator)

    async def collect(self, iterator: Any) -> list[Any]:
        """Return all items of a client's iterator."""
        return [item async for item in iterator]

    async def pass_through(self, block: Any) -> None:
        """Enter and leave a client's context manager."""
        async with block:
            pass

    async def gather(self, tasks: Iterable[Task]) -> None:
        """Run coroutines concurrently."""
        await asyncio.gather(*tasks)

    def _make_connection(self) -> Any:
        from paxos_twisted_client import connect

        application = self.job.application
        return connect(self.job.config, _load_stock() if application.endswith(".py") else application)


class Twisted(Interface):
    """The Twisted client."""

    _reactor: Any

    def run(self, task: Task) -> None:
        from twisted.internet.task import react

        def start(reactor: Any) -> Task:
            self._reactor = reactor
            return task

        react(start)

    async def connect(self) -> Any:
        return await self.exits.enter_async_context(self._make_connection().with_reactor(self._reactor))

    async def pass_through(self, block: Any) -> None:
        from paxos_twisted_client.adapters.twisted import cancelable

        await cancelable(super().pass_through)(block)

    async def gather(self, tasks: Iterable[Task]) -> None:
        from twisted.internet.defer import Deferred, gatherResults

        await gatherResults([Deferred.fromCoroutine(task) for task in tasks], consumeErrors=True)


class Blocking(Interface):
    """The blocking client, with a thread for each further caller. Its coroutines never suspend."""

    def __init__(self, job: Job) -> None:
        super().__init__(job)
        self._threads = ThreadPoolExecutor(THREADS_MAX)

    def run(self, task: Task) -> None:
        try:
            task.send(None)
        except StopIteration:
            return
        raise RuntimeError("a blocking workload has awaited something")

    async def connect(self) -> Any:
        return self.exits.enter_context(self._make_connection())

    async def wait(self, returned: Any) -> Any:
        return returned

    async def next(self, iterator: Any) -> Any:
        return next(iterator)

    async def collect(self, iterator: Any) -> list[Any]:
        return list(iterator)

    async def pass_through(self, block: Any) -> None:
        with block:
            pass

    async def gather(self, tasks: Iterable[Task]) -> None:
        *others, last = tasks
        futures = [self._threads.submit(self.run, task) for task in others]
        await last
        for future in futures:
            future.result()


class Grpc(Interface):
    """The etcd API over gRPC."""

    async def connect(self) -> Any:
        import aetcd
        import grpc

        credentials = grpc.ssl_channel_credentials(*(Path(file).read_bytes() for file in self.job.tls_files))
        address = self.job.etcd_address
        # aetcd has no TLS option, so replace the function that opens its channel.
        aetcd.rpc.insecure_channel = lambda _, options: grpc.aio.secure_channel(address, credentials, options)
        return _GrpcClient(await self.exits.enter_async_context(aetcd.Client()))


class _GrpcClient:
    """An aetcd client with the method names of `EtcdClient`."""

    def __init__(self, client: Any) -> None:
        self._client = client

    async def put(self, key: str, value: bytes) -> Any:
        return (await self._client.put(key.encode(), value)).header.revision

    def get(self, key: str) -> Any:
        return self._client.get(key.encode())

    async def items(self, prefix: str) -> Any:
        for item in await self._client.get_prefix(prefix.encode()):
            yield item

    def transaction(self, success: list[Any]) -> Any:
        puts = [self._client.transactions.put(put.key.encode(), put.value) for put in success]
        return self._client.transaction([], puts, [])

    async def watch(self, key: str, start_revision: int) -> Any:
        async for event in await self._client.watch(key.encode(), start_revision=start_revision):
            yield event

    def lock(self, name: str) -> Any:
        return self._client.lock(name.encode())


class Gateway(Blocking):
    """The etcd API as JSON over HTTP/1.1."""

    async def connect(self) -> Any:
        ca, key, certificate = self.job.tls_files
        tls = ssl.create_default_context(cafile=ca)
        tls.load_cert_chain(certificate, key)
        connection = http.client.HTTPSConnection(self.job.etcd_address, context=tls)
        self.exits.callback(connection.close)
        return _GatewayClient(connection)


class _GatewayClient:
    """A client of the JSON gateway with the method names of `EtcdClient`."""

    def __init__(self, connection: http.client.HTTPSConnection) -> None:
        self._connection = connection

    def put(self, key: str, value: bytes) -> Any:
        return self._post("put", _to_base64(key=key.encode(), value=value))

    def get(self, key: str) -> Any:
        return self._post("range", _to_base64(key=key.encode()))

    def items(self, prefix: str) -> Any:
        return self._post("range", _to_base64(key=prefix.encode(), range_end=prefix.encode() + b"\xff"))["kvs"]

    def transaction(self, success: list[Any]) -> Any:
        puts = [{"request_put": _to_base64(key=put.key.encode(), value=put.value)} for put in success]
        return self._post("txn", {"success": puts})

    def _post(self, method: str, request: dict[str, Any]) -> Any:
        self._connection.request("POST", f"/v3/kv/{method}", json.dumps(request).encode())
        response = self._connection.getresponse()
        reply = json.loads(response.read())
        if response.status != http.client.OK:
            raise RuntimeError(f"the gateway has replied {reply}")
        return reply


def _to_base64(**fields: bytes) -> dict[str, str]:
    return {name: base64.b64encode(value).decode() for name, value in fields.items()}


def _load_stock() -> Any:
    sys.path.append(str(Path(__file__).parent))
    return importlib.import_module("application").Stock


INTERFACES = {"blocking": Blocking, "asyncio": Interface, "Twisted": Twisted, "gRPC": Grpc, "JSON": Gateway}


# Workloads


def _repeat(api: Interface, callers: int, call: Callable[[int], Any]) -> Operation:
    """Return an operation in which each caller makes one call, with its own number as the argument."""

    async def call_and_wait(number: int) -> Any:
        return await api.wait(call(number))

    if callers == 1:
        return lambda: call_and_wait(0)
    return lambda: api.gather(map(call_and_wait, range(callers)))


def _broadcast(api: Interface, send: Callable[[], Any], streams: list[Any]) -> Operation:
    """Return an operation that sends an event, and waits until every stream has delivered it."""

    async def send_and_wait() -> None:
        await api.wait(send())

    return lambda: api.gather([*map(api.next, streams), send_and_wait()])


def _make_name() -> str:
    """Return a name that no earlier run has used."""
    return f"run-{os.getpid()}"


async def _deposit(api: Interface, callers: int) -> Operation:
    bank = await api.connect()
    return _repeat(api, callers, lambda account: bank.deposit(account + 1, 1))


async def _balance(api: Interface, callers: int) -> Operation:
    bank = await api.connect()
    return _repeat(api, callers, lambda account: bank.balance(account + 1))


async def _put(api: Interface, value_bytes: int) -> Operation:
    store = await api.connect()
    value = os.urandom(value_bytes)
    return _repeat(api, 1, lambda _: store.put("key", value))


async def _get(api: Interface, value_bytes: int) -> Operation:
    store = await api.connect()
    await api.wait(store.put("key", os.urandom(value_bytes)))
    return _repeat(api, 1, lambda _: store.get("key"))


async def _list(api: Interface, keys: int) -> Operation:
    store = await api.connect()
    prefix = f"list-{keys}/"
    for number in range(keys):
        await api.wait(store.put(f"{prefix}{number}", VALUE))
    return lambda: api.collect(store.items(prefix))


async def _transaction(api: Interface, puts: int) -> Operation:
    from paxos_twisted_client.etcd import Put

    store = await api.connect()
    steps = [Put(f"step/{number}", VALUE) for number in range(puts)]
    return _repeat(api, 1, lambda _: store.transaction(success=steps))


async def _watch(api: Interface, watchers: int) -> Operation:
    store = await api.connect()
    key = _make_name()
    revision = await api.wait(store.put(key, VALUE))
    streams = [(await api.connect()).watch(key, start_revision=revision + 1) for _ in range(watchers)]
    return _broadcast(api, lambda: store.put(key, VALUE), streams)


async def _lock(api: Interface, contenders: int) -> Operation:
    store = await api.connect()
    name = _make_name()
    return lambda: api.gather(api.pass_through(store.lock(name)) for _ in range(contenders))


async def _lease(api: Interface, holders: int) -> Operation:
    store = await api.connect()
    return lambda: api.gather(api.pass_through(store.lease()) for _ in range(holders))


async def _deliver(api: Interface, subscribers: int) -> Operation:
    chat = await api.connect()
    room = _make_name()
    streams = [(await api.connect()).subscribe(room, 0) for _ in range(subscribers)]
    return _broadcast(api, lambda: chat.post(room, "ann", "hello"), streams)


async def _history(api: Interface, messages: int) -> Operation:
    chat = await api.connect()
    room = _make_name()
    for _ in range(messages):
        await api.wait(chat.post(room, "ann", "hello"))
    return _repeat(api, 1, lambda _: chat.history(room, -messages))


async def _bid(api: Interface, auctions: int) -> Operation:
    house = await api.connect()
    names = [f"{_make_name()}-{number}" for number in range(auctions)]
    for name in names:
        await api.wait(house.start(name, 3600))
    amounts = itertools.count(1)
    return _repeat(api, auctions, lambda number: house.bid(names[number], "ann", next(amounts)))


async def _command(api: Interface, callers: int) -> Operation:
    client = await api.connect()
    store = _load_stock().store
    return _repeat(api, callers, lambda number: client.call(store, number, 1))


async def _query(api: Interface, rows: int) -> Operation:
    client = await api.connect()
    stock = _load_stock()
    await api.wait(client.call(stock.store, 0, rows))
    return _repeat(api, 1, lambda _: client.call(stock.list_items, rows))


async def _timers(api: Interface, timers: int) -> Operation:
    client = await api.connect()
    stock = _load_stock()

    async def offer_and_wait() -> None:
        await api.wait(client.call(stock.offer, timers))
        while await api.wait(client.call(stock.count_offers)):
            time.sleep(0.02)

    return offer_and_wait


WORKLOADS = {
    "deposit": _deposit,
    "balance": _balance,
    "put": _put,
    "get": _get,
    "list": _list,
    "transaction": _transaction,
    "watch": _watch,
    "lock": _lock,
    "lease": _lease,
    "delivery": _deliver,
    "history": _history,
    "bid": _bid,
    "command": _command,
    "query": _query,
    "timers": _timers,
}

LISTINGS = frozenset({"list", "history", "query"})
"""The workloads whose operation returns as many items as the job's size."""


# Measurement


def read_cpu_s(pids: Iterable[int]) -> float:
    """Return the total CPU time of other processes. Unlike the figures in /proc/PID/stat, it is exact."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)  # The ID that clock_getcpuclockid(3) returns.


async def _measure(api: Interface) -> None:
    job = api.job

    def read_clocks() -> Cost:
        return Cost(time.perf_counter(), read_cpu_s(job.node_pids), time.process_time())

    async with api.exits:
        operation = await WORKLOADS[job.workload](api, job.size)
        result = await operation()  # This opens the connections.
        if job.workload in LISTINGS and len(result) != job.size:  # A shortened reply would pass for a fast one.
            raise RuntimeError(f"{job.workload} has returned {len(result)} items instead of {job.size}")
        before = read_clocks()
        count = 0
        while not count or time.perf_counter() < before.elapsed_s + job.seconds:
            await operation()
            count += 1
        print(json.dumps([(end - start) / count for start, end in zip(before, read_clocks(), strict=True)]))


def main() -> None:
    """Run the job on the command line."""
    job = Job(*json.loads(sys.argv[1]))
    api = INTERFACES[job.interface](job)
    api.run(_measure(api))


if __name__ == "__main__":
    main()
