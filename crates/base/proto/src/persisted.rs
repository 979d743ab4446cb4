//! Generated messages that are stored. Only the codecs of the log, the catalog, the manifests and
//! the backups use them, apart from a few plain records that those crates export as they are.
#![expect(
    missing_docs,
    clippy::module_inception,
    reason = "generated code; the .proto files carry the comments"
)]

/// Users, roles, and what they may do.
pub mod access {
    tonic::include_proto!("holdfast.persisted.access");
}
/// The commit objects of backups.
pub mod backup {
    tonic::include_proto!("holdfast.persisted.backup");
}
/// Values of the catalog's keys.
pub mod catalog {
    tonic::include_proto!("holdfast.persisted.catalog");
}
/// Manifests of shards.
pub mod manifest {
    tonic::include_proto!("holdfast.persisted.manifest");
}
/// Members of the cluster.
pub mod member {
    tonic::include_proto!("holdfast.persisted.member");
}
/// The mirror: the catalog's copy in the object store.
pub mod mirror {
    tonic::include_proto!("holdfast.persisted.mirror");
}
/// Records of a channel's log.
pub mod record {
    tonic::include_proto!("holdfast.persisted.record");
}
/// What a former primary had and its successor lacks.
pub mod salvage {
    tonic::include_proto!("holdfast.persisted.salvage");
}
/// The sites of a server with several regions.
pub mod topology {
    tonic::include_proto!("holdfast.persisted.topology");
}
