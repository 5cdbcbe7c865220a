"""Registry of the systems under test, by command-line name."""

from benchmarks.systems.baseline import Baseline
from benchmarks.systems.etcd import Etcd, EtcdEncrypted
from benchmarks.systems.paxos_cluster import PaxosTwisted, PaxosTwistedKv, PaxosTwistedStaleReads, PaxosTwistedTls
from benchmarks.systems.pysyncobj import (
    PySyncObjMemory,
    PySyncObjSynced,
)
from benchmarks.systems.system import System
from benchmarks.systems.zookeeper import ZooKeeper

SYSTEMS: dict[str, type[System]] = {
    system.name: system
    for system in (
        PaxosTwisted,
        PaxosTwistedKv,
        PaxosTwistedStaleReads,
        PaxosTwistedTls,
        Etcd,
        EtcdEncrypted,
        ZooKeeper,
        PySyncObjSynced,
        PySyncObjMemory,
        Baseline,
    )
}
