"""All systems, by name."""

from benchmarks.systems.baseline import Floor
from benchmarks.systems.etcd import Etcd, EtcdEncrypted
from benchmarks.systems.paxos_cluster import Ours, OursEncrypted, OursKv, OursOld
from benchmarks.systems.pysyncobj import (
    PySyncObjMemory,
    PySyncObjSynced,
)
from benchmarks.systems.system import System
from benchmarks.systems.zookeeper import ZooKeeper

ALL: dict[str, type[System]] = {
    system.name: system
    for system in (
        Ours,
        OursKv,
        OursOld,
        OursEncrypted,
        Etcd,
        EtcdEncrypted,
        ZooKeeper,
        PySyncObjSynced,
        PySyncObjMemory,
        Floor,
    )
}
