//! Groups of privileges.

use std::collections::BTreeSet;

use holdfast_proto::milvus::milvus::{self, OperatePrivilegeGroupType};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    call::Call,
    databases::Empty,
    refusal::Refusal,
    reply::{Done, Nothing},
};

/// A privilege group.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PrivilegeGroup {
    privilege_group_name: String,
    #[serde(default)]
    privileges: Privileges,
}

/// Names of privileges.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(untagged)]
enum Privileges {
    Listed(Vec<String>),
    /// Separated by commas, as in responses.
    Joined(String),
}

impl Default for Privileges {
    fn default() -> Self {
        Self::Listed(Vec::new())
    }
}

impl Privileges {
    fn into_names(self) -> Vec<String> {
        match self {
            Self::Listed(names) => names,
            Self::Joined(names) => {
                let names = names.split(',').map(str::trim).filter(|n| !n.is_empty());
                let names: BTreeSet<&str> = names.collect();
                names.into_iter().map(str::to_owned).collect()
            }
        }
    }
}

/// All privilege groups.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PrivilegeGroups {
    privilege_groups: Vec<PrivilegeGroupDescription>,
}

/// A privilege group with its privileges.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct PrivilegeGroupDescription {
    privilege_group_name: String,
    /// Separated by commas.
    privileges: String,
}

pub(crate) async fn list(call: Call, _: Empty) -> Result<Done<PrivilegeGroups>, Refusal> {
    let found = call.grpc(milvus::ListPrivilegeGroupsRequest::default());
    let groups = found.await?.privilege_groups.into_iter().map(|group| {
        let privileges: Vec<String> = group.privileges.into_iter().map(|p| p.name).collect();
        PrivilegeGroupDescription {
            privilege_group_name: group.group_name,
            privileges: privileges.join(","),
        }
    });
    Ok(Done::new(PrivilegeGroups {
        privilege_groups: groups.collect(),
    }))
}

/// Creates a group with its privileges. If they are refused, a group that was new is dropped again.
pub(crate) async fn create(call: Call, request: PrivilegeGroup) -> Result<Done<Nothing>, Refusal> {
    let name = request.privilege_group_name;
    let privileges = request.privileges.into_names();
    let create = milvus::CreatePrivilegeGroupRequest {
        group_name: name.clone(),
        ..Default::default()
    };
    if privileges.is_empty() {
        return call.execute(create).await;
    }
    let groups = call.grpc(milvus::ListPrivilegeGroupsRequest::default());
    let groups = groups.await.map(|found| found.privilege_groups);
    let is_new = groups.is_ok_and(|groups| groups.iter().all(|group| group.group_name != name));
    call.grpc(create).await?;
    let group = |privileges| PrivilegeGroup {
        privilege_group_name: name.clone(),
        privileges: Privileges::Listed(privileges),
    };
    let change = OperatePrivilegeGroupType::AddPrivilegesToGroup;
    let Err(refusal) = operate(&call, group(privileges), change).await else {
        return Ok(Done::nothing());
    };
    if is_new && drop(call, group(Vec::new())).await.is_ok() {
        Err(refusal)
    } else {
        Err(refusal.within("the group exists, without these privileges"))
    }
}

pub(crate) async fn drop(call: Call, request: PrivilegeGroup) -> Result<Done<Nothing>, Refusal> {
    call.execute(milvus::DropPrivilegeGroupRequest {
        group_name: request.privilege_group_name,
        ..Default::default()
    })
    .await
}

pub(crate) async fn add(call: Call, request: PrivilegeGroup) -> Result<Done<Nothing>, Refusal> {
    operate(
        &call,
        request,
        OperatePrivilegeGroupType::AddPrivilegesToGroup,
    )
    .await
}

pub(crate) async fn remove(call: Call, request: PrivilegeGroup) -> Result<Done<Nothing>, Refusal> {
    operate(
        &call,
        request,
        OperatePrivilegeGroupType::RemovePrivilegesFromGroup,
    )
    .await
}

async fn operate(
    call: &Call,
    request: PrivilegeGroup,
    change: OperatePrivilegeGroupType,
) -> Result<Done<Nothing>, Refusal> {
    let privileges = request.privileges.into_names().into_iter();
    call.execute(milvus::OperatePrivilegeGroupRequest {
        group_name: request.privilege_group_name,
        privileges: privileges
            .map(|name| milvus::PrivilegeEntity { name })
            .collect(),
        r#type: change.into(),
        ..Default::default()
    })
    .await
}
