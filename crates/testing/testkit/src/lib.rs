//! All roles in one process over a temporary directory, for tests of how they work together.
//!
//! | module          | what it knows                                                             |
//! |-----------------|---------------------------------------------------------------------------|
//! | [`rig`]         | roles that start, crash and start again over the same directories         |
//! | [`settings`]    | the settings of the roles, and the first collection                       |
//! | [`fleet`]       | several stream-nodes behind one interface: the owner answers              |
//! | [`rows`]        | the collection of the tests, and its rows                                 |
//! | [`reading`]     | reading like a proxy: one view, both kinds of node, merged                |
//! | [`query_nodes`] | several query-nodes over the same store and log; they join, leave and die |
//! | [`model`]       | what a read at a timestamp must show                                      |
//! | [`failing_log`] | a log whose writer fails while a record is under way                      |
//! | [`wait`]        | waiting for what other tasks do                                           |

pub mod failing_log;
pub mod fleet;
pub mod model;
pub mod query_nodes;
pub mod reading;
pub mod rig;
pub mod rows;
pub mod settings;
pub mod wait;

pub use failing_log::FailingLog;
pub use fleet::Fleet;
pub use model::{Change, Model};
pub use query_nodes::QueryNodes;
pub use reading::Seen;
pub use rig::{Nodes, Rig};
pub use settings::Settings;
pub use wait::until;
