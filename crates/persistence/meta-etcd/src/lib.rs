//! The metadata store over etcd, 3.4 and later.
//!
//! | module          | what it knows                                                       |
//! |-----------------|---------------------------------------------------------------------|
//! | [`options`]     | where etcd is, how to log in, how long to wait                      |
//! | `members`       | one connection per member, and which member is asked next           |
//! | `link`          | when a member is connected, and how long it may take to answer      |
//! | `connector`     | makes and checks one connection                                     |
//! | `certificates`  | certificates of the connections, read again when they change        |
//! | `fault`         | what an error says about the request: not applied, unknown, refused |
//! | [`history`]     | detects an etcd that was restored from an old snapshot              |
//! | `keyspace`      | converts keys and transactions to those of etcd, and back           |
//! | `txn_assembler` | assembles watch responses into whole transactions                   |
//! | `watcher`       | a watch that continues when its stream breaks                       |
//! | `probe`         | notices a silent member, once for all watches of a connection       |
//! | [`store`]       | the [`EtcdStore`]                                                   |
//! | `session`       | sessions as leases                                                  |
//! | `compaction`    | compacts old history, and warns before etcd is full                 |
//! | [`health`]      | which members etcd has now, and which of them work                  |
//! | `membership`    | adds, replaces and removes etcd members                             |
//! | `testing`       | real members on this machine (feature `testing`)                    |

mod certificates;
mod compaction;
mod connector;
mod fault;
pub mod health;
pub mod history;
mod keyspace;
mod link;
mod members;
mod membership;
mod metrics;
pub mod options;
mod probe;
mod session;
pub mod store;
#[cfg(feature = "testing")]
pub mod testing;
mod txn_assembler;
mod watcher;

pub use holdfast_runtime::Secret;
pub use membership::EtcdMember;
pub use options::{Options, Tls};
pub use store::EtcdStore;
