//! The IVF index: lists of rows around centroids (IVF), with 1-bit codes (RaBitQ, arXiv:2405.12497).
//!
//! A search ranks the centroids, estimates the distances to the rows of the nearest lists, and compares
//! those rows exactly that the error of the estimates does not rule out.
//!
//! | module     | what it does                                                   |
//! |------------|----------------------------------------------------------------|
//! | [`space`]  | centres, scales and rotates rows and queries                   |
//! | [`kmeans`] | divides the rows into lists of similar size                    |
//! | [`build`]  | parameters, memory, and the steps of a build                   |
//! | [`write`]  | encodes the lists, and writes the file                         |
//! | [`index`]  | opens the file and validates it                                |
//! | [`ranged`] | reads lists one by one, if the file is read by ranges          |
//! | [`ranking`] | orders the lists for a query                                  |
//! | [`probe`]  | chooses and scans lists: the candidates, without their vectors |
//! | [`calibrate`] | measures when a search has scanned enough lists for a recall |
//! | [`search`] | one search: candidates, then exact distances                   |

mod build;
mod calibrate;
mod index;
mod kmeans;
mod probe;
mod ranged;
mod ranking;
mod search;
mod space;
mod write;

pub(crate) use build::clusters;
pub use build::{IvfParams, build_ivf};
pub use calibrate::calibrate_ivf;
pub use index::IvfIndex;
pub use search::IvfSearch;

#[cfg(test)]
mod tests;
