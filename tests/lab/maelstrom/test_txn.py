"""Tests for the `txn-rw-register` checker, including suspicious histories that Maelstrom accepts."""

from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from paxos_twisted_lab.maelstrom.history import Call, InvalidHistoryError, Json
from paxos_twisted_lab.maelstrom.txn import TxnRwRegister
from paxos_twisted_lab.maelstrom.workloads import WorkloadOptions


def txn(text: str, code: int | None = None) -> Call:
    """Build a transaction from operations such as `wx1` (write x = 1) and `ry-` (read y = null)."""
    operations = [[word[0], ord(word[1]), None if word[2] == "-" else int(word[2])] for word in text.split()]
    request = [[function, key, value if function == "w" else None] for function, key, value in operations]
    reply: Json = {"type": "txn_ok", "txn": operations} if code is None else {"type": "error", "code": code}
    return Call(0, 1, "n0", {"type": "txn", "txn": request}, 0, 1, reply)


@pytest.mark.parametrize("model", TxnRwRegister.consistency_models)
@pytest.mark.parametrize(
    ("calls", "anomaly"),
    [
        pytest.param([txn("wx1"), txn("rx1 wx2"), txn("rx1 wx3")], "", id="lost update"),
        pytest.param([txn("wx1 wy1"), txn("rx1 ry-")], "", id="fractured read"),
        pytest.param([txn("wx1 rx- ry9")], "", id="ignored own write and invented value"),
        pytest.param([txn("wx1 rx1 wx2")], "", id="own intermediate write"),
        pytest.param([txn("rx1 wx1")], "", id="own future write"),
        pytest.param([txn("wx1", code=13), txn("rx1")], "", id="indeterminate writer"),
        pytest.param([txn("wx1 rx2"), txn("wx2 rx1")], "", id="cycle of reads after writes"),
        pytest.param([txn("wx1 ry- ry1"), txn("wy1 rx1")], "", id="cycle through a second read"),
        pytest.param([txn("rx2 wx1"), txn("rx1 wx2")], "G0", id="cyclic versions"),
        pytest.param([txn("wx1", code=30), txn("rx1")], "G1a", id="aborted read"),
        pytest.param([txn("wx1 wx2", code=13), txn("rx1")], "G1b", id="intermediate read"),
        pytest.param([txn("wx1 rz1"), txn("wy1 rx1"), txn("wz1 ry1")], "G1c", id="read cycle"),
        pytest.param([txn("wx1 ry1 wy2"), txn("wy1 rx1 wx2")], "G1c", id="write cycle across keys"),
    ],
)
def test_model_rejects_only_its_anomalies(calls: list[Call], anomaly: str, model: str) -> None:
    workload = TxnRwRegister(Random(1), WorkloadOptions([model]))
    history = [txn("wq1"), *calls, txn("rq1")]
    if anomaly == "G0" or (anomaly and model == "read-committed"):
        with pytest.raises(InvalidHistoryError, match=anomaly) as error:
            workload.check(history)
        assert sorted(error.value.calls, key=calls.index) == calls
    else:
        workload.check(history)


GRADER = TxnRwRegister(Random(1), WorkloadOptions(is_grading=True))


@pytest.mark.parametrize(
    ("call", "pattern"),
    [
        (txn("rx9"), "returned 9 .* no other transaction wrote that$"),
        (txn("ry1"), "no other transaction wrote"),
        (txn("rx2 wx2"), "no other transaction wrote"),
        (txn("ry0"), "Return null for a key that has no value"),
        (txn("wx2 rx-"), "same transaction had written 2"),
        (txn("wx2 rx1"), "same transaction had written 2"),
        (replace(txn("rx1"), reply={"type": "txn_ok", "txn": [["r", ord("x"), [1]]]}), "no other transaction wrote"),
        (replace(txn("rx1"), reply={"type": "txn_ok", "txn": None}), "differ from the request"),
        (replace(txn("wx2"), reply=txn("wx3").reply), "differ from the request"),
    ],
)
def test_only_grading_rejects_invented_reply(call: Call, pattern: str) -> None:
    TxnRwRegister(Random(1)).check([txn("wx1"), call])
    with pytest.raises(InvalidHistoryError, match=pattern):
        GRADER.check([txn("wx1"), call])


def test_grading_accepts_stale_reads_and_indeterminate_writers() -> None:
    GRADER.check([txn("wx1", code=13), txn("rx1 wx2 rx2 wx3"), txn("rx- rx1")])


@pytest.mark.parametrize(("read", "pattern"), [("rx-", "missing write"), ("rx9", "no other transaction wrote")])
def test_only_grading_requires_writes_to_reach_every_node(read: str, pattern: str) -> None:
    calls = [txn("wx1"), txn("wx2"), txn("wy1", code=13)]
    assert TxnRwRegister(Random(1)).generate_final_reads(calls) == []
    assert GRADER.generate_final_reads(calls) == [txn("rx-").body]
    GRADER.check_final_reads(calls, [txn("rx1"), txn("rx2")])
    with pytest.raises(InvalidHistoryError, match=pattern):
        GRADER.check_final_reads(calls, [txn("rx1"), txn(read)])


def test_grading_writes_some_keys_only_once() -> None:
    writes = Counter(key for _ in range(1000) for function, key, _ in GRADER.generate(0)["txn"] if function == "w")
    assert list(writes.values()).count(1) > 20
