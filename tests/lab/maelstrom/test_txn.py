"""Tests for the `txn-rw-register` checker, including suspicious histories that Maelstrom accepts."""

from random import Random

import pytest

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
