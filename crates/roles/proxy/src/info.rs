//! Flush, compaction, statistics, segments, and the state of the server.

pub(crate) mod analyzer;
pub(crate) mod collections;
pub(crate) mod compaction;
pub(crate) mod flush;
mod live_rows;
pub(crate) mod segments;
pub(crate) mod statistics;
pub(crate) mod system;
