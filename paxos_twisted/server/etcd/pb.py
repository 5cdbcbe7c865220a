"""The message classes of etcd.proto, as in `pb.PutRequest(key=b"k")`. Their types are declared in pb.pyi.

The descriptor pool is private, which avoids conflicts with an etcd client library in the same process.

The classes are built from a descriptor set, because a `_pb2.py` module from protoc would register its names in the
global pool, and would reject protobuf versions that are older than its compiler.
"""

from importlib.resources import files

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

_compiled = descriptor_pb2.FileDescriptorSet.FromString((files(__package__) / "etcd.binpb").read_bytes())
_pool = descriptor_pool.DescriptorPool()
globals().update({cls.__name__: cls for cls in message_factory.GetMessages(_compiled.file, _pool).values()})
DESCRIPTOR = _pool.FindFileByName("etcd.proto")
