"""The connections of the etcd port, and the encoding of calls as gRPC and as JSON."""
