//! Sealed segments of the quorum log in object storage. Objects are written once, under names that
//! no two attempts share. Reads verify every byte, from the metadata's checksum of the log manifest
//! down to each entry.
//!
//! | module      | contents                                      |
//! |-------------|-----------------------------------------------|
//! | [`options`] | settings                                      |
//! | [`names`]   | names of the objects                          |
//! | [`store`]   | [`LogStore`]: durable puts, lists and deletes |
//! | [`upload`]  | [`Upload`]: one attempt to upload a segment   |
//! | [`stored`]  | [`StoredSegment`]: reads an uploaded segment  |
//! | [`lists`]   | lists of old segments                         |
//! | `found`     | segments whose metadata were lost             |
//! | [`error`]   | errors                                        |
//!
//! There are no locks, and the existence of an object decides nothing: an upload counts once the
//! metadata refers to its log manifest.

pub mod error;
mod found;
pub mod lists;
pub mod names;
pub mod options;
pub mod store;
pub mod stored;
pub mod upload;

pub use error::LogStoreError;
pub use names::{Attempt, Folder, ListName};
pub use options::Options;
pub use store::{Listed, LogStore};
pub use stored::StoredSegment;
pub use upload::Upload;

#[cfg(test)]
mod tests;
