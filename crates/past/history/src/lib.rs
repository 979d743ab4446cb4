//! The history of a channel: where its records are, and what they mean.
//!
//! Stream-nodes, query-nodes, the recovery window, the change stream, the second bucket, standby
//! sites and salvage all replay records. They must reach the same rows, so the rules are here.
//!
//! | module     | responsibility                                                 |
//! |------------|----------------------------------------------------------------|
//! | `reader`   | the records from a position on, from the log or the archive    |
//! | `decoder`  | decodes records, and decrypts those of encrypted databases     |
//! | `change`   | what a record changes, and whether a schema is new enough      |
//! | `imported` | the rows of an import, which are in files and not in the record |
//! | `replay`   | what the archive has for a lost log, and up to when            |
//! | `segments` | writes rows in memory as segments                              |
//!
//! **Invariant:** a record or a file that is missing is an error, and never reads as "no change".

mod change;
mod decoder;
mod imported;
mod reader;
mod replay;
mod segments;
mod updatable;

pub use change::{Change, Rows, ShardChange, field_ids, knows_fields, knows_rows, primary_keys};
pub use decoder::{Decoded, Decoder};
pub use imported::{ImportedSegment, imported_rows};
pub use reader::{Reader, parked_records};
pub use replay::{LogContents, Replay};
pub use segments::{SEGMENT_COPIES, SegmentSink, SegmentWriter, StoredSegments};
pub use updatable::takes_updates;
