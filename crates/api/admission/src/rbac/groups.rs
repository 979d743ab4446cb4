//! Groups of privileges.

use holdfast_access::privilege::{BUILT_IN_GROUPS, built_in_group};
use holdfast_proto::{
    milvus::{
        common::Status,
        milvus::{self, OperatePrivilegeGroupType, PrivilegeEntity, PrivilegeGroupInfo},
    },
    status,
};
use holdfast_types::Failure;

use crate::{Admission, Caller};

/// Creates an empty group.
pub async fn create(
    admission: &Admission,
    _: &Caller,
    request: milvus::CreatePrivilegeGroupRequest,
) -> Result<Status, Failure> {
    let access = admission.gate.access();
    access.create_group(&request.group_name).await?;
    Ok(status::ok())
}

/// Drops a group that no role has.
pub async fn drop(
    admission: &Admission,
    _: &Caller,
    request: milvus::DropPrivilegeGroupRequest,
) -> Result<Status, Failure> {
    let access = admission.gate.access();
    access.drop_group(&request.group_name).await?;
    Ok(status::ok())
}

/// Adds privileges to a group, or removes them.
pub async fn operate(
    admission: &Admission,
    _: &Caller,
    request: milvus::OperatePrivilegeGroupRequest,
) -> Result<Status, Failure> {
    let access = admission.gate.access();
    let name = &request.group_name;
    let privileges = request.privileges.into_iter().map(|p| p.name);
    let privileges: Vec<String> = privileges.collect();
    match OperatePrivilegeGroupType::try_from(request.r#type) {
        Ok(OperatePrivilegeGroupType::AddPrivilegesToGroup) => {
            access.add_to_group(name, &privileges).await?;
        }
        Ok(OperatePrivilegeGroupType::RemovePrivilegesFromGroup) => {
            access.remove_from_group(name, &privileges).await?;
        }
        Err(_) => {
            return Err(Failure::invalid(format!(
                "type: {} is neither 0 (add) nor 1 (remove)",
                request.r#type
            )));
        }
    }
    Ok(status::ok())
}

/// All groups with their privileges, the built-in ones first.
pub async fn list(
    admission: &Admission,
    _: &Caller,
    _: milvus::ListPrivilegeGroupsRequest,
) -> Result<milvus::ListPrivilegeGroupsResponse, Failure> {
    let directory = admission.gate.access().directory();
    let built_in = BUILT_IN_GROUPS.iter().map(|(name, ..)| {
        let privileges = built_in_group(name).unwrap_or_default();
        info(name, privileges.iter().map(|p| p.name()))
    });
    let defined = directory.groups().map(|group| {
        let privileges = group.privileges.iter();
        info(&group.name, privileges.map(String::as_str))
    });
    Ok(milvus::ListPrivilegeGroupsResponse {
        status: Some(status::ok()),
        privilege_groups: built_in.chain(defined).collect(),
    })
}

/// Builds the response message for a privilege group.
pub(super) fn info<'p>(
    name: &str,
    privileges: impl Iterator<Item = &'p str>,
) -> PrivilegeGroupInfo {
    let entity = |name: &str| PrivilegeEntity {
        name: name.to_owned(),
    };
    PrivilegeGroupInfo {
        group_name: name.to_owned(),
        privileges: privileges.map(entity).collect(),
    }
}
