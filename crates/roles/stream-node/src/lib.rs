//! The role that owns channels: gives writes their order and timestamps, keeps new rows in memory,
//! answers reads of them, and flushes them. It is also the standby of other channels.
//!
//! A write: [`service`] finds the channel. [`channel`] reserves memory, gives the record its
//! timestamp and appends it to the log in one critical section, waits until the log has it on disk,
//! applies it to the segments of its [`shard`] in log order, and only then answers. [`flush`] turns
//! segments into files and commits them. A standby [follows](follow) the log and the manifests into
//! the same [`channel_state`], and [takes over](take_over) with it in a few round trips.
//!
//! | module            | what it knows                                                            |
//! |-------------------|--------------------------------------------------------------------------|
//! | [`options`]       | settings                                                                 |
//! | [`service`]       | the node as a whole, and the calls of other roles                        |
//! | [`node`]          | what the channels of a node share                                        |
//! | [`supervisor`]    | one channel on this node: its owner, its standby, or neither             |
//! | [`plan`]          | which node should own each channel and which is standby: a pure function |
//! | [`reconcile`]     | carrying the plan out as members and owners change                       |
//! | [`follow`]        | what a standby does                                                      |
//! | [`standby_reads`] | reads that a standby answers                                             |
//! | [`replica`]       | following a channel only for reads, beside a query-node                  |
//! | [`take_over`]     | claim the channel, recover its log, apply the rest, open it              |
//! | [`channel`]       | an owned log: timestamps, appending, applying in order, read points      |
//! | [`guard`]         | what else a write waits for at a server with several regions             |
//! | [`recent_keys`]   | when a key was last written: the conflict check of read-modify-write     |
//! | [`live_rows`]     | which keys have a live row, and how many there are, without a query-node |
//! | [`channel_state`] | a channel's log applied in memory, for owner and standby alike           |
//! | [`shard`]         | the segments in memory of one shard, and which reads see which           |
//! | [`flush`]         | sealing, files, delete logs, parked records, the manifest commit         |
//! | [`archiver`]      | every record into the object store, and back into a lost log             |
//! | [`export`]        | a shard as it was at a timestamp, for a backup                           |
//! | [`checkpoint`]    | where a restart begins to replay                                         |
//! | [`claim`]         | what a channel's owner keeps in the metadata store                       |
//! | [`damage`]        | shards whose manifest can't be read                                      |
//! | [`watermark`]     | the highest timestamp that was read at, across owners                    |
//! | [`sent`]          | how much of a log a standby site can share with this primary             |
//! | [`bootstrap`]       | the metadata of a channel, bootstrapped after a loss                       |
//! | [`metrics`]       | what is measured                                                         |
//!
//! **Invariant:** what a read sees depends only on the log up to the read's timestamp.
//! **Invariant:** a row is in exactly one of these: the segments of manifest version V, or the
//! segments with which a stream-node completes V.

mod archiver;
mod bootstrap;
mod channel;
mod channel_state;
mod checkpoint;
mod claim;
mod damage;
mod export;
mod flush;
mod follow;
mod guard;
mod live_rows;
mod metrics;
mod node;
mod options;
mod plan;
mod recent_keys;
mod reconcile;
mod replica;
mod sent;
mod service;
mod shard;
mod standby_reads;
mod supervisor;
mod take_over;
#[cfg(test)]
mod testing;
mod watermark;

pub use archiver::append_records;
pub use bootstrap::LostChannel;
pub use channel::PrimarySite;
pub use flush::FreshRows;
pub use guard::WriteGuard;
pub use options::Options;
pub use plan::{PlannedOwner, balance_channels};
pub use sent::{Sent, Start};
pub use service::{Components, StreamNodeService};
pub use supervisor::{ChannelRole, ChannelStatus};
