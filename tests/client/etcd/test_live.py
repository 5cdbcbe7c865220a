"""The blocking and asyncio etcd clients on real nodes."""

import asyncio
import gc
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from itertools import count, islice
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted_client import (
    BlockingRunner,
    ClientClosedError,
    ClusterRecoveredError,
    EtcdClient,
    LockLostError,
    LockTimeoutError,
    connect,
)
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.maintenance import back_up, paxosctl
from tests.compat.test_etcdctl import Etcdctl
from tests.server.etcd.conftest import etcd_cluster  # noqa: F401 - a fixture

pytestmark = pytest.mark.integration
core = pytest.mark.stage("core")

Store = EtcdClient[BlockingRunner]
SCHEDULER = Path(__file__).parents[3] / "examples" / "scheduler.py"


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> LocalCluster:
    return request.getfixturevalue("etcd_cluster")


@pytest.fixture
def store(cluster: LocalCluster) -> Iterator[Store]:
    with connect(cluster.config_path, "etcd", timeout=60) as client:
        yield client


@contextmanager
def start_python(cluster: LocalCluster, *args: str | Path) -> Iterator[Any]:
    env = os.environ | {"PAXOS_CONFIG": str(cluster.config_path)}
    with subprocess.Popen(
        [sys.executable, "-u", *args], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_for_queue(cluster: LocalCluster, store: Store, name: str, length: int) -> None:
    cluster.wait_until(lambda: len(list(store.items(name + "/"))) == length, 60, "the queue has another length")


@core
def test_threads_exclude_each_other(store: Store) -> None:
    def increment(_: int) -> None:
        with store.lock("threads", ttl=60):
            store.put("count", str(int(store.get("count") or 0) + 1))

    with ThreadPoolExecutor(20) as threads:
        list(threads.map(increment, range(60)))
    assert store.get("count") == b"60"


@core
def test_blocking_holder_gets_an_event_and_an_error(store: Store) -> None:
    for lose in store.delete, lambda _: store.close():
        with pytest.raises(LockLostError), store.lock("event", ttl=60) as lock:
            lost = lock.lost
            lose(lock.key)
            assert lost.wait(30)
    with pytest.raises(ClientClosedError), store.lock("event"):
        pass


@core
def test_asyncio_block_is_canceled_without_affecting_other_cancellations(cluster: LocalCluster) -> None:
    async def main() -> None:
        async with connect(cluster.config_path, "etcd", timeout=60) as store:
            with pytest.raises(LockLostError, match="'outer'"):
                async with store.lock("outer", ttl=60) as outer, store.lock("inner", ttl=60):
                    await store.delete(outer.key)
                    await asyncio.sleep(60)
                    pytest.fail("the block was not canceled")
            assert not asyncio.current_task().cancelling()
            async with store.lock("inner", ttl=60, timeout=30):
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(0.2), store.lock("inner"):
                        pass

    asyncio.run(main())


@core
def test_lock_entered_through_a_helper_task_is_refused(cluster: LocalCluster, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with connect(cluster.config_path, "etcd", timeout=60) as store, AsyncExitStack() as stack:
            direct = await stack.enter_async_context(store.lock("same-task", ttl=60))
            acquisition = store.lock("other-task", ttl=60)
            (orphan,) = await asyncio.gather(acquisition.__aenter__())
            assert direct.is_held
            assert not orphan.is_held
            with pytest.raises(RuntimeError, match="has ended"):
                await store.put("orphan-write", "", guard=orphan)
            assert await store.get(orphan.key) is not None  # The block is still running, so it must exclude others.
            with pytest.raises(RuntimeError, match="has ended"):
                await acquisition.__aexit__(None, None, None)
            async with acquisition as lock:
                assert lock.is_held

    asyncio.run(main())
    assert caplog.text.count("has ended") == 1


@core
@pytest.mark.requires("etcdctl")
def test_python_and_go_exclude_each_other(cluster: LocalCluster, store: Store) -> None:
    etcdctl, election = Etcdctl(cluster), store.election("mixed")
    with ThreadPoolExecutor(1) as reader:
        for command in "lock mixed --ttl 60", "elect mixed go":
            campaign = election.campaign("python", ttl=60)
            campaign.__enter__()
            with etcdctl.start(command) as read_lines:
                key = reader.submit(read_lines, 1)
                wait_for_queue(cluster, store, "mixed", 2)
                with etcdctl.start("elect --listen mixed") as read_leader:
                    assert read_leader(2)[1] == "python"
                assert not key.done()
                campaign.__exit__(None, None, None)
                assert key.result()[0].startswith("mixed/")
                assert election.leader() == (b"go" if "elect" in command else b"")
                with pytest.raises(LockTimeoutError), store.lock("mixed", timeout=0.3):
                    pass


@core
@pytest.mark.requires("etcdctl")
def test_nested_lock_does_not_hide_a_holder_in_go(cluster: LocalCluster, store: Store) -> None:
    lock = store.lock("tenant/7", ttl=60)
    with Etcdctl(cluster).start("lock tenant/7 --ttl 60") as read_lines:
        (key,) = read_lines(1)
        with store.lock("tenant/7/invoices", ttl=60):
            assert lock.contenders() == [key]
            assert not lock.acquire(timeout=0.3)
            store.delete(key)
            assert lock.acquire(timeout=60)
            assert lock.release()


def test_large_values_can_be_listed_and_watched(store: Store) -> None:
    expected = [(f"large/{index:02}", bytes([index]) * 500_000) for index in range(20)]
    _, events = store.list_and_watch("large/")
    for key, value in expected:
        store.put(key, value)
    assert list(store.items("large/")) == expected == [event[:2] for event in islice(events, 20)]
    store.delete_prefix("large/")


def test_forked_child_neither_holds_nor_releases(cluster: LocalCluster) -> None:
    program = """
import gc
import json
import os
from paxos_twisted_client import LockLostError, connect
store = connect(application="etcd", timeout=60).open()
try:
    with store.lock("fork", ttl=60) as lock:
        if os.fork():
            os.wait()
            store.put("parent", "", guard=lock)
        print(lock.is_held, lock.lost.is_set())
except LockLostError:
    with store.lock("child", ttl=60):
        print("own lock")
"""
    with start_python(cluster, "-c", program) as process:
        assert process.communicate(timeout=120)[0].splitlines() == ["False True", "own lock", "True False"]


def test_forked_greenlet_does_not_renew(cluster: LocalCluster, store: Store) -> None:
    program = """
from gevent import monkey; monkey.patch_all()
import os, select
from paxos_twisted_client import connect
with connect(application="etcd") as store, store.lock("greenlet", ttl=4):
    if not os.fork():
        select.select([0], [], [])
    os._exit(0)
"""
    with start_python(cluster, "-c", program) as process:
        assert process.wait() == 0
        wait_for_queue(cluster, store, "greenlet", 0)


class OwnStack:
    """A framework's substitute for `ExitStack`."""

    def enter_context(self, manager: Any) -> Any:
        self.exit = manager.__exit__
        return manager.__enter__()


@core
@pytest.mark.parametrize("stack_type", [ExitStack, OwnStack])
def test_lock_on_an_exit_stack_lasts_while_the_program_refers_to_it(
    cluster: LocalCluster, store: Store, caplog: pytest.LogCaptureFixture, stack_type: Any
) -> None:
    lock = stack_type().enter_context(store.lock("collected", ttl=600))
    gc.collect()
    store.put("still-held", "", guard=lock)
    lost = lock.lost
    del lock
    gc.collect()
    assert lost.wait(60)
    wait_for_queue(cluster, store, "collected", 0)
    assert "lock 'collected' is released" in caplog.text


@core
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_interruption_at_any_line_releases_the_lock(cluster: LocalCluster, store: Store) -> None:
    def trace(frame: FrameType, event: str, _: object) -> Any:
        if event == "line" and next(countdown) == 0:
            raise KeyboardInterrupt
        return trace if "paxos_twisted_client" in frame.f_code.co_filename else None

    mutex = store.lock("interrupted", ttl=600, timeout=60)
    interruptions = []  # Their tracebacks keep every frame alive.
    previous_trace = sys.gettrace()
    with mutex:  # This starts the background thread.
        pass
    for line in count():
        countdown = count(line, -1)
        sys.settrace(trace)
        try:
            with mutex:
                pass
            break
        except KeyboardInterrupt as error:
            interruptions.append(error)
        finally:
            sys.settrace(previous_trace)
        wait_for_queue(cluster, store, "interrupted", 0)
    assert len(interruptions) > 50
    interruptions.clear()
    gc.collect()


@core
def test_holder_learns_of_its_loss_while_the_background_thread_is_stuck(store: Store) -> None:
    resume = threading.Event()
    try:
        with pytest.raises(LockLostError, match="no renewal"), store.lock("stuck", ttl=4) as lock:
            lost = lock.lost
            store.runner.post(lambda *_: resume.wait())
            assert lost.wait(60)
    finally:
        resume.set()


@core
def test_asyncio_block_that_swallows_cancellations_is_canceled_again(cluster: LocalCluster) -> None:
    async def swallow_once(store: Any, key: str) -> None:
        with suppress(asyncio.CancelledError):
            await store.delete(key)
            await asyncio.sleep(60)
        await asyncio.sleep(30)

    async def main() -> None:
        async with connect(cluster.config_path, "etcd", timeout=60) as store:
            with pytest.raises(LockLostError):
                async with store.lock("swallowed", ttl=4) as lock:
                    for attempt in range(3):
                        with pytest.raises(asyncio.CancelledError):
                            if attempt == 0:
                                await store.delete(lock.key)
                            await asyncio.sleep(60)
                    await asyncio.sleep(60)
            assert not asyncio.current_task().cancelling()
            with pytest.raises(LockLostError):
                async with store.lock("group", ttl=4) as lock, asyncio.TaskGroup() as group:
                    child = group.create_task(swallow_once(store, lock.key))
            assert child.cancelled()
            mutex = store.lock("fixture", ttl=600)
            assert await asyncio.create_task(mutex.acquire())
            assert await asyncio.create_task(mutex.release())

    asyncio.run(main())


@core
@pytest.mark.parametrize("cleanup", ["guarded", "closed", "failing"])
def test_asyncio_loop_stops_whatever_its_cleanup_raises(cluster: LocalCluster, store: Store, cleanup: str) -> None:
    jobs = 0

    async def run_job(client: Any, lock: Any) -> None:
        try:
            await asyncio.sleep(60)
        finally:
            if cleanup == "failing":
                raise OSError("the cleanup has failed")
            await client.put("status", "idle", guard=lock if cleanup == "guarded" else None)

    async def main() -> None:
        nonlocal jobs
        async with connect(cluster.config_path, "etcd", timeout=60) as client:
            with pytest.raises(LockLostError):
                async with client.lock(cleanup, ttl=10) as lock:
                    if cleanup == "closed":
                        client.runner.close()
                    else:
                        store.delete(lock.key)
                    while jobs < 5:
                        jobs += 1
                        with suppress(Exception):
                            await run_job(client, lock)
                        await asyncio.sleep(0)
            assert not asyncio.current_task().cancelling()
            await asyncio.sleep(0)  # No cancellation follows the block.

    asyncio.run(main())
    assert jobs == (2 if cleanup == "failing" else 1)


@core
def test_asyncio_shutdown_is_not_replaced_by_an_error(cluster: LocalCluster, store: Store) -> None:
    async def work(client: Any, key: str, is_guarded: bool) -> None:
        async with client.lock("shutdown", ttl=60) as lock:
            try:
                asyncio.current_task().cancel()
                await asyncio.sleep(60)
            finally:
                store.delete(key or lock.key)
                await client.create("present", "", guard=lock if is_guarded else None)

    async def main() -> None:
        async with connect(cluster.config_path, "etcd", timeout=60) as client:
            for options in ("", True), ("unrelated", False):
                with pytest.raises(asyncio.CancelledError):
                    await asyncio.create_task(work(client, *options))
            (child := asyncio.create_task(asyncio.sleep(60))).cancel()
            try:
                await child
            except asyncio.CancelledError:  # This task itself is not canceled.
                with pytest.raises(LockLostError):
                    client.lock("never-acquired").check()

    store.put("present", "")
    asyncio.run(main())


@core
@pytest.mark.parametrize("interruption", [KeyboardInterrupt, SystemExit])
def test_guarded_cleanup_does_not_replace_an_interruption(store: Store, interruption: type[BaseException]) -> None:
    with pytest.raises(interruption), store.lock("interruption", ttl=60) as lock, suppress(Exception):
        store.delete(lock.key)
        try:
            raise interruption
        finally:
            store.put("status", "idle", guard=lock)


def test_exit_neither_hangs_nor_leaves_a_waiter(cluster: LocalCluster, store: Store) -> None:
    program = """
import threading, time
from paxos_twisted_client import connect

def generate():
    with connect(application="etcd", timeout=60) as store, store.lock("generator"):
        yield

next(suspended := generate())
with connect(application="etcd", timeout=60) as store:
    lock = store.lock("exit", ttl=600)
    threading.Thread(target=lock.acquire, daemon=True).start()
    while len(lock.contenders()) < 2:
        time.sleep(0.05)
"""
    setup = "from paxos_twisted_client.adapters import background; background.EXIT_WAIT_S = 30"
    with store.lock("exit", ttl=600), start_python(cluster, "-c", setup + program) as process:
        assert process.wait(120) == 0
        wait_for_queue(cluster, store, "exit", 1)


@core
def test_operator_sees_holders_waiters_and_expiries(cluster: LocalCluster, store: Store) -> None:
    def list_locks() -> Any:
        return json.loads(paxosctl(cluster.config_path, "locks", "listed", "--output", "json"))

    waiters = [store.lock("listed", name, ttl=600) for name in ("bob", "ann")]
    with store.lock("listed", ttl=600), ThreadPoolExecutor(2) as threads:
        for length, waiter in enumerate(waiters, 2):
            threads.submit(waiter.acquire)
            wait_for_queue(cluster, store, "listed", length)
        try:
            (lock,) = list_locks()
        finally:
            for waiter in waiters:
                waiter.cancel()
    assert lock["holder"]["identifier"] == f"{socket.gethostname()}:{os.getpid()}"
    assert [waiter["identifier"] for waiter in lock["waiters"]] == ["bob", "ann"]
    store.execute(ops.LeaseGrant(0xDEAD, 4))
    store.execute(ops.Put(b"expired/dead", b"eve", 0xDEAD))
    wait_for_queue(cluster, store, "expired", 0)

    def count_reports() -> int:
        logs = "".join(cluster.log_path(node).read_text() for node in cluster.members)
        return logs.count("its keys were: 'expired/dead' of 'eve'")

    # A thread writes the log, so a client can see the expiry first.
    cluster.wait_until(lambda: count_reports() > 0, 60, "no node has logged the expiry")
    assert count_reports() == 1
    assert float(paxosctl(cluster.config_path, "metrics", cluster.leader(), "--match", "expiries_total").split()[-1])


def test_guarded_write_of_a_paused_holder_fails(cluster: LocalCluster, store: Store) -> None:
    program = """
from paxos_twisted_client import LockLostError, connect
with connect(application="etcd", timeout=60) as store, store.lock("paused") as lock:
    lock.check = lambda: input(f"{lock.token}\\n")  # The pause comes after the client's own check.
    try:
        store.put("owner", "old", guard=lock)
    except LockLostError:
        print("rejected", lock.is_held)
"""
    with start_python(cluster, "-c", program) as process:
        token = int(process.stdout.readline())
        process.send_signal(signal.SIGSTOP)
        with store.lock("paused", ttl=60) as lock:
            assert lock.token > token
            process.send_signal(signal.SIGCONT)
            print(file=process.stdin, flush=True)
            assert process.stdout.readline() == "rejected False\n"
    assert store.get("owner") is None


def test_scheduler_keeps_its_lock_through_leader_kills_and_a_rolling_restart(
    cluster: LocalCluster, store: Store
) -> None:
    with start_python(cluster, SCHEDULER) as leader:
        first_line = leader.stdout.readline()
        with start_python(cluster, SCHEDULER) as standby:
            wait_for_queue(cluster, store, "scheduler", 2)
            queue = list(store.items("scheduler/"))
            for node in [None] * 20 + list(cluster.members):
                stopped = cluster.kill(cluster.leader()) if node is None else cluster.stop(node)
                cluster.start(*stopped)
                cluster.wait_ready()
            next(store.watch("results/heartbeat"))
            assert list(store.items("scheduler/")) == queue
            leader.send_signal(signal.SIGINT)
            assert {line.split()[-1] for line in leader.stdout} == {first_line.split()[-1]}
            assert int(standby.stdout.readline().split()[-1]) > int(first_line.split()[-1])


def test_restore_ends_locks_and_watches_and_is_still_reported(
    cluster: LocalCluster, store: Store, tmp_path: Path
) -> None:
    _, events = store.list_and_watch("restored/")
    next(leaders := store.election("restored").observe())
    with pytest.raises(LockLostError, match="restored or recreated"), store.lock("restore", ttl=600) as lock:
        back_up(cluster.config_path, tmp_path / "backup")
        cluster.kill_all()
        shutil.rmtree(cluster.directory / "data")
        paxosctl(cluster.config_path, "restore", tmp_path / "backup", "all")
        cluster.start()
        assert lock.lost.wait(120)
    for iterator in events, leaders:
        with pytest.raises(ClusterRecoveredError):
            next(iterator)
    with pytest.raises(ClusterRecoveredError):
        store.get("a")
    with store.lock("restore", ttl=60, timeout=60) as successor:
        assert successor.token > lock.token
