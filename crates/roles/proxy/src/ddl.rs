//! Collections, fields, partitions, aliases, databases, indexes, load and release.
//!
//! | module       | what it knows                                         |
//! |--------------|-------------------------------------------------------|
//! | `change`     | properties to set and to remove                       |
//! | `channel`    | names of channels as clients see them                 |
//! | `collection` | create, describe, list, rename, alter, truncate, drop |
//! | `field`      | add, alter, drop                                      |
//! | `analyzer_versions` | which version the analyzers of new fields get  |
//! | `file_resource` | files of words that analyzers can name             |
//! | `function`   | functions of an existing collection                   |
//! | `partition`  | create, list, drop                                    |
//! | `alias`      | create, describe, list, move, drop                    |
//! | `database`   | create, describe, list, alter, drop                   |
//! | `index`      | create, describe and its progress, alter, drop        |
//! | `load`       | load and its progress, release                        |
//! | `prewarm`    | loading in advance for a limited time, and its progress |
//! | `groups`     | resource groups                                       |

pub(crate) mod alias;
mod analyzer_versions;
mod change;
pub(crate) mod channel;
pub(crate) mod collection;
pub(crate) mod database;
pub(crate) mod field;
pub(crate) mod file_resource;
pub(crate) mod function;
pub(crate) mod groups;
pub(crate) mod index;
pub(crate) mod load;
pub(crate) mod partition;
pub(crate) mod prewarm;
