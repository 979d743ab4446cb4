//! The role that serves flushed segments: maps their files, applies deletes, answers reads.
//!
//! Everything here is a cache. Segments come from the object store, as the manifests list them. The
//! deletes after them come from delete logs and from the channel's log, which the node follows.
//!
//! | module         | what it knows                                                        |
//! |----------------|----------------------------------------------------------------------|
//! | [`options`]    | settings                                                             |
//! | [`service`]    | the calls that load, release and describe collections                |
//! | [`reader`]     | searches, queries and the other reads                                |
//! | [`searching`]  | searches all segments of a read, or the near ones                    |
//! | [`read_views`] | what a read waits for, and which segments it gets                    |
//! | [`replica`]    | searches that this node answers alone, with fresh rows and fields    |
//! | [`node`]       | which collections are served                                         |
//! | [`idle`]       | collections that are loaded, and cost nothing until they are read    |
//! | [`changes`]    | which shards a changed definition, manifest or member concerns       |
//! | [`unsettled`]  | which shards maintenance has to look at                              |
//! | [`versions`]   | how a shard follows the newest manifest version                      |
//! | [`assignment`] | which segments this node keeps open when there are several nodes     |
//! | [`shard`]      | the served versions of one shard, its open segments, deletes on them |
//! | [`view`]       | one manifest version                                                 |
//! | [`outline`]    | what is known about a segment without opening it                     |
//! | [`policy`]     | what a collection's properties and `load_fields` load in advance     |
//! | [`warm_up`]    | loading that in the background, if it fits                           |
//! | [`prewarm_namespace`] | fetching the rows of one namespace in advance                 |
//! | [`room`]       | room in the local cache, and closing segments to make some           |
//! | [`reading`]    | the segments of one read, batch by batch                             |
//! | [`completion`] | deriving what index files lack, in the background                    |
//! | [`recent`]     | the number of searches in the last minute                            |
//! | [`opening`]    | segments that are opened, in advance or when a read needs them       |
//! | [`loader`]     | from entries of a manifest to open segments                          |
//! | [`startup`]    | what a starting node has yet to load                                 |
//! | [`follower`]   | following a channel's log                                            |
//! | [`backlog`]    | what several shards missed of a log, read once for all of them       |
//! | [`log_index`]  | where the records of each shard are in a log                         |
//! | [`records`]    | the log's records in chunks, and the shards that they name           |
//! | [`applied`]    | how far the log is applied to a shard                                |
//! | [`record_changes`] | the deletes and updates of one record                            |
//!
//! **Invariant:** a view at version V, read when the log is applied up to LSN L, shows every delete
//! up to L. **Invariant:** a segment whose files do not verify is never read.

mod applied;
mod assignment;
mod backlog;
mod changes;
mod completion;
mod follower;
mod idle;
mod loader;
mod log_index;
mod node;
mod opening;
mod options;
mod outline;
mod policy;
mod prewarm_namespace;
mod read_views;
mod reader;
mod reading;
mod recent;
mod record_changes;
mod records;
mod replica;
mod room;
mod searching;
mod service;
mod shard;
mod startup;
mod unsettled;
mod versions;
mod view;
mod warm_up;

pub use assignment::Membership;
pub use options::Options;
pub use policy::Warmup;
pub use service::{Components, QueryNodeService};
