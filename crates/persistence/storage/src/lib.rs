//! Objects: their names, how they are written and read, which of them make up a shard, and when
//! they are deleted.
//!
//! | module         | responsibility                                                              |
//! |----------------|-----------------------------------------------------------------------------|
//! | [`paths`]      | object names, and the only way to make one                                  |
//! | [`store`]      | durable create-once puts, verified reads, memory-mapped reads               |
//! | [`transfer`]   | objects between this store and another one                                  |
//! | `local_folder` | objects as files, with large writes that don't hold up the log              |
//! | `map`          | memory-mapped files, and what happens to lost pages                         |
//! | `cache`        | local copies of remote objects and of their blocks, within a budget         |
//! | `cipher`       | encrypts and decrypts objects part by part                                  |
//! | [`metered`]    | a view of a store that counts its requests, and can't write                 |
//! | [`monitor`]    | counts the calls of all stores, and knows which of them fail                |
//! | `metrics`      | metrics of the cache                                                        |
//! | [`permissions`] | the remedy for a folder that this process may not use                      |
//! | [`envelope`]   | a header with magic, version, length and checksum                           |
//! | [`compression`] | zstd for the archive and for transfers between sites                       |
//! | [`manifest`]   | what makes up one version of a shard                                        |
//! | `codec`        | the encoding of manifests and pointers                                      |
//! | [`manifests`]  | the newest manifest of each shard, moved by compare-and-set                 |
//! | [`mirror`]     | definitions as objects, from which metadata can be bootstrapped               |
//! | [`archive`]    | the records of the logs as objects                                          |
//! | [`history`]    | what definitions and shards were at earlier moments                         |
//! | [`timeline`]   | whose history the archive and the recovery window belong to                 |
//! | [`second_bucket`] | another store that gets the history continuously                         |
//! | [`models`]     | the files of local embedding models                                         |
//! | `recall_samples` | deletes the samples of live recall that release 0.7.0 has stored          |
//! | [`replica`]    | objects between the stores of a primary and a standby site                  |
//! | [`salvage`]    | records that only a former primary site had                                 |
//! | [`staging`]    | what a site has received for seeding, until it is installed                 |
//! | [`delete_log`] | the deletes of a range of the log, as an object                             |
//! | [`parked`]     | records that left the log while their database was locked                   |
//! | [`imported`]   | segments that a record of the log names, and how long they are kept         |
//! | [`gc`]         | which objects are unreachable, and how they are deleted in two steps        |
//! | `uncommitted`  | the objects of an attempt, which are deleted if it fails                    |
//! | [`space`]      | bytes by purpose, and writes that wait for room on a full disk              |
//! | [`error`]      | errors, each with the name of the object                                    |
//! | `contract`     | tests that every object store must pass (feature `testing`)                 |
//! | `testing`      | an object store that fails on demand (feature `testing`)                    |
//!
//! **Invariant:** an object is written once and never changed; only pointers move. A repair puts
//! the same bytes back.
//! **Invariant:** only [`gc`] deletes objects of shards, except those of a failed attempt, in a second bucket, and
//! manifests that a standby site has and its primary lacks.

pub mod archive;
mod cache;
mod cipher;
mod codec;
pub mod compression;
#[cfg(any(test, feature = "testing"))]
pub mod contract;
pub mod delete_log;
pub mod envelope;
pub mod error;
pub mod gc;
pub mod history;
pub mod imported;
mod local_folder;
pub mod manifest;
pub mod manifests;
mod map;
pub mod metered;
mod metrics;
pub mod mirror;
pub mod models;
pub mod monitor;
pub mod parked;
pub mod paths;
pub mod permissions;
mod recall_samples;
pub mod replica;
pub mod salvage;
pub mod second_bucket;
pub mod space;
pub mod staging;
pub mod store;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod timeline;
pub mod transfer;
mod uncommitted;

pub use cache::{
    Block, CacheOptions, PinnedBlocks, RangedObject, evict_for_erasures, evict_obsolete_copies,
};
pub use codec::{decode_manifest, encode_manifest};
pub use error::StorageError;
pub use local_folder::{LocalFolder, leftovers::sweep_staged_files};
pub use manifest::{
    Bounds, DeleteLogEntry, FileEntry, IndexEntry, Manifest, Previous, SegmentEntry, StoredBounds,
    UpdateSummary,
};
pub use manifests::{CommitError, ManifestEvent, Manifests, NextManifest};
pub use map::{Prefetcher, copied_file_bytes, is_any_damaged, is_damaged};
pub use mirror::{Mirror, MirroredStore};
pub use paths::ObjectPath;
pub use store::{Digest, ObjectInfo, Readers, Store};
pub use uncommitted::Uncommitted;
