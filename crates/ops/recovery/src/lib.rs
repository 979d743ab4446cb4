//! Detects metadata that were lost or went back in time, and bootstraps them from what is left.
//!
//! | module                  | responsibility                                                  |
//! |-------------------------|-----------------------------------------------------------------|
//! | [`bootstrap`]           | new metadata from a backup, or from an object store and logs    |
//! | [`backups`]             | lists and verifies backups without a server                     |
//! | [`standalone`]          | opens the metadata of a standalone server, and checks them      |
//! | [`cluster`]             | the same for a cluster process, and the records for a bootstrap |
//! | [`last_change`]         | detects an etcd that went back in time, with a log-node's disk  |
//! | `last_change_in_bucket` | the same, with an object in the bucket                          |
//! | `history`               | the same, with the definitions and manifests in the store       |
//! | [`second_bucket`]       | connects the second bucket to a server                          |
//! | [`channel_count`]       | the number of channels, which must match the metadata           |

pub mod backups;
pub mod bootstrap;
pub mod channel_count;
pub mod cluster;
mod history;
pub mod last_change;
mod last_change_in_bucket;
pub mod second_bucket;
pub mod standalone;

/// Receives the reason why the metadata can't be used at the moment, or `None` once they can.
pub type MetadataProblem = tokio::sync::watch::Sender<Option<std::sync::Arc<str>>>;
