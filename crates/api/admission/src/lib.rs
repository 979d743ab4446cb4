//! Admits calls: every service of the public port asks this crate before it answers.
//!
//! | module      | what it knows                                                |
//! |-------------|--------------------------------------------------------------|
//! | `admit`     | signs callers in, and checks their privileges                |
//! | `caller`    | who makes a call, and with which database                    |
//! | `target`    | what a request is about, and whether its caller may do that  |
//! | [`resolve`] | finds a collection by name, unless it is hidden              |
//! | [`past`]    | names with a time                                            |
//! | `admin`     | calls of other sites                                         |
//! | `reader`    | callers who read the change stream of a collection           |
//! | `history`   | who may read the past of a collection                        |
//! | [`recovery`] | which tasks the administrator of a database may run         |
//! | [`limits`]  | rates, disk quotas and denials of databases and collections  |
//! | [`audit`]   | who did what                                                 |
//! | [`rbac`]    | Milvus's calls about users, roles and privileges             |

mod admin;
mod admit;
pub mod audit;
mod caller;
mod history;
pub mod limits;
pub mod past;
pub mod rbac;
mod reader;
pub mod recovery;
pub mod resolve;
mod target;

pub use admit::{Admission, Entrance};
pub use caller::Caller;
pub use reader::CollectionReader;
pub use target::Target;
