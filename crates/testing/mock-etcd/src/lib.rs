//! A mock of etcd's gRPC API, with faults.
