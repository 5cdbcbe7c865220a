"""Tests of the blocking and asyncio clients in common Python runtimes, against a real node with TLS.

A chat room numbers its messages consecutively, which reveals a lost, repeated or misdelivered call.
"""

import asyncio
import gc
import re
import subprocess
import sys
import textwrap
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from types import CodeType, FrameType
from typing import Any

import psutil
import pytest
import yaml

from paxos_twisted.admin.admin_client import make_admin_clients
from paxos_twisted.common.address import parse_address
from paxos_twisted.config.config import load
from paxos_twisted_client import ClientClosedError, OutcomeUnknownError, RejectedError, UnavailableError, connect
from paxos_twisted_client.adapters import blocking
from paxos_twisted_client.cluster_file import read_cluster_file
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.client.relay import Relay, run_relay
from tests.cluster_tools import check_output
from tests.relaxed_timeouts import RELAXED_CONFIG

pytestmark = pytest.mark.integration

Options = dict[str, Any]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    directory = tmp_path_factory.mktemp("adapters") / "cluster"
    with LocalCluster.create(directory, nodes=1, application="chat", extra_config=RELAXED_CONFIG) as cluster:
        cluster.start()
        cluster.wait_ready()
        yield cluster


@pytest.fixture
def direct(cluster: LocalCluster) -> Options:
    """Provide the arguments of `connect` for a direct connection, by host name."""
    target = read_cluster_file(cluster.config_path)
    return {
        "application": "chat",
        "endpoints": f"localhost:{target.addresses[0].port}",
        "cluster": target.cluster,
        "identity": f"{target.certs}/operator.crt",
        "timeout": 60,
    }


@pytest.fixture
def relay(cluster: LocalCluster) -> Iterator[Relay]:
    with run_relay(read_cluster_file(cluster.config_path).addresses[0]) as relay:
        yield relay


@pytest.fixture
def relayed(direct: Options, relay: Relay) -> Options:
    return direct | {"endpoints": relay.endpoint}


def run_program(options: Options, code: str, prelude: str = "") -> str:
    program = f"{prelude}\nfrom paxos_twisted_client import *\noptions = {options!r}\n{textwrap.dedent(code)}"
    result = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", program], capture_output=True, text=True, timeout=120, check=False
    )
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


def establish(chat: Any) -> None:
    """Connect a client with a short timeout, which can take several attempts on a busy host."""
    for _ in range(60):
        try:
            chat.history("empty")
            return
        except UnavailableError:
            continue
    pytest.fail("cannot connect")


def test_threads_share_a_client(direct: Options) -> None:
    with connect(**direct) as chat, ThreadPoolExecutor(40) as threads:
        positions = list(threads.map(lambda n: chat.post("threads", "ann", str(n)), range(100)))
        bodies = {position: message.body for position, message in chat.history("threads")}
        port = int(direct["endpoints"].rpartition(":")[2])
        sockets = [item for item in psutil.Process().net_connections() if item.raddr and item.raddr.port == port]
    assert bodies == {position: str(n) for n, position in enumerate(positions)}
    assert sorted(positions) == list(range(100))
    assert 1 <= len(sockets) <= blocking.CHANNELS_MAX + 1  # The fixture may hold one.


@pytest.mark.parametrize("ending", ["reply", "interruption", "close"])
def test_waiting_threads_combine_their_calls(
    cluster: LocalCluster, direct: Options, monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    monkeypatch.setattr(blocking, "CHANNELS_MAX", 1)
    with connect(**direct) as chat, ThreadPoolExecutor(5) as threads:
        establish(chat)
        channels, _ = chat.runner._enter_process()
        channel = channels._take()
        flush, batch_sizes = channel.loop.run_ready, []

        def flush_and_end() -> None:
            batch_sizes.append(channel.executor._running)
            flush()
            if batch_sizes[-1] and ending == "interruption":
                raise InterruptedError
            if batch_sizes[-1] and ending == "close":
                channels.close()

        monkeypatch.setattr(channel.loop, "run_ready", flush_and_end)
        calls: list[Future[int]] = []
        for n in range(5):
            calls.append(threads.submit(chat.post, ending, "ann", str(n)))
            cluster.wait_until(lambda: len(channels._waiters) == len(calls), 60, "the call is not waiting")
        channels._release(channel)
        errors = [type(call.exception(50)) for call in calls]
        assert max(batch_sizes) == 5
        if ending == "reply":
            bodies = {position: message.body for position, message in chat.history(ending)}
            assert bodies == {call.result(): str(n) for n, call in enumerate(calls)}
        elif ending == "close":
            assert errors == [OutcomeUnknownError] * 5
        else:
            assert errors == [OutcomeUnknownError] * 4 + [InterruptedError]
            assert chat.history("empty") == []


def test_forked_children_use_the_parents_client(direct: Options) -> None:
    code = """
        import multiprocessing, threading
        chat = connect(**options).open()
        def post(room):
            return chat.post(room, "ann", "hello")
        def keep_busy():
            while True:
                chat.history("empty")
        first = post("fork")
        threading.Thread(target=keep_busy, daemon=True).start()
        with multiprocessing.get_context("fork").Pool(3) as pool:
            children = pool.map_async(post, ["fork"] * 30)
            parent = [post("fork") for _ in range(10)]
            assert sorted([first, *parent, *children.get(), post("fork")]) == list(range(42))
            try:
                pool.apply(post, [chr(27)])
            except RejectedError as error:
                print(error.reason)
    """
    assert run_program(direct, code) == "name"


@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("is_connected", [False, True])
def test_client_survives_an_exception_at_every_line(
    direct: Options, monkeypatch: pytest.MonkeyPatch, is_connected: bool
) -> None:
    """`TimeoutError` is the hardest case, because `except OSError` and `except Exception` both catch it."""
    monkeypatch.setattr(blocking, "CHANNELS_MAX", 1)  # A lost channel would block the next call.
    interrupted: set[tuple[CodeType, int]] = set()

    def interrupt(frame: FrameType, event: str, arg: Any) -> Callable[..., Any] | None:
        if not frame.f_globals.get("__name__", "").startswith(
            "paxos_twisted_client" + ".adapters" * (not is_connected)
        ):
            return None
        if event == "line" and (frame.f_code, frame.f_lineno) not in interrupted:
            interrupted.add((frame.f_code, frame.f_lineno))
            raise TimeoutError
        return interrupt

    connection, room, caught, tracer = connect(**direct), f"lines-{is_connected:d}", 0, sys.gettrace()
    chat = connection.open()
    position = chat.post(room, "ann", "first")
    while True:
        if not is_connected:
            connection.close()
            chat = connection.open()
        sys.settrace(interrupt)
        try:
            chat.post("interrupted", "ann", "maybe")
            break
        except TimeoutError:
            caught += 1
        finally:
            sys.settrace(tracer)
        assert chat.post(room, "ann", "next") == position + caught
    connection.close()
    gc.collect()
    assert caught == len(interrupted) > 150


def test_call_builds_no_decoder(direct: Options, monkeypatch: pytest.MonkeyPatch) -> None:
    """While msgspec builds one, it can swallow a signal handler's exception."""
    with connect(**direct) as chat:
        monkeypatch.delattr("msgspec.msgpack.Decoder")
        assert chat.history("empty") == []


def test_signal_handler_can_raise_and_can_use_the_client(direct: Options) -> None:
    code = """
        import random, signal
        class SoftTimeLimit(Exception):
            pass
        def on_alarm(*_):
            positions.append(chat.post("signals", "ann", "handler"))
            raise SoftTimeLimit
        signal.signal(signal.SIGALRM, on_alarm)
        positions = []
        with connect(**options) as chat:
            for attempt in range(50):
                try:
                    signal.setitimer(signal.ITIMER_REAL, random.uniform(0.0001, 0.005))
                    while len(positions) == attempt:
                        assert (chat.history("empty") if attempt % 5 else next(chat.subscribe("empty"))) == []
                    raise AssertionError("the exception was swallowed")
                except SoftTimeLimit:
                    pass
        print(positions == list(range(50)))
    """
    assert run_program(direct, code) == "True"


@pytest.mark.parametrize("first_import", ["gevent", "paxos_twisted_client"])
def test_greenlets_share_a_client(direct: Options, first_import: str) -> None:
    code = f"""
        import gevent, itertools
        room = "{first_import[:5]}"
        with connect(**options) as chat:
            with gevent.Timeout(0.1, False):
                next(chat.subscribe(room))
            reader = gevent.spawn(list, itertools.islice(chat.subscribe(room, 0), 60))
            writers = [gevent.spawn(chat.post, room, "ann", str(n)) for n in range(60)]
            posted = {{writer.get(): str(n) for n, writer in enumerate(writers)}}
            print(posted == {{position: message.body for position, message in reader.get()}})
    """
    assert run_program(direct, code, f"import {first_import}, gevent.monkey; gevent.monkey.patch_all()") == "True"


@pytest.mark.parametrize("uses_gevent", [False, True], ids=["threads", "gevent"])
def test_blocking_consumers_outnumber_the_file_descriptors(direct: Options, uses_gevent: bool) -> None:
    code = f"""
        import resource, threading
        from concurrent.futures import ThreadPoolExecutor
        resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))
        room, count = "crowd {uses_gevent}", 300
        has_first = threading.Semaphore(0)
        def consume():
            messages = chat.subscribe(room, 0)
            first = next(messages)[0]
            has_first.release()
            return first, next(messages)[0]
        with ThreadPoolExecutor(count) as threads, connect(**options) as chat:
            chat.post(room, "ann", "first")
            consumers = []
            for _ in range(count):
                consumers.append(threads.submit(consume))
                assert has_first.acquire(timeout=30)
            chat.post(room, "ann", "second")
            print({{consumer.result() for consumer in consumers}})
    """
    prelude = "import gevent.monkey; gevent.monkey.patch_all()" if uses_gevent else ""
    assert run_program(direct, code, prelude) == "{(0, 1)}"


def test_subscription_thread_survives_interruptions_forks_and_closing(direct: Options) -> None:
    code = """
        import os, signal, threading
        from paxos_twisted_client import ClientClosedError
        from paxos_twisted_client.adapters import blocking
        chat = connect(**options).open()
        chat.post("overflow", "ann", "first")
        blocking.CHANNELS_MAX = 0
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        try:
            signal.setitimer(signal.ITIMER_REAL, 0.2)
            next(chat.subscribe("empty"))
        except KeyboardInterrupt:
            print(next(chat.subscribe("overflow"))[0], flush=True)
        if not os.fork():
            print(next(chat.subscribe("overflow"))[0], flush=True)
            os._exit(0)
        os.wait()
        threading.Timer(0.2, chat.close).start()
        try:
            next(chat.subscribe("empty"))
        except ClientClosedError:
            print("closed")
    """
    assert run_program(direct, code).split() == ["0", "0", "closed"]


def test_asyncio_client_follows_hundreds_of_topics(direct: Options) -> None:
    rooms = [f"floor {number}" for number in range(200)]

    async def main() -> list[str]:
        async with connect(**direct) as chat:
            consumers = asyncio.gather(*(anext(chat.subscribe(room)) for room in rooms * 5))
            for room in rooms:
                await chat.post(room, "ann", room)
            return [message.body for _, message in await asyncio.wait_for(consumers, 60)]

    assert asyncio.run(main()) == rooms * 5


def test_interpreter_exits_with_open_clients(direct: Options) -> None:
    code = """
        import atexit, threading
        def read():
            with connect(**options) as chat:
                chat.post("exit", "ann", "first")
                try:
                    yield from chat.subscribe("exit")
                finally:
                    print(chat.post("exit", "ann", "finalizer"), flush=True)
        messages = read()
        next(messages)
        other = connect(**options).open()
        threading.Thread(target=next, args=[other.subscribe("empty")], daemon=True).start()
        atexit.register(lambda: print(other.post("exit", "ann", "atexit")))
    """
    assert run_program(direct, code).split() == ["1", "2"]


def test_closing_ends_a_call_in_another_thread(cluster: LocalCluster, relay: Relay, relayed: Options) -> None:
    with ThreadPoolExecutor(1) as threads:
        with connect(**relayed) as chat:
            waiting = threads.submit(next, chat.subscribe("empty"))
            cluster.wait_until(lambda: bool(relay.clients), 60, "the client did not connect")
        assert isinstance(waiting.exception(60), ClientClosedError)
    with pytest.raises(ClientClosedError):
        chat.history("empty")


@pytest.mark.parametrize("is_closed", [True, False], ids=["closed", "silently dropped"])
def test_idle_client_does_not_write_to_a_dead_connection(
    relay: Relay, relayed: Options, monkeypatch: pytest.MonkeyPatch, is_closed: bool
) -> None:
    """Such a write would raise `OutcomeUnknownError`."""
    with connect(**relayed | {"timeout": 0.4}) as chat:
        establish(chat)
        relay.is_silent = True
        if is_closed:
            relay.drop_connections()
        else:
            monkeypatch.setattr(blocking, "IDLE_RECONNECT_NS", 0)
        time.sleep(0.05)
        with pytest.raises(UnavailableError):
            chat.post("idle", "ann", "hello")
        relay.is_silent = False
        establish(chat)


def test_unanswered_write_has_unknown_outcome(relay: Relay, relayed: Options) -> None:
    with connect(**relayed | {"timeout": 0.4}) as chat:
        establish(chat)
        relay.is_silent = True
        with pytest.raises(OutcomeUnknownError):
            chat.post("unanswered", "ann", "hello")
        with pytest.raises(UnavailableError):
            next(chat.subscribe("unanswered"))


@pytest.mark.parametrize("stage", ["lookup", "handshake"])
def test_deadline_covers_queueing_and_connecting(
    relay: Relay, relayed: Options, monkeypatch: pytest.MonkeyPatch, stage: str
) -> None:
    monkeypatch.setattr(blocking, "CHANNELS_MAX", 1)
    relay.is_silent, finished = True, threading.Event()
    if stage == "lookup":
        monkeypatch.setattr("paxos_twisted.common.resolver.look_up", lambda host: finished.wait(60) and ["127.0.0.1"])
        relayed["endpoints"] = "hung.invalid:1"
    started = time.monotonic()
    with connect(**relayed | {"timeout": 0.3}) as chat, ThreadPoolExecutor(50) as threads:
        calls = [threads.submit(chat.post, "late", "ann", "hello") for _ in range(50)]
        assert {type(call.exception()) for call in calls} == {UnavailableError}
    finished.set()
    assert time.monotonic() - started < 10, "consecutive timeouts would take 15 s"


def test_client_connects_over_a_slow_link(relay: Relay, relayed: Options) -> None:
    relay.delay_s = 0.14  # Two round trips exceed the initial dial timeout.
    with connect(**relayed) as chat:
        assert chat.post("distant", "ann", "hello") == 0


def test_dropped_iterator_leaves_no_subscription_on_the_node(cluster: LocalCluster, direct: Options) -> None:
    def wait_for_subscriptions(count: int) -> None:
        deadline = time.monotonic() + 30
        while not re.search(rf"^paxos_subscriptions {count}\b", cluster.apis[1].metrics(), re.MULTILINE):
            assert time.monotonic() < deadline
            time.sleep(0.02)

    with connect(**direct) as chat:
        chat.post("dropped", "ann", "old")
        messages = chat.subscribe("dropped", 0)
        next(messages)
        chat.post("dropped", "ann", "new")
        next(messages)
        wait_for_subscriptions(1)
        del messages
        wait_for_subscriptions(0)


def test_subscription_resumes_after_connection_loss(relay: Relay, relayed: Options) -> None:
    with connect(**relayed) as chat:
        messages = chat.subscribe("resumed", 0)
        for position in range(3):
            assert chat.post("resumed", "ann", "hello") == next(messages)[0] == position
            relay.drop_connections()


def test_subscription_raises_after_credentials_are_revoked(cluster: LocalCluster, direct: Options) -> None:
    def paxosctl(*args: str) -> None:
        check_output("paxosctl", "--config", cluster.config_path, *args, cwd=cluster.config_path.parent)

    paxosctl("cert", "issue", "bob")
    paxosctl("user", "add", "bob", "--permission", "all")
    direct["identity"] = direct["identity"].replace("operator.crt", "bob.crt")
    with ThreadPoolExecutor(1) as threads, connect(**direct) as chat:
        messages = chat.subscribe("revoked")
        assert chat.post("revoked", "bob", "hello") == next(messages)[0]
        waiting = threads.submit(next, messages)
        paxosctl("user", "revoke-credentials", "bob")
        with pytest.raises(RejectedError, match="revoked"):
            waiting.result(50)


def test_asyncio_calls_can_be_canceled(relay: Relay, relayed: Options) -> None:
    async def main() -> None:
        async with connect(**relayed) as chat:
            relay.is_silent = True
            for call in chat.post("asyncio", "ann", "canceled"), anext(chat.subscribe("asyncio")):
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(call, 0.05)
            relay.is_silent = False
            positions = await asyncio.gather(*(chat.post("asyncio", "ann", "x" * 500) for _ in range(500)))
            assert sorted(positions) == list(range(500))
            assert (await anext(chat.subscribe("asyncio", -1)))[0] == 499
            with pytest.raises(ClientClosedError, match="event loop"):
                await asyncio.to_thread(asyncio.run, chat.history("empty"))
            waiting = asyncio.ensure_future(anext(chat.subscribe("empty")))
            await asyncio.sleep(0)
        with pytest.raises(ClientClosedError):
            await waiting

    asyncio.run(main())


def test_clients_and_tools_connect_through_the_configured_tunnel(
    cluster: LocalCluster, relay: Relay, tmp_path: Path
) -> None:
    content, path = yaml.safe_load(cluster.config_path.read_text()), tmp_path / "cluster.yml"
    (tmp_path / "certs").symlink_to(cluster.config_path.with_name("certs"))
    node = content["nodes"][0]
    with run_relay(parse_address(node["http"])) as http_relay:
        node |= {"address": "lab.invalid:1", "http": "lab.invalid:2"}
        tunnel = [f"{relay.server_address[1]}:lab.invalid:1", f"{http_relay.server_address[1]}:lab.invalid:2"]
        path.write_text(yaml.safe_dump(content | {"tunnel": tunnel}))
        with connect(path, "chat", timeout=60) as chat:
            list(chat.rooms())
        assert relay.clients
        api = make_admin_clients(load(path), 60)[node["id"]]
        assert api.readiness_error() is None
    assert f"lab.invalid:2: the tunnel at {http_relay.endpoint} is not open" in str(api.readiness_error())
