//! The details that the audit log records for calls besides their target, such as who was
//! granted what.

use holdfast_admission::{Caller, audit::Details};
use holdfast_proto::{
    kv::{REPLACES, REPLACES_AND_KEEPS},
    milvus::{common::KeyValuePair, milvus},
};

/// Maximum number of list items that are recorded. More would not fit into an audit line.
const ITEMS_MAX: usize = 1_000;

fn of(pairs: &[(&'static str, &str)]) -> Details {
    pairs
        .iter()
        .map(|(key, value)| (*key, (*value).to_owned()))
        .collect()
}

fn list(items: impl Iterator<Item = String>) -> String {
    items.take(ITEMS_MAX).collect::<Vec<_>>().join(",")
}

/// The audit detail for a request's operation type: 0 grants, and 1 revokes.
fn action(number: i32) -> (&'static str, &'static str) {
    let name = match number {
        0 => "grant",
        1 => "revoke",
        _ => "invalid",
    };
    ("action", name)
}

fn role(role: Option<&milvus::RoleEntity>) -> &str {
    role.map_or("", |role| &role.name)
}

fn privilege(grantor: Option<&milvus::GrantorEntity>) -> &str {
    let privilege = grantor.and_then(|grantor| grantor.privilege.as_ref());
    privilege.map_or("", |privilege| &privilege.name)
}

pub(super) fn membership(request: &milvus::OperateUserRoleRequest, _: &Caller) -> Details {
    of(&[
        action(request.r#type),
        ("user", &request.username),
        ("role", &request.role_name),
    ])
}

pub(super) fn grant(request: &milvus::OperatePrivilegeRequest, _: &Caller) -> Details {
    let Some(grant) = &request.entity else {
        return Details::new();
    };
    of(&[
        action(request.r#type),
        ("role", role(grant.role.as_ref())),
        ("privilege", privilege(grant.grantor.as_ref())),
        ("database", &grant.db_name),
        (
            "object_type",
            grant.object.as_ref().map_or("", |it| &it.name),
        ),
        ("object", &grant.object_name),
    ])
}

pub(super) fn grant_v2(request: &milvus::OperatePrivilegeV2Request, _: &Caller) -> Details {
    of(&[
        action(request.r#type),
        ("role", role(request.role.as_ref())),
        ("privilege", privilege(request.grantor.as_ref())),
        ("database", &request.db_name),
        ("object", &request.collection_name),
    ])
}

pub(super) fn group(request: &milvus::OperatePrivilegeGroupRequest, _: &Caller) -> Details {
    let privileges = list(request.privileges.iter().map(|it| it.name.clone()));
    of(&[action(request.r#type), ("privileges", &privileges)])
}

pub(super) fn credential(request: &milvus::UpdateCredentialRequest, _: &Caller) -> Details {
    let changed = if request.new_password.is_empty() {
        "description"
    } else {
        "password"
    };
    of(&[("changed", changed)])
}

pub(super) fn restored_access(request: &milvus::RestoreRbacMetaRequest, _: &Caller) -> Details {
    let Some(all) = &request.rbac_meta else {
        return Details::new();
    };
    let roles = all.users.iter().flat_map(|user| {
        user.roles
            .iter()
            .map(move |role| format!("{:.256}:{:.256}", user.user, role.name))
    });
    let grants = all.grants.iter().map(|it| {
        let role = role(it.role.as_ref());
        let privilege = privilege(it.grantor.as_ref());
        format!("{role}:{privilege}:{}.{}", it.db_name, it.object_name)
    });
    vec![
        ("users", list(all.users.iter().map(|it| it.user.clone()))),
        ("roles", list(roles)),
        ("grants", list(grants)),
    ]
}

/// The audit details of a property change. A client can store anything as a property, so only
/// numbers, durations and booleans are shown.
fn properties(set: &[KeyValuePair], removed: &[String]) -> Details {
    let set = set.iter().map(|KeyValuePair { key, value }| {
        let is_known = ["database.", "collection.", "partition."]
            .iter()
            .any(|start| key.starts_with(start));
        let is_plain =
            value.parse::<f64>().is_ok() || value.to_ascii_lowercase().parse::<bool>().is_ok();
        if is_known && is_plain || key == holdfast_meta::property::WINDOW {
            format!("{key}={value}")
        } else {
            key.clone()
        }
    });
    vec![
        ("set", list(set)),
        ("removed", list(removed.iter().cloned())),
    ]
}

pub(super) fn altered_database(request: &milvus::AlterDatabaseRequest, _: &Caller) -> Details {
    properties(&request.properties, &request.delete_keys)
}

pub(super) fn altered_collection(request: &milvus::AlterCollectionRequest, _: &Caller) -> Details {
    properties(&request.properties, &request.delete_keys)
}

pub(super) fn renamed_collection(request: &milvus::RenameCollectionRequest, _: &Caller) -> Details {
    let mut details = of(&[("to_database", &request.new_db_name)]);
    let base = request.base.as_ref();
    let has = |key| base.is_some_and(|it| it.properties.contains_key(key));
    if has(REPLACES_AND_KEEPS) {
        details.extend(of(&[("replaces", "true"), ("keeps", "true")]));
    } else if has(REPLACES) {
        details.extend(of(&[("replaces", "true")]));
    }
    details
}

pub(super) fn restored_snapshot(
    request: &milvus::RestoreSnapshotRequest,
    caller: &Caller,
) -> Details {
    of(&[
        ("snapshot", &request.name),
        ("to_database", caller.database(&request.target_db_name)),
    ])
}
