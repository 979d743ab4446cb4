//! Backups: their format, and copying between them and an object store.
//!
//! A backup is a document that names objects by their content. Backups in one location share
//! identical objects, so a new one costs only what has changed, and any of them can be deleted.
//! Each is self-contained. It exists once its document is written, which is the last step.
//!
//! | module         | responsibility                                                      |
//! |----------------|---------------------------------------------------------------------|
//! | `layout`       | the names of everything in a backup location                       |
//! | [`location`]   | a folder or a bucket with backups, or the server's own store        |
//! | `requests`     | small requests to such a place                                      |
//! | `contents`     | which objects it has, and which of them were found damaged          |
//! | [`document`]   | what a backup contains, and how that is encoded                     |
//! | [`progress`]   | how far a task is, and how fast it may copy                         |
//! | [`create`]     | copies what is missing, and completes a backup                      |
//! | `renewal`      | further copies of objects, for a write-once bucket                  |
//! | `encryption` | the keys of a backup, and copies of segments under another key |
//! | [`verify`]     | reads a whole backup and finds damage                               |
//! | `models`       | the local embedding models in a backup                              |
//! | `repair`       | backups as a source of repairs, and what own backups need           |
//! | `reports`      | what `list`, `show` and `verify` say, with or without a server      |
//! | [`delete`]     | deletes a backup, and the objects that no other one needs           |
//! | `holds`        | tell the schedules of other servers that a backup is being restored |
//! | `transition`   | moves what only old backups need to a cheaper storage class         |
//! | [`plan`]       | what a recovery from a backup or another copy would give            |
//! | `planner`      | makes that plan for a backup                                        |
//! | [`restore`]    | a new collection from a backup or a state: a copy, or a branch      |
//! | [`own`]        | backups in the server's own store, and what they keep from deletion |
//! | `copies`       | second copies of their documents and manifests                      |
//! | [`snapshots`]  | the backups of snapshots, and copying them between sites            |
//! | `testing`      | folders as places of backups (feature `testing`)                    |
//!
//! This is a separate crate because both the coordinator and `holdfast bootstrap` use it, and a
//! bootstrap runs no roles.
//!
//! **Invariant:** an object is never deleted while a document names it, or while a backup that may
//! name it is in progress.

mod contents;
mod copies;
pub mod create;
pub mod delete;
pub mod document;
mod encryption;
mod holds;
mod layout;
pub mod location;
pub mod models;
mod own;
pub mod plan;
mod planner;
pub mod progress;
mod renewal;
mod repair;
mod reports;
mod requests;
pub mod restore;
pub mod snapshots;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod transition;
pub mod verify;

pub use create::{BackedUpState, Begun, ExportedCollection};
pub use document::{BackedUpCollection, BackedUpUsers, Backup, LeftOut};
pub use encryption::Reencryption;
pub use holds::Hold;
pub use layout::{MARKER, OBJECTS};
pub use location::{Lifecycle, Location, OpenLocation};
pub use own::OwnBackups;
pub use plan::{Defined, PlannedCollection, RecoveryPlan, Shortfall};
pub use planner::{Planner, RestorePlan};
pub use progress::Progress;
pub use restore::{BackedUpPart, Placement, RestoreTarget};
pub use transition::StorageClass;
pub use verify::Findings;
