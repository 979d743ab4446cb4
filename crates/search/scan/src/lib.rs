//! One read over many segments: run on the CPU pool, cancelled with its caller, merged.
//!
//! Stream-nodes and query-nodes read their segments, growing or sealed, in the same way, but
//! services never depend on each other. This crate is what they share.
//!
//! | module         | what it knows                                                              |
//! |----------------|----------------------------------------------------------------------------|
//! | [`readable`]   | the reads that a segment answers                                           |
//! | [`best_hits`]  | the best hits so far                                                       |
//! | [`fan_out`]    | runs reads over many segments, and merges their results                    |
//! | [`search`](mod@search) | searches many segments, with one exact comparison for the sealed ones |
//! | [`waves`]      | the order in which a search visits its segments                            |
//! | [`centroids`]  | reads the centroids of a segment                                           |
//! | [`namespace`]  | narrows sealed segments to the rows of one namespace                       |
//! | [`key_scope`]  | rules segments out by the range of their keys                              |
//! | [`query`]      | finds the rows of all segments that a query returns, then reads their fields |
//! | [`summarize`]  | sorts or aggregates the matching rows of all segments, step by step        |
//! | [`open`]       | opens the segment of a manifest entry                                      |
//! | [`delete_logs`] | applies the deletes and updates that a segment's files lack               |
//! | [`ranges`]     | opens and reads segments of which the cache has only some blocks           |
//! | [`changes`]    | other Deletes and Updates files for a stored segment                       |
//! | [`index_kind`] | how a segment builds an index of the catalog, and what a manifest calls it |
//! | [`compression`](mod@compression) | whether new segments are compressed                  |
//! | [`segment_size`] | how large a segment may be within the memory budget                      |

mod best_hits;
mod centroids;
mod changes;
mod compression;
mod delete_logs;
mod fan_out;
mod index_kind;
mod key_scope;
mod memory;
mod namespace;
mod open;
mod query;
mod ranges;
mod readable;
mod search;
mod segment_size;
mod summarize;
mod waves;

pub use centroids::read_centroids;
pub use changes::{ChangesAt, EntryChange, note_updates, verified_file};
pub use compression::compression;
pub use delete_logs::{apply_delete_logs, read_delete_log};
pub use fan_out::{count, fetch, term_statistics};
pub use holdfast_index::{Cancel, GraphBuilder};
pub use holdfast_segment::CancelOnDrop;
pub use index_kind::{
    GRAPH_ROWS_MIN, INDEX_ROWS_MIN, build_of_file, index_build, index_label, is_replaced_by_scans,
};
pub use key_scope::KeyScope;
pub use memory::within_budget;
pub use namespace::{in_namespace, prewarm_namespace};
pub use open::{
    IndexFiles, MappedObjects, check_intact, damaged_file, index_files, map_any_size,
    open_any_size, open_segment, uncached_after,
};
pub use query::Query;
pub use ranges::{open_by_ranges, prewarm, whole_file_bytes};
pub use readable::Readable;
pub use search::search;
pub use segment_size::{element_bytes, indexed_vectors, large_size_max, segment_size_max};
pub use summarize::Summarizer;
