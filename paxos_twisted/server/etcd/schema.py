"""The protobuf messages and gRPC methods of the etcd v3 API that a node serves.

Messages have etcd's names and are attributes of `pb`, as in `pb.PutRequest(key=b"k")`. They are
built at import, so there is no generated code. The descriptor pool is private, which avoids
conflicts with an etcd client library in the same process.
"""

from types import SimpleNamespace
from typing import Any, Final, NamedTuple, TypeAlias

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

Message: TypeAlias = Any
"""An instance of a class in `pb`. Its fields are unknown to type checkers."""

_ENUMS: Final = {
    "SortOrder": "NONE ASCEND DESCEND",
    "SortTarget": "KEY VERSION CREATE MOD VALUE",
    "CompareResult": "EQUAL GREATER LESS NOT_EQUAL",
    "CompareTarget": "VERSION CREATE MOD VALUE LEASE",
    "FilterType": "NOPUT NODELETE",
    "EventType": "PUT DELETE",
    "AlarmAction": "GET ACTIVATE DEACTIVATE",
    "AlarmType": "NONE NOSPACE CORRUPT",
    "ServingStatus": "UNKNOWN SERVING NOT_SERVING SERVICE_UNKNOWN",
}
"""The values of each enumeration, numbered from 0. They are available as `pb.EventType.PUT`."""

_MESSAGES: Final = {
    "ResponseHeader": "uint64 cluster_id, uint64 member_id, int64 revision, uint64 raft_term",
    "KeyValue": """bytes key, int64 create_revision, int64 mod_revision, int64 version,
        bytes value, int64 lease""",
    # KV
    "RangeRequest": """bytes key, bytes range_end, int64 limit, int64 revision,
        SortOrder sort_order, SortTarget sort_target, bool serializable, bool keys_only,
        bool count_only, int64 min_mod_revision, int64 max_mod_revision,
        int64 min_create_revision, int64 max_create_revision""",
    "RangeResponse": "ResponseHeader header, repeated KeyValue kvs, bool more, int64 count",
    "RangeStreamResponse": "RangeResponse range_response",
    "PutRequest": """bytes key, bytes value, int64 lease, bool prev_kv, bool ignore_value,
        bool ignore_lease""",
    "PutResponse": "ResponseHeader header, KeyValue prev_kv",
    "DeleteRangeRequest": "bytes key, bytes range_end, bool prev_kv",
    "DeleteRangeResponse": "ResponseHeader header, int64 deleted, repeated KeyValue prev_kvs",
    "RequestOp": """oneof RangeRequest request_range, oneof PutRequest request_put,
        oneof DeleteRangeRequest request_delete_range, oneof TxnRequest request_txn""",
    "ResponseOp": """oneof RangeResponse response_range, oneof PutResponse response_put,
        oneof DeleteRangeResponse response_delete_range, oneof TxnResponse response_txn""",
    "Compare": """CompareResult result, CompareTarget target, bytes key, oneof int64 version,
        oneof int64 create_revision, oneof int64 mod_revision, oneof bytes value,
        oneof int64 lease, bytes range_end = 64""",
    "TxnRequest": """repeated Compare compare, repeated RequestOp success,
        repeated RequestOp failure""",
    "TxnResponse": "ResponseHeader header, bool succeeded, repeated ResponseOp responses",
    "CompactionRequest": "int64 revision, bool physical",
    "CompactionResponse": "ResponseHeader header",
    # Watch
    "WatchCreateRequest": """bytes key, bytes range_end, int64 start_revision,
        bool progress_notify, repeated FilterType filters, bool prev_kv, int64 watch_id,
        bool fragment""",
    "WatchCancelRequest": "int64 watch_id",
    "WatchProgressRequest": "",
    "WatchRequest": """oneof WatchCreateRequest create_request,
        oneof WatchCancelRequest cancel_request, oneof WatchProgressRequest progress_request""",
    "Event": "EventType type, KeyValue kv, KeyValue prev_kv",
    "WatchResponse": """ResponseHeader header, int64 watch_id, bool created, bool canceled,
        int64 compact_revision, string cancel_reason, bool fragment, repeated Event events = 11""",
    # Lease
    "LeaseGrantRequest": "int64 TTL, int64 ID",
    "LeaseGrantResponse": "ResponseHeader header, int64 ID, int64 TTL, string error",
    "LeaseRevokeRequest": "int64 ID",
    "LeaseRevokeResponse": "ResponseHeader header",
    "LeaseKeepAliveRequest": "int64 ID",
    "LeaseKeepAliveResponse": "ResponseHeader header, int64 ID, int64 TTL",
    "LeaseTimeToLiveRequest": "int64 ID, bool keys",
    "LeaseTimeToLiveResponse": """ResponseHeader header, int64 ID, int64 TTL, int64 grantedTTL,
        repeated bytes keys""",
    "LeaseLeasesRequest": "",
    "LeaseStatus": "int64 ID",
    "LeaseLeasesResponse": "ResponseHeader header, repeated LeaseStatus leases",
    # Cluster and Maintenance
    "Member": """uint64 ID, string name, repeated string peerURLs, repeated string clientURLs,
        bool isLearner""",
    "MemberListRequest": "bool linearizable",
    "MemberListResponse": "ResponseHeader header, repeated Member members",
    "StatusRequest": "",
    "StatusResponse": """ResponseHeader header, string version, int64 dbSize, uint64 leader,
        uint64 raftIndex, uint64 raftTerm, uint64 raftAppliedIndex, repeated string errors,
        int64 dbSizeInUse, bool isLearner, string storageVersion, int64 dbSizeQuota""",
    "AlarmRequest": "AlarmAction action, uint64 memberID, AlarmType alarm",
    "AlarmMember": "uint64 memberID, AlarmType alarm",
    "AlarmResponse": "ResponseHeader header, repeated AlarmMember alarms",
    "DefragmentRequest": "",
    "DefragmentResponse": "ResponseHeader header",
    # Auth
    "AuthStatusRequest": "",
    "AuthStatusResponse": "ResponseHeader header, bool enabled, uint64 authRevision",
    "AuthenticateRequest": "string name, string password",
    "AuthenticateResponse": "ResponseHeader header, string token",
    # Lock
    "LockRequest": "bytes name, int64 lease",
    "LockResponse": "ResponseHeader header, bytes key",
    "UnlockRequest": "bytes key",
    "UnlockResponse": "ResponseHeader header",
    # Election
    "LeaderKey": "bytes name, bytes key, int64 rev, int64 lease",
    "CampaignRequest": "bytes name, int64 lease, bytes value",
    "CampaignResponse": "ResponseHeader header, LeaderKey leader",
    "ProclaimRequest": "LeaderKey leader, bytes value",
    "ProclaimResponse": "ResponseHeader header",
    "LeaderRequest": "bytes name",
    "LeaderResponse": "ResponseHeader header, KeyValue kv",
    "ResignRequest": "LeaderKey leader",
    "ResignResponse": "ResponseHeader header",
    # Health
    "HealthCheckRequest": "string service",
    "HealthCheckResponse": "ServingStatus status",
}
"""The fields of each message, numbered from 1 unless a number is given.

The fields marked `oneof` form one group, which is named `kind`.
"""


def _build_messages() -> SimpleNamespace:
    file = descriptor_pb2.FileDescriptorProto(name="etcd.proto", package="etcd", syntax="proto3")
    for name, values in _ENUMS.items():
        # Each enumeration gets a message as its scope, because some share value names.
        enum = file.message_type.add(name=name).enum_type.add(name="Enum")
        for number, value in enumerate(values.split()):
            enum.value.add(name=value, number=number)
    for name, fields in _MESSAGES.items():
        message = file.message_type.add(name=name)
        if "oneof" in fields:
            message.oneof_decl.add(name="kind")
        for position, declaration in enumerate(filter(None, fields.split(",")), 1):
            _add_field(message, position, declaration)
    pool = descriptor_pool.DescriptorPool()
    classes = message_factory.GetMessages([file], pool)
    return SimpleNamespace(**{name.removeprefix("etcd."): cls for name, cls in classes.items()})


def _add_field(message: Message, position: int, declaration: str) -> None:
    words, _, number = declaration.partition("=")
    *modifiers, kind, name = words.split()
    field = message.field.add(name=name, number=int(number or position))
    field.label = field.LABEL_REPEATED if "repeated" in modifiers else field.LABEL_OPTIONAL
    if "oneof" in modifiers:
        field.oneof_index = 0
    if kind in _ENUMS:
        field.type, field.type_name = field.TYPE_ENUM, f".etcd.{kind}.Enum"
    elif kind in _MESSAGES:
        field.type, field.type_name = field.TYPE_MESSAGE, f".etcd.{kind}"
    else:
        field.type = getattr(field, f"TYPE_{kind.upper()}")


pb: Final = _build_messages()


class Method(NamedTuple):
    """A gRPC method.

    Attributes:
        name: The name without the service, such as "Put". It is unique.
        path: The gRPC path, such as "/etcdserverpb.KV/Put".
        request: The class of the request message.
        response: The class of the response message.
        json_paths: The paths in the JSON gateway, such as "/v3/kv/put".
        streaming: True if the call has a stream of responses, False for a unary call.
        is_public: Whether the call needs no credentials.
        is_unbounded: Whether the call may stay open indefinitely.
    """

    name: str
    path: str
    request: Any
    response: Any
    json_paths: tuple[str, ...]
    streaming: bool
    is_public: bool
    is_unbounded: bool


def _define(
    path: str,
    *json_paths: str,
    name: str = "",
    stem: str = "",
    streaming: bool = False,
    is_public: bool = False,
    waits: bool = False,
) -> Method:
    name = name or path.rpartition("/")[2]
    request, response = (getattr(pb, (stem or name) + end) for end in ("Request", "Response"))
    gateway_paths = tuple(f"/v3/{json_path}" for json_path in json_paths)
    return Method(name, path, request, response, gateway_paths, streaming, is_public, streaming or waits)


METHODS: Final = {
    method.path: method
    for method in (
        _define("/etcdserverpb.KV/Range", "kv/range"),
        # A stream of one paced message is a unary call on the wire.
        _define("/etcdserverpb.KV/RangeStream", stem="Range")._replace(response=pb.RangeStreamResponse),
        _define("/etcdserverpb.KV/Put", "kv/put"),
        _define("/etcdserverpb.KV/DeleteRange", "kv/deleterange"),
        _define("/etcdserverpb.KV/Txn", "kv/txn"),
        _define("/etcdserverpb.KV/Compact", "kv/compaction", stem="Compaction"),
        _define("/etcdserverpb.Watch/Watch", "watch", streaming=True),
        _define("/etcdserverpb.Lease/LeaseGrant", "lease/grant"),
        _define("/etcdserverpb.Lease/LeaseRevoke", "lease/revoke", "kv/lease/revoke"),
        _define("/etcdserverpb.Lease/LeaseKeepAlive", "lease/keepalive", streaming=True),
        _define("/etcdserverpb.Lease/LeaseTimeToLive", "lease/timetolive", "kv/lease/timetolive"),
        _define("/etcdserverpb.Lease/LeaseLeases", "lease/leases", "kv/lease/leases"),
        _define("/etcdserverpb.Cluster/MemberList", "cluster/member/list"),
        _define("/etcdserverpb.Maintenance/Status", "maintenance/status"),
        _define("/etcdserverpb.Maintenance/Alarm", "maintenance/alarm"),
        _define("/etcdserverpb.Maintenance/Defragment", "maintenance/defragment"),
        _define("/etcdserverpb.Auth/Authenticate", "auth/authenticate", is_public=True),
        _define("/etcdserverpb.Auth/AuthStatus", "auth/status"),
        _define("/v3lockpb.Lock/Lock", "lock/lock", waits=True),
        _define("/v3lockpb.Lock/Unlock", "lock/unlock"),
        _define("/v3electionpb.Election/Campaign", "election/campaign", waits=True),
        _define("/v3electionpb.Election/Proclaim", "election/proclaim"),
        _define("/v3electionpb.Election/Leader", "election/leader"),
        _define("/v3electionpb.Election/Observe", "election/observe", stem="Leader", streaming=True),
        _define("/v3electionpb.Election/Resign", "election/resign"),
        _define("/grpc.health.v1.Health/Check", name="HealthCheck", is_public=True),
        _define("/grpc.health.v1.Health/Watch", name="HealthWatch", stem="HealthCheck", streaming=True, is_public=True),
    )
}
"""The supported methods, by gRPC path."""
