//! The quorum log as a [`holdfast_wal::Wal`]: drives the state machines of `holdfast-wal-protocol` over
//! gRPC and the metadata store.
//!
//! | module             | what it contains                                          |
//! |--------------------|-----------------------------------------------------------|
//! | [`options`]        | settings                                                  |
//! | [`quorum`]         | [`QuorumWal`]: opening, reading, trimming                 |
//! | `writer`           | runs the writer of an open log                            |
//! | `heartbeats`       | one heartbeat per log-node for all writers of a process   |
//! | `recovery`         | runs a recovery to its end                                |
//! | `tail`             | follows a log                                             |
//! | `known_views`      | the last known metadata, for when its store is down       |
//! | `writer_monitor`   | notices that a log's writer is dead                       |
//! | `sessions`         | sessions with log-nodes                                   |
//! | [`segment_repair`] | re-replication and repair of sealed segments              |
//! | [`survey`]         | what each log-node holds, and whether copies are the same |
//! | [`write_quorum`]   | whether enough log-nodes can acknowledge writes           |
//! | [`connect`]        | connections to log-nodes                                  |
//! | [`registry`]       | the metadata store as the state machines see it           |

pub mod connect;
mod heartbeats;
mod known_views;
pub mod options;
pub mod quorum;
mod recovery;
pub mod registry;
pub mod segment_repair;
mod sessions;
pub mod survey;
mod tail;
pub mod write_quorum;
mod writer;
mod writer_monitor;

pub use connect::{Connect, TcpConnect, TrafficClass};
pub use options::Options;
pub use quorum::{Components, QuorumWal};
pub use registry::Registry;
