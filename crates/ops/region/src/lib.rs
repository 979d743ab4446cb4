//! Several regions: a standby site follows its primary, and takes over from it.
//!
//! The copy is physical. Ids, channels, log positions, timestamps and object names are the same at
//! all sites, so manifests and index files are valid everywhere.
//!
//! | module     | responsibility                                          |
//! |------------|---------------------------------------------------------|
//! | `region`   | [`Region`]: the parts of a process that all others use  |
//! | `records`  | the records of a channel, from the log or the archive   |
//! | `serve`    | what a primary answers its standby sites                |
//! | `copy`     | keys and objects of the primary into the stores here    |
//! | `seed`     | makes this site a copy, before its roles start          |
//! | `follow`   | keeps it one                                            |
//! | `followed` | how far a standby site is                               |
//! | `holding`  | a switchover waits for the calls that have begun        |
//! | `terms`    | what a site does with the topology of another           |
//! | `verify`   | compares the sites                                      |

mod copy;
mod follow;
mod followed;
mod holding;
mod records;
mod region;
mod seed;
mod serve;
mod terms;
mod verify;

pub use follow::Primaries;
pub use followed::Followed;
pub use region::Region;
pub use seed::{MustSeed, Seeder, until_seeding};
pub use verify::{Difference, Verified};
