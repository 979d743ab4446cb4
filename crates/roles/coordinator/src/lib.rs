//! The coordinator: DDL, load and release, flush, and the scheduling of index builds, merges and
//! garbage collection.
//!
//! All decisions are stored in the catalog and in the manifests, nowhere else. Every loop compares
//! the wanted state with the actual one, and asks other roles to remove the difference. So a new
//! coordinator continues where the last one stopped.
//!
//! | module         | what it knows                                                     |
//! |----------------|-------------------------------------------------------------------|
//! | [`options`]    | settings                                                          |
//! | [`service`]    | the coordinator's components and its loops                        |
//! | `sites`        | what it does only while its site is the primary                   |
//! | `collections`  | DDL of databases, collections and aliases; the phases of a drop   |
//! | `receipts`     | makes a repeated schema change take effect once                   |
//! | `truncation`   | removes all rows of a collection, once                            |
//! | `known_id`     | changes that are meant for a collection or database by its id     |
//! | `properties`   | which properties are accepted, and what they mean                 |
//! | `search_effort` | raises the effort of searches that miss their recall target      |
//! | `fields`       | DDL of fields                                                     |
//! | `shadows`      | DDL of the shadow fields by which a collection changes its model  |
//! | `structs`      | DDL of arrays of structs                                          |
//! | `functions`    | DDL of functions                                                  |
//! | `partitions`   | DDL of partitions                                                 |
//! | `indexes`      | DDL of indexes                                                    |
//! | `index_params` | a client's index parameters, and the index built for them         |
//! | `auto_index`   | what `AUTOINDEX` builds for each segment                          |
//! | `index_jobs`   | missing indexes, and the progress of builds                       |
//! | `index_builds` | the loop that schedules index builds                              |
//! | `index_backlog` | the vector indexes that are still to be built, and their time    |
//! | `load`         | load and release                                                  |
//! | `groups`       | resource groups, and which replicas they have                     |
//! | `relocate`     | moves segments between nodes by hand                              |
//! | `flush`        | flush, and statistics of stored segments                          |
//! | `merge_plans`  | which segments are worth merging                                  |
//! | `dead_rows`    | which dead rows merges may drop                                   |
//! | `delete_logs`  | when delete logs are folded into segments                         |
//! | `encryption` | which collections are locked, and their encrypted bounds |
//! | `erasure`      | when a segment is rewritten for a few dead rows                   |
//! | `compactions`  | the state of compactions                                          |
//! | `merges`       | the loop that schedules merges                                    |
//! | `metrics`      | metrics of index builds, merges                                   |
//! | `failures`     | what failed, and when to try it again                             |
//! | `reconcile`    | finishes what a crash or a failed call left undone                |
//! | `worklist`     | which collections a loop looks at                                 |
//! | `gc`           | the loop that deletes unreachable objects                         |
//! | `jobs`         | requested compactions, as durable jobs                            |
//! | `restores`     | its part in backups and restores, which `holdfast-restore` runs   |
//!
//! **Invariant:** only the catalog says what exists; manifests follow it.

mod auto_index;
mod collections;
mod compactions;
mod dead_rows;
mod delete_logs;
mod encryption;
mod erasure;
mod failures;
mod fields;
mod flush;
mod functions;
mod gc;
mod groups;
mod index_backlog;
mod index_builds;
mod index_jobs;
mod index_params;
mod indexes;
mod jobs;
mod known_id;
mod load;
mod merge_plans;
mod merges;
mod metrics;
pub mod options;
mod partitions;
mod properties;
mod receipts;
mod reconcile;
mod refinement;
mod relocate;
mod restores;
mod search_effort;
pub mod service;
mod shadows;
mod sites;
mod structs;
#[cfg(test)]
mod tests;
mod truncation;
mod worklist;

pub use holdfast_restore::{RecoveryOptions, restore_users, users_of};
pub use options::Options;
pub use service::{Components, CoordinatorService};
