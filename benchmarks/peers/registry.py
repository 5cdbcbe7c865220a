"""All systems, by name."""

from benchmarks.peers.etcd import Etcd, EtcdEncrypted
from benchmarks.peers.floor import Floor
from benchmarks.peers.ours import Ours, OursEncrypted, OursKv, OursOld
from benchmarks.peers.pysyncobj import (
    PySyncObjMemory,
    PySyncObjSynced,
)
from benchmarks.peers.system import System
from benchmarks.peers.zookeeper import ZooKeeper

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
