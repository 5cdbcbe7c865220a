"""Random etcd operations for tests."""

from collections.abc import Callable, Sequence

from paxos_twisted.apps.etcd.model import TEST_PREFIX
from paxos_twisted.apps.etcd.operations import (
    Compact,
    Compare,
    CompareTarget,
    DeleteRange,
    EtcdOp,
    Expire,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseLeases,
    LeaseRevoke,
    LeaseTimeToLive,
    Nested,
    NestedTxn,
    Purge,
    Put,
    Range,
    ReadTxn,
    Sweep,
    Txn,
)
from paxos_twisted.apps.generator import OpGenerator, WorkloadProfile


class EtcdOpGenerator(OpGenerator):
    """A generator of all etcd operations. `transfer_share` sets the fraction of ranges with several keys.

    The checker sees only the clients' operations, and has no clock. Leases therefore outlast any test, the clients send
    `Expire` themselves, and they query the remaining time only for a lease that does not exist.

    With `preserves_data`, it generates only puts, gets and deletes of single keys under `TEST_PREFIX`.
    """

    def generate(self, rand: Callable[[], float], profile: WorkloadProfile, client: int) -> EtcdOp:
        def pick(count: int) -> int:
            return int(rand() * count)

        if profile.preserves_data:
            key = TEST_PREFIX + b"%d" % pick(profile.accounts)
            if rand() < 0.6:
                return Put(key, b"%d" % pick(10**9), prev_kv=True)
            return Range(key) if rand() < 0.8 else DeleteRange(key, prev_kv=True)
        key = b"own/%d" % client if rand() < profile.private_key_share else b"key/%d" % pick(profile.accounts)
        range_end = b"key0" if rand() < profile.transfer_share else b""
        lease = 1 + pick(3)
        revision = pick(2 ** pick(9))
        put = Put(key, b"%d" % pick(4), lease if rand() < 0.3 else 0, prev_kv=rand() < 0.3)
        get = Range(key, range_end, limit=1 + pick(3), sort_order=pick(3), sort_target=pick(5))
        delete = DeleteRange(key, range_end, prev_kv=not range_end)
        compare = (Compare(key, range_end, CompareTarget.VERSION, pick(4), pick(3)),)
        has_value = (Compare(key, target=CompareTarget.VALUE, value=put.value),)
        choices: tuple[EtcdOp, ...] = (
            *(put, put, get) * 3,
            delete,
            Range(key, range_end, revision=revision),
            Txn(compare, (put,), (get,)),
            Txn(compare, (Nested(0), get), (put,), (NestedTxn(has_value, (delete,), (put,)),)),
            ReadTxn(compare, (get,)),
            Compact(revision),
            Sweep(0),
            Purge(0),
            *(LeaseGrant(lease, 10**7),) * 2,
            LeaseKeepAlive(lease),
            LeaseRevoke(lease),
            Expire(lease, pick(8)),
            LeaseTimeToLive(-lease, keys=True),
            LeaseLeases(),
        )
        return choices[pick(len(choices))]

    def make_final_reads(self, keys: int) -> Sequence[Range]:
        return [Range(TEST_PREFIX + b"%d" % index) for index in range(keys)]
