//! Generated messages and services for operators. They are not part of Milvus's API, so they have a
//! package and a descriptor of their own.
#![expect(
    missing_docs,
    clippy::allow_attributes_without_reason,
    clippy::missing_errors_doc,
    reason = "generated code; the .proto files carry the comments"
)]

pub mod method;

tonic::include_proto!("holdfast.admin");

/// The serialized `FileDescriptorSet` of these calls, for reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/admin.bin"));

/// The admin calls' `FileDescriptorSet` including comments and the options that declare the calls.
pub const DECLARATIONS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/declarations.bin"));
