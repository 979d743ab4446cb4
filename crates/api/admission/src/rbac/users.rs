//! Users and their passwords.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use holdfast_access::{
    Account, Directory, Refused,
    names::{check_password, check_user_name},
};
use holdfast_proto::{
    milvus::{common::Status, milvus},
    status,
};
use holdfast_runtime::Secret;
use holdfast_types::Failure;

use super::roles::entity;
use crate::{Admission, Caller};

/// Creates a user.
pub async fn create(
    admission: &Admission,
    _: &Caller,
    request: milvus::CreateCredentialRequest,
) -> Result<Status, Failure> {
    let gate = &admission.gate;
    // Names are checked before the password is hashed, because that takes longer.
    check_user_name(&request.username)?;
    let password = decode("password", &request.password)?;
    check_password(password.reveal())?;
    let hash = gate.hash(password.reveal()).await?;
    let description = request.description.unwrap_or_default();
    let access = gate.access();
    access
        .create_user(&request.username, &hash, &description)
        .await?;
    Ok(status::ok())
}

/// Changes a password, a description, or both. The old password is needed, except that an admin who
/// has logged in may change the password of another user without it.
pub async fn update(
    admission: &Admission,
    caller: &Caller,
    request: milvus::UpdateCredentialRequest,
) -> Result<Status, Failure> {
    let gate = &admission.gate;
    let name = &request.username;
    check_user_name(name)?;
    let old = decode("oldPassword", &request.old_password)?;
    let new = decode("newPassword", &request.new_password)?;
    let changes_password = !new.reveal().is_empty();
    if changes_password {
        check_password(new.reveal())?;
    } else if request.description.is_none() {
        return Err(Failure::invalid(
            "newPassword: it must not be empty: must update either password or description",
        ));
    }
    let by_other = caller
        .principal()
        .account()
        .filter(|a| a.user.name != *name);
    let is_reset = by_other.is_some_and(|account| account.is_admin());
    let address = caller.peer.map(|peer| peer.ip());
    let account = if is_reset || !changes_password {
        gate.access().directory().account(name).cloned()
    } else {
        match gate.check_password(name, old, address).await {
            Ok(account) => Some(account),
            Err(Refused::WrongPassword) => None,
            Err(other) => return Err(Failure::invalid(other.to_string())),
        }
    };
    let account: Arc<Account> = account.ok_or_else(|| {
        Failure::invalid(format!(
            "old password not correct for {name}: not authenticated"
        ))
    })?;
    let hash = if changes_password {
        Some(gate.hash(new.reveal()).await?)
    } else {
        None
    };
    let before = &account.user.password_hash;
    let description = request.description.as_deref();
    let access = gate.access();
    access
        .update_user(name, before, hash.as_deref(), description)
        .await?;
    Ok(status::ok())
}

/// Drops a user.
pub async fn drop(
    admission: &Admission,
    _: &Caller,
    request: milvus::DeleteCredentialRequest,
) -> Result<Status, Failure> {
    let access = admission.gate.access();
    access.drop_user(&request.username).await?;
    Ok(status::ok())
}

/// The names of all users.
pub async fn list(
    admission: &Admission,
    _: &Caller,
    _: milvus::ListCredUsersRequest,
) -> Result<milvus::ListCredUsersResponse, Failure> {
    let directory = admission.gate.access().directory();
    let accounts = directory.accounts();
    Ok(milvus::ListCredUsersResponse {
        status: Some(status::ok()),
        usernames: accounts.map(|account| account.user.name.clone()).collect(),
    })
}

/// One user or all, with their roles if requested. No result if the user does not exist.
pub async fn select(
    admission: &Admission,
    _: &Caller,
    request: milvus::SelectUserRequest,
) -> Result<milvus::SelectUserResponse, Failure> {
    let directory = admission.gate.access().directory();
    let with_roles = request.include_role_info;
    let results = match &request.user {
        Some(user) => {
            let found = directory.account(&user.name).into_iter();
            found.map(|a| result(&directory, a, with_roles)).collect()
        }
        None => {
            let all = directory.accounts();
            all.map(|a| result(&directory, a, with_roles)).collect()
        }
    };
    Ok(milvus::SelectUserResponse {
        status: Some(status::ok()),
        results,
    })
}

fn result(directory: &Directory, account: &Account, with_roles: bool) -> milvus::UserResult {
    let roles = directory.roles_of(&account.user).filter(|_| with_roles);
    milvus::UserResult {
        user: Some(milvus::UserEntity {
            name: account.user.name.clone(),
        }),
        roles: roles.map(|role| entity(role)).collect(),
        description: account.user.description.clone(),
    }
}

/// Decodes a password from the base64 in which clients send it.
fn decode(field: &str, encoded: &str) -> Result<Secret, Failure> {
    let bytes = STANDARD.decode(encoded).ok();
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    text.map(Secret::new)
        .ok_or_else(|| Failure::invalid(format!("{field}: it is not the base64 of a text")))
}
