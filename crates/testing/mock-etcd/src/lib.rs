//! A mock of etcd's gRPC API, with faults.
//!
//! It is one member that keeps its data in memory. It has the calls and options that Holdfast uses,
//! and refuses the others as unimplemented. The tests of `holdfast-meta-etcd` compare it with etcd.

mod handle;
mod keys;
mod server;
mod state;
mod txn;
mod watch;

pub use crate::{
    handle::{Faults, MockEtcd},
    state::Snapshot,
};
