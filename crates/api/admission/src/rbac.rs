//! Answers Milvus's calls about users, roles and privileges. Their callers are admitted already.
//!
//! Each fails if its request is invalid, or as the same change of [`holdfast_access::Access`] does.

#![expect(clippy::missing_errors_doc, reason = "they are the same for all calls")]

pub mod backup;
pub mod grants;
pub mod groups;
pub mod roles;
pub mod users;
