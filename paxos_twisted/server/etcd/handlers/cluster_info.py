"""The response fields of `MemberList`, `Status` and `Alarm`, from this node's point of view."""

from paxos_twisted.common.types import NO_NODE
from paxos_twisted.server.epoch.assemble import NodeComponents
from paxos_twisted.server.etcd import pb
from paxos_twisted.server.etcd.calls import ETCD_VERSION
from paxos_twisted.server.etcd.failures import NO_LEADER


def list_members(components: NodeComponents) -> list[pb.Member]:
    """Return the members. One without an etcd address has no client URL."""
    scheme = "https" if components.config.tls_enabled else "http"
    return [
        pb.Member(
            ID=node.id,
            name=f"node-{node.id}",
            peerURLs=[f"{scheme}://{node.address}"],
            clientURLs=[f"{scheme}://{node.etcd}"] if node.etcd else [],
        )
        for node in components.config.nodes
    ]


def list_alarms(components: NodeComponents) -> list[pb.AlarmMember]:
    """Return the active alarms. `NOSPACE` is active while the state quota is exhausted."""
    driver = components.driver
    return (
        [pb.AlarmMember(memberID=driver.node, alarm=pb.AlarmType.NOSPACE)] if driver.state.is_over_state_quota else []
    )


def describe_status(components: NodeComponents, term: int) -> pb.StatusResponse:
    """Return the response to `Status`, without its header. Raft indexes count slots."""
    driver = components.driver
    state = components.driver.state
    has_leader = driver.leader != NO_NODE
    size = max(state.measure_size() or 0, 1)  # etcdctl divides by the size.
    alarms = [f"memberID:{alarm.memberID} alarm:NOSPACE" for alarm in list_alarms(components)]
    return pb.StatusResponse(
        version=ETCD_VERSION,
        storageVersion=ETCD_VERSION,
        dbSize=size,
        dbSizeInUse=size,
        dbSizeQuota=state.settings.state_quota_bytes,
        leader=driver.leader if has_leader else 0,
        raftTerm=term,
        raftIndex=max(driver.engine.adu, state.applied) + 1,
        raftAppliedIndex=state.applied + 1,
        isLearner=not driver.join_guard.is_participating,
        errors=alarms if has_leader else [NO_LEADER.message, *alarms],
    )
