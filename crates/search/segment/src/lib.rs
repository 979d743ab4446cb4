//! Growing and sealed segments: visibility, filters, search, files and compaction.
//!
//! Nothing here does I/O, uses tokio or reads a clock: callers pass bytes and timestamps. A row is
//! visible at timestamp T iff it was written at or before T and its key was not deleted after that,
//! up to T ([`holdfast_types::time::visible`]).
//!
//! | module                       | what it does                                              |
//! |------------------------------|-----------------------------------------------------------|
//! | [`spec`]                     | requests to segments, and their results                   |
//! | [`bounds`]                   | what visited segments tell the later ones of a search     |
//! | [`error`]                    | errors of segments                                        |
//! | [`explain`]                  | what a search did in each segment                         |
//! | [`growing`]                  | a segment in memory, to which rows are appended           |
//! | [`sealed`]                   | a segment that is read from its files                     |
//! | [`updates`]                  | new values for some fields of rows that exist             |
//! | [`filter`]                   | finds the rows of a batch that satisfy a predicate        |
//! | [`merge`]                    | compaction: merges several sealed segments into one       |
//! | [`build`]                    | builds the index files of a sealed segment                |
//! | [`prefilter`]                | indexes that find candidates: n-grams, and values in JSON |
//! | [`merge_results`]            | merges the results of several segments                    |
//! | [`summary`]                  | the first rows in an order, and aggregates of groups      |
//! | `cell`                       | the value of a scalar field in one row                    |
//! | [`gather`]                   | collects rows of several segments in one batch            |
//! | [`key_set`]                  | which keys of a stored segment have a row                 |
//! | [`past_deletes`]             | the deletes of a stored segment at an earlier time        |
//! | [`query_vector`]             | reads a stored vector as a query vector                   |
//! | `binary_search`              | finds many values in one sorted list                      |
//! | `built_on_use`               | data that is built once reads would gain from it          |
//! | `cancel`                     | ends work that nobody waits for                           |
//! | `file`                       | the file formats; files are verified before they are read |
//! | `write`                      | writes rows as the files of a segment                     |
//! | `compression`                | compressed texts, JSON documents and terms                |
//! | `shredding`                  | columns for the frequent keys of JSON fields              |
//! | `scratch`                    | builds files and columns in temporary files               |
//! | `timestamps`                 | gives stored rows their timestamp                         |
//! | `grouping`                   | grouping searches                                         |
//! | `by_element`                 | searches whose hits are the vectors in arrays             |
//! | `max_sim`                    | exact searches by lists of vectors                        |
//! | `minhash`                    | searches over MinHash signatures                          |
//! | `rows`                       | makes hits and ordered rows from row numbers              |
//! | [`functions`]                | computes the fields that functions fill                   |
//! | [`terms`]                    | the statistics of texts, for BM25                         |
//! | `table`, `fields`, `vectors` | read columns by row number and field                      |
//! | `sparse_column`              | the columns of sparse vectors                             |

mod binary_search;
pub mod bounds;
pub mod build;
mod built_on_use;
mod by_element;
mod cancel;
mod cell;
mod compression;
pub mod error;
pub mod explain;
mod fields;
mod file;
pub mod filter;
#[cfg(test)]
mod fixture;
pub mod functions;
pub mod gather;
mod grouping;
pub mod growing;
pub mod key_set;
mod max_sim;
pub mod merge;
pub mod merge_results;
mod minhash;
#[cfg(test)]
mod model_tests;
pub mod past_deletes;
pub mod prefilter;
pub mod query_vector;
mod rows;
mod scratch;
pub mod sealed;
mod shredding;
mod sparse_column;
pub mod spec;
pub mod summary;
mod table;
pub mod terms;
#[cfg(test)]
mod text_tests;
mod timestamps;
pub mod updates;
mod vectors;
mod write;

pub use bounds::Bounds;
pub use build::{GraphOptions, MergeSource, build_index, build_merged_index};
pub use cancel::{CancelOnDrop, cancellable};
pub use cell::Cell;
pub use compression::Compression;
pub use error::{DamagedSegment, SegmentError};
pub use explain::{Explanation, FilterMethod, FilterStep, Method, SearchWork};
pub use fields::default_column;
pub use file::centroids::SegmentCentroids;
pub use filter::{eval, json::path_reader as json_path_reader};
pub use functions::{analyzers, function_output, min_hasher};
pub use gather::gather;
pub use grouping::GroupCast;
pub use growing::{GrowingSegment, SealPlan, SealedRows, SegmentSize};
pub use key_set::{KeyProbe, KeySet, deleted_rows, stored_columns};
#[cfg(test)]
use merge::tests::{Merged, merge};
pub use merge::{Destination, Merge, RetiredSource};
pub use merge_results::{merge_fetched, merge_hit_lists, merge_hits, merge_rows};
pub use past_deletes::{PastDeletes, StoredDeletes};
pub use prefilter::Prefilter;
pub use query_vector::query_vector;
pub use rows::newest_of_each_key;
pub use scratch::{Fill, Scratch};
pub use sealed::{
    Candidates, Heads, Prefetch, RangedFiles, RangedIndex, SealedSegment, best_of_candidates,
    blocks_of_likely_hits, rules_out_keys,
};
pub use spec::{
    FoundRow, GroupBy, GroupValue, Hit, Holder, IndexBuild, IndexFile, JsonCast, MaxSimParams,
    QuerySpec, RowRef, Rows, SearchParams, SearchSpec, SegmentFile, SegmentFiles, SegmentStats,
};
pub use summary::{
    Accumulator, Aggregate, AggregateFunction, AggregateSpec, Direction, Groups, Input,
    InputValues, MAX_GROUPS, MatchingPart, MatchingRows, PartialGroup, SortKey, SortedRow, Summary,
    SummaryQuery, TopRows, add_by_element, is_sortable,
};
pub use terms::{TermSpec, TermStatistics};
pub use timestamps::columns_at;
pub use updates::{UpdateStats, Updates, UpdatesFile};
pub use write::Files;
