//! The targets of the requests that name theirs in a way of their own.

use holdfast_admission::Target;
use holdfast_proto::milvus::milvus;

pub(super) fn described_alias(request: &milvus::DescribeAliasRequest) -> Target<'_> {
    Target::collection(&request.db_name, &request.alias)
}

pub(super) fn dropped_alias(request: &milvus::DropAliasRequest) -> Target<'_> {
    Target::collection(&request.db_name, &request.alias)
}

/// Moving an alias needs the privilege on both its old and its new collection.
pub(super) fn both_collections(request: &milvus::AlterAliasRequest) -> Target<'_> {
    let database = &request.db_name;
    Target::Each(vec![
        Target::collection(database, &request.collection_name),
        Target::collection(database, &request.alias),
    ])
}

/// A user who renames a collection needs the privilege for the new name too, because grants are for
/// names.
pub(super) fn both_names(request: &milvus::RenameCollectionRequest) -> Target<'_> {
    let database = match &*request.new_db_name {
        "" => &request.db_name,
        _ => &request.new_db_name,
    };
    Target::Each(vec![
        Target::collection(&request.db_name, &request.old_name),
        Target::collection(database, &request.new_name),
    ])
}

/// A restore needs the privilege on both collections, because it exposes the source's rows to any
/// user with grants on the target's name.
pub(super) fn source_and_target(request: &milvus::RestoreSnapshotRequest) -> Target<'_> {
    Target::Each(vec![
        Target::collection(&request.db_name, &request.collection_name),
        Target::collection(&request.target_db_name, &request.target_collection_name),
    ])
}

pub(super) fn flushed(request: &milvus::FlushRequest) -> Target<'_> {
    let names = request.collection_names.iter();
    Target::Each(
        names
            .map(|name| Target::collection(&request.db_name, name))
            .collect(),
    )
}

pub(super) fn created_user(request: &milvus::CreateCredentialRequest) -> Target<'_> {
    Target::Named(&request.username)
}

pub(super) fn dropped_user(request: &milvus::DeleteCredentialRequest) -> Target<'_> {
    Target::Named(&request.username)
}

pub(super) fn selected_user(request: &milvus::SelectUserRequest) -> Target<'_> {
    Target::User(request.user.as_ref().map_or("", |user| &user.name))
}

pub(super) fn created_role(request: &milvus::CreateRoleRequest) -> Target<'_> {
    Target::Named(request.entity.as_ref().map_or("", |role| &role.name))
}

pub(super) fn named_role(request: &milvus::AlterRoleRequest) -> Target<'_> {
    Target::Named(&request.role_name)
}

pub(super) fn dropped_role(request: &milvus::DropRoleRequest) -> Target<'_> {
    Target::Named(&request.role_name)
}

pub(super) fn user_and_role(request: &milvus::OperateUserRoleRequest) -> Target<'_> {
    Target::Each(vec![
        Target::Named(&request.username),
        Target::Named(&request.role_name),
    ])
}

/// The users of a role are shown only to those who may see all users.
pub(super) fn selected_role(request: &milvus::SelectRoleRequest) -> Target<'_> {
    match &request.role {
        Some(role) if !request.include_user_info => Target::Role(&role.name),
        Some(role) => Target::Named(&role.name),
        None => Target::Cluster,
    }
}

pub(super) fn granted_role(request: &milvus::OperatePrivilegeRequest) -> Target<'_> {
    let role = request.entity.as_ref().and_then(|e| e.role.as_ref());
    Target::Named(role.map_or("", |role| &role.name))
}

pub(super) fn granted_role_v2(request: &milvus::OperatePrivilegeV2Request) -> Target<'_> {
    Target::Named(request.role.as_ref().map_or("", |role| &role.name))
}

pub(super) fn role_of_grants(request: &milvus::SelectGrantRequest) -> Target<'_> {
    let role = request.entity.as_ref().and_then(|e| e.role.as_ref());
    Target::Role(role.map_or("", |role| &role.name))
}
