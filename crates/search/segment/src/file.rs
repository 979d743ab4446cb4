//! The file formats of sealed segments. They are described in `docs/formats/segment-files.md`.
//!
//! Checksums are verified before anything is interpreted. So the code that parses the content, such
//! as Arrow's reader, never sees damaged bytes.
//!
//! | module      | what it contains                                        |
//! |-------------|---------------------------------------------------------|
//! | [`blocks`]  | CRC32C checksums of 64 KiB blocks                       |
//! | [`arrow`]   | Arrow IPC files with checksums in their footer          |
//! | [`ranged`]  | reads rows of such files by ranges                      |
//! | [`frame`]   | the header and checksum table of Holdfast's own formats |
//! | [`keys`]    | the sorted primary keys, with a Bloom filter            |
//! | [`bloom`]   | a split-block Bloom filter                              |
//! | [`namespaces`] | the rows of each namespace                           |
//! | [`centroids`] | the vectors that stand for a segment in searches      |
//! | [`deletes`] | the deleted rows, and when they were deleted            |
//! | [`updates`] | batches of updated values                               |

pub(crate) mod arrow;
pub(crate) mod blocks;
pub(crate) mod bloom;
pub(crate) mod centroids;
pub(crate) mod deletes;
pub(crate) mod frame;
pub(crate) mod keys;
pub(crate) mod namespaces;
pub(crate) mod ranged;
pub(crate) mod updates;
