//! Answers Milvus's calls about users, roles and privileges. Their callers are admitted already.
//!
//! Each call fails if its request is invalid, or with the errors of the matching method of
//! [`holdfast_access::Access`].

#![expect(clippy::missing_errors_doc, reason = "they are the same for all calls")]

pub mod backup;
pub mod grants;
pub mod groups;
pub mod roles;
pub mod users;
