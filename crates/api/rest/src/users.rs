//! The REST routes for users.

use base64::{Engine, prelude::BASE64_STANDARD};
use holdfast_proto::milvus::milvus::{self, OperateUserRoleType};
use holdfast_runtime::Secret;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    call::Call,
    databases::Empty,
    refusal::Refusal,
    reply::{Done, Nothing},
};

/// A user.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct User {
    user_name: String,
}

/// A user with a password.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NewUser {
    user_name: String,
    #[schemars(with = "String")]
    password: Secret,
    #[serde(default)]
    description: Option<String>,
}

/// A new password, and the current one.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NewPassword {
    user_name: String,
    #[schemars(with = "Option<String>")]
    password: Option<Secret>,
    #[schemars(with = "String")]
    new_password: Secret,
    #[serde(default)]
    description: Option<String>,
}

/// A user and a role.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct UserRole {
    user_name: String,
    role_name: String,
}

pub(crate) async fn list(call: Call, _: Empty) -> Result<Done<Vec<String>>, Refusal> {
    let found = call.grpc(milvus::ListCredUsersRequest::default());
    Ok(Done::new(found.await?.usernames))
}

pub(crate) async fn describe(call: Call, request: User) -> Result<Done<Vec<String>>, Refusal> {
    let found = call.grpc(milvus::SelectUserRequest {
        user: Some(milvus::UserEntity {
            name: request.user_name,
        }),
        include_role_info: true,
        ..Default::default()
    });
    let roles = found.await?.results.into_iter().flat_map(|user| user.roles);
    Ok(Done::new(roles.map(|role| role.name).collect()))
}

pub(crate) async fn create(call: Call, request: NewUser) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::CreateCredentialRequest {
        username: request.user_name,
        password: BASE64_STANDARD.encode(request.password.reveal()),
        description: request.description,
        ..Default::default()
    })
    .await
}

pub(crate) async fn update_password(
    call: Call,
    request: NewPassword,
) -> Result<Done<Nothing>, Refusal> {
    let old_password = request.password.as_ref().map_or("", Secret::reveal);
    call.execute(milvus::UpdateCredentialRequest {
        username: request.user_name,
        old_password: BASE64_STANDARD.encode(old_password),
        new_password: BASE64_STANDARD.encode(request.new_password.reveal()),
        description: request.description,
        ..Default::default()
    })
    .await
}

pub(crate) async fn drop(call: Call, request: User) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::DeleteCredentialRequest {
        username: request.user_name,
        ..Default::default()
    })
    .await
}

pub(crate) async fn grant_role(call: Call, request: UserRole) -> Result<Done<Nothing>, Refusal> {
    operate(&call, request, OperateUserRoleType::AddUserToRole).await
}

pub(crate) async fn revoke_role(call: Call, request: UserRole) -> Result<Done<Nothing>, Refusal> {
    operate(&call, request, OperateUserRoleType::RemoveUserFromRole).await
}

async fn operate(
    call: &Call,
    request: UserRole,
    change: OperateUserRoleType,
) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::OperateUserRoleRequest {
        username: request.user_name,
        role_name: request.role_name,
        r#type: change.into(),
        ..Default::default()
    })
    .await
}
