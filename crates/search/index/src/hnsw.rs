//! HNSW: hierarchical navigable small world graphs (Malkov & Yashunin, arXiv:1603.09320).
//!
//! The graph is built in memory, then written to one file, which is searched in place.
//!
//! | module          | what it does                                                               |
//! |-----------------|----------------------------------------------------------------------------|
//! | [`quantizer`]   | turns rows into 8-bit codes; distances from a query to codes               |
//! | [`build`]       | builds the graph                                                           |
//! | `write`         | makes every node reachable, orders nodes for locality, writes the file     |
//! | [`layout`]      | changes a file to the fast or the derived layout                           |
//! | [`blocks`]      | the 1-bit codes of each node's neighbours, stored or derived               |
//! | [`index`]       | opens the file and validates it                                            |
//! | [`checks`]      | checks the order of nodes and the upper levels                             |
//! | [`plan`]        | what a search decides once for all its query vectors                       |
//! | [`search`]      | one search, by the method that was chosen                                  |
//! | [`code_scan`]   | scans that rule out rows by their codes                                    |
//! | [`beyond`]      | searches in a range with a lower bound                                     |
//! | [`rescore`]     | compares candidates exactly                                                |
//! | [`blind_spots`] | near-duplicates and outliers, which walks can miss                         |
//! | [`tuning`]      | what searches for a sample of the rows show about an index                 |
//! | [`distances`]   | distances from a query to nodes, by codes or by vectors                    |
//! | [`walk`]        | walks over links                                                           |
//! | [`ranked_walk`] | walks over blocks, in the order of 1-bit estimates                         |
//! | [`averages`]    | the average of the estimates that such a walk has for each node            |
//! | [`filtered_block_walk`] | walks over blocks for a filter and a fixed beam                    |
//! | [`widening`]    | walks that can go on with a wider beam                                     |
//! | [`evidence`]    | what a beam shows about the hits that it lacks                             |
//! | [`target`]      | widens a walk until it reaches a recall                                    |
//! | [`calibrate`]   | measures what evidence each recall takes                                   |
//! | [`pool`]        | the nearest nodes that a walk has found                                    |
//! | [`visited`]     | the nodes that a walk has visited                                          |

mod averages;
mod beyond;
mod blind_spots;
mod blocks;
mod build;
mod calibrate;
mod checks;
mod code_scan;
mod distances;
mod evidence;
mod filtered_block_walk;
mod index;
mod layout;
mod plan;
mod pool;
mod quantizer;
mod ranked_walk;
mod rescore;
mod search;
mod target;
mod tuning;
mod visited;
mod walk;
mod widening;
mod write;

pub use blocks::DerivedBytes;
pub use build::{
    BuildProgress, GraphBuilder, HnswBuild, HnswParams, MergedIndex, build_bytes, build_hnsw,
};
pub use calibrate::{calibrate_hnsw, lay_out_derived_and_calibrate};
pub use index::HnswIndex;
pub use layout::{HnswLayout, lay_out_fast};
pub use plan::HnswPlan;
pub use target::HnswEffort;

#[cfg(test)]
mod recall_tests;
#[cfg(test)]
mod tests;
