//! Several regions: a standby site follows its primary, and takes over from it.
//!
//! The copy is physical. Ids, channels, log positions, timestamps and object names are the same at
//! all sites, so manifests and index files are valid everywhere.
//!
//! | module     | responsibility                                          |
//! |------------|---------------------------------------------------------|
//! | `region`   | [`Region`]: the parts of a process that all others use  |
//! | `records`  | the records of a channel, from the log or the archive   |
//! | `followed` | how far a standby site is                               |
//! | `holding`  | a switchover waits for the calls that have begun        |
//! | `terms`    | what a site does with the topology of another           |
//! | `verify`   | compares the sites                                      |

mod followed;
mod holding;
mod records;
mod region;
mod terms;
mod verify;

pub use followed::Followed;
pub use region::Region;
pub use verify::{Difference, Verified};
