//! Checks of the repository that no compiler makes. They run as tests of this crate.
//!
//! | module         | responsibility                                                      |
//! |----------------|---------------------------------------------------------------------|
//! | [`arrows`]     | which crate may depend on which                                     |
//! | [`data_types`] | no catch-all arm in a match on a data type                          |
//! | [`groups`]     | which folder of crates may depend on which                          |
//! | [`metrics`]    | metrics in the code, compared with docs, dashboard and alerts       |
//! | [`sources`]    | module docs, file lengths, `lib.rs`, sleeps, machine-specific paths |
//! | [`tree`]       | the files of the repository                                         |
//! | [`words`]      | words that the project replaced by those of the field               |

pub mod arrows;
pub mod data_types;
pub mod groups;
pub mod metrics;
pub mod sources;
pub mod tree;
pub mod words;
