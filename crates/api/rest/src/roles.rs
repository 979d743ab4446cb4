//! Roles and their privileges.

use holdfast_proto::milvus::milvus::{self, OperatePrivilegeType};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    call::Call,
    databases::Empty,
    refusal::Refusal,
    reply::{Done, Nothing},
};

/// A role.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Role {
    #[serde(default)]
    db_name: String,
    role_name: String,
    #[serde(default)]
    description: String,
}

/// A privilege on an object.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ObjectPrivilege {
    #[serde(default)]
    db_name: String,
    role_name: String,
    /// `Collection`, `Global` or `User`.
    object_type: String,
    /// A name, or `*` for all.
    object_name: String,
    privilege: String,
}

/// A privilege on a collection or database.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Privilege {
    role_name: String,
    /// A privilege or a privilege group.
    privilege: String,
    /// A name, or `*` for all.
    #[serde(default)]
    db_name: String,
    /// A name, or `*` for all.
    #[serde(default)]
    collection_name: String,
}

/// A privilege that a role has.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Grant {
    object_type: String,
    object_name: String,
    privilege: String,
    db_name: String,
    /// Who gave it to the role.
    grantor: String,
}

fn entity(name: String) -> Option<milvus::RoleEntity> {
    Some(milvus::RoleEntity {
        name,
        ..Default::default()
    })
}

fn grantor(privilege: String) -> Option<milvus::GrantorEntity> {
    Some(milvus::GrantorEntity {
        privilege: Some(milvus::PrivilegeEntity { name: privilege }),
        ..Default::default()
    })
}

pub(crate) async fn list(call: Call, _: Empty) -> Result<Done<Vec<String>>, Refusal> {
    let found = call.grpc(milvus::SelectRoleRequest::default());
    let roles = found.await?.results.into_iter();
    Ok(Done::new(
        roles.filter_map(|role| Some(role.role?.name)).collect(),
    ))
}

pub(crate) async fn describe(call: Call, request: Role) -> Result<Done<Vec<Grant>>, Refusal> {
    let found = call.grpc(milvus::SelectGrantRequest {
        entity: Some(milvus::GrantEntity {
            role: entity(request.role_name),
            db_name: request.db_name,
            ..Default::default()
        }),
        ..Default::default()
    });
    let grants = found.await?.entities.into_iter().map(|grant| {
        let grantor = grant.grantor.unwrap_or_default();
        Grant {
            object_type: grant.object.unwrap_or_default().name,
            object_name: grant.object_name,
            privilege: grantor.privilege.unwrap_or_default().name,
            db_name: grant.db_name,
            grantor: grantor.user.unwrap_or_default().name,
        }
    });
    Ok(Done::new(grants.collect()))
}

pub(crate) async fn create(call: Call, request: Role) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::CreateRoleRequest {
        entity: Some(milvus::RoleEntity {
            name: request.role_name,
            description: request.description,
        }),
        ..Default::default()
    })
    .await
}

pub(crate) async fn alter(call: Call, request: Role) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::AlterRoleRequest {
        role_name: request.role_name,
        description: request.description,
        ..Default::default()
    })
    .await
}

pub(crate) async fn drop(call: Call, request: Role) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::DropRoleRequest {
        role_name: request.role_name,
        ..Default::default()
    })
    .await
}

pub(crate) async fn grant(call: Call, request: ObjectPrivilege) -> Result<Done<Nothing>, Refusal> {
    operate(&call, request, OperatePrivilegeType::Grant).await
}

pub(crate) async fn revoke(call: Call, request: ObjectPrivilege) -> Result<Done<Nothing>, Refusal> {
    operate(&call, request, OperatePrivilegeType::Revoke).await
}

async fn operate(
    call: &Call,
    request: ObjectPrivilege,
    change: OperatePrivilegeType,
) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::OperatePrivilegeRequest {
        entity: Some(milvus::GrantEntity {
            role: entity(request.role_name),
            object: Some(milvus::ObjectEntity {
                name: request.object_type,
            }),
            object_name: request.object_name,
            grantor: grantor(request.privilege),
            db_name: request.db_name,
        }),
        r#type: change.into(),
        ..Default::default()
    })
    .await
}

pub(crate) async fn grant_v2(call: Call, request: Privilege) -> Result<Done<Nothing>, Refusal> {
    operate_v2(&call, request, OperatePrivilegeType::Grant).await
}

pub(crate) async fn revoke_v2(call: Call, request: Privilege) -> Result<Done<Nothing>, Refusal> {
    operate_v2(&call, request, OperatePrivilegeType::Revoke).await
}

async fn operate_v2(
    call: &Call,
    request: Privilege,
    change: OperatePrivilegeType,
) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::OperatePrivilegeV2Request {
        role: entity(request.role_name),
        grantor: grantor(request.privilege),
        r#type: change.into(),
        db_name: request.db_name,
        collection_name: request.collection_name,
        ..Default::default()
    })
    .await
}
