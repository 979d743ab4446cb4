//! Roles, and who has them.

use holdfast_access::{Directory, model::Role};
use holdfast_proto::{
    milvus::{
        common::Status,
        milvus::{self, OperateUserRoleType, RoleEntity},
    },
    status,
};
use holdfast_types::Failure;

use crate::{Admission, Caller};

/// Creates a role.
pub async fn create(
    admission: &Admission,
    _: &Caller,
    request: milvus::CreateRoleRequest,
) -> Result<Status, Failure> {
    let role = request.entity.unwrap_or_default();
    let access = admission.gate.access();
    access.create_role(&role.name, &role.description).await?;
    Ok(status::ok())
}

/// Changes a role's description.
pub async fn alter(
    admission: &Admission,
    _: &Caller,
    request: milvus::AlterRoleRequest,
) -> Result<Status, Failure> {
    let access = admission.gate.access();
    access
        .alter_role(&request.role_name, &request.description)
        .await?;
    Ok(status::ok())
}

/// Drops a role.
pub async fn drop(
    admission: &Admission,
    _: &Caller,
    request: milvus::DropRoleRequest,
) -> Result<Status, Failure> {
    let access = admission.gate.access();
    access
        .drop_role(&request.role_name, request.force_drop)
        .await?;
    Ok(status::ok())
}

/// Grants a role to a user, or revokes it.
pub async fn operate(
    admission: &Admission,
    _: &Caller,
    request: milvus::OperateUserRoleRequest,
) -> Result<Status, Failure> {
    let access = admission.gate.access();
    let user = &request.username;
    let role = &request.role_name;
    match OperateUserRoleType::try_from(request.r#type) {
        Ok(OperateUserRoleType::AddUserToRole) => access.add_role(user, role).await?,
        Ok(OperateUserRoleType::RemoveUserFromRole) => access.remove_role(user, role).await?,
        Err(_) => {
            return Err(Failure::invalid(format!(
                "type: {} is neither 0 (add) nor 1 (remove)",
                request.r#type
            )));
        }
    }
    Ok(status::ok())
}

/// One role or all, with their users if requested. No result if the role does not exist.
pub async fn select(
    admission: &Admission,
    _: &Caller,
    request: milvus::SelectRoleRequest,
) -> Result<milvus::SelectRoleResponse, Failure> {
    let directory = admission.gate.access().directory();
    let with_users = request.include_user_info;
    let results = match &request.role {
        Some(role) => {
            let found = directory.role(&role.name).into_iter();
            found.map(|r| result(&directory, r, with_users)).collect()
        }
        None => {
            let all = directory.roles();
            all.map(|r| result(&directory, r, with_users)).collect()
        }
    };
    Ok(milvus::SelectRoleResponse {
        status: Some(status::ok()),
        results,
    })
}

fn result(directory: &Directory, role: &Role, with_users: bool) -> milvus::RoleResult {
    let accounts = directory
        .accounts()
        .filter(|account| with_users && account.user.roles.get(&role.name) == Some(&role.id));
    let user = |name: &String| milvus::UserEntity { name: name.clone() };
    milvus::RoleResult {
        role: Some(entity(role)),
        users: accounts.map(|account| user(&account.user.name)).collect(),
    }
}

/// Converts a role into its response message.
pub(super) fn entity(role: &Role) -> RoleEntity {
    RoleEntity {
        name: role.name.clone(),
        description: role.description.clone(),
    }
}
