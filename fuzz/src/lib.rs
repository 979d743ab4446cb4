//! What each fuzz target does with its input. A target passes if nothing panics, overflows, hangs
//! or takes too much memory. It may always refuse the input.
//!
//! | module        | targets                                                                      |
//! |---------------|------------------------------------------------------------------------------|
//! | [`filter`]    | `filter_expression`                                                          |
//! | [`log`]       | `wal_record`, `wal_log`                                                      |
//! | [`journal`]   | `journal_record`, `journal_open`                                             |
//! | [`segment`]   | `segment_columns`, `segment_compressed`, `segment_keys`, `segment_deletes`, `segment_placement`, `sealed_open` |
//! | [`index`]     | `index_hnsw`, `index_ivf`, `index_sparse`, `index_scalar`                    |
//! | [`text`]      | `text_index`, `text_analyzer`                                                |
//! | [`stored`]    | `manifest_decode`, `pointer_decode`, `delete_log`, `encrypted_object`, `catalog_decode`          |
//! |               | `archive_object`                                                             |
//! | [`wire`]      | `proto_field_data`, `placeholder`, `proto_schema`, `proto_template`          |
//! | [`node`]      | `node_request`, `log_node`                                                   |
//! | [`import`]    | `import_text`, `import_numpy`, `import_parquet`                              |
//! | [`documents`] | `document`                                                                   |
//! | [`schedule`]  | `schedule_text`                                                              |
//! | [`keyring`]   | `keyring_decode`                                                             |
//! | [`geometry`]  | `geometry_forms`, `index_rtree`                                              |
//! | [`edits`]     | an input as a file: raw, or a valid file with changes                        |
//! | [`checksums`] | making the checksums of a changed file right, so that deeper code is reached |
//! | [`caught`]    | panics that are caught where foreign code is called                          |
//! | [`sample`]    | a schema and rows to start from                                              |

pub mod caught;
pub mod checksums;
pub mod documents;
pub mod edits;
pub mod filter;
pub mod geometry;
pub mod import;
pub mod index;
pub mod journal;
pub mod keyring;
pub mod log;
pub mod node;
mod ranged;
pub mod sample;
pub mod schedule;
pub mod segment;
pub mod stored;
pub mod text;
pub mod wire;
