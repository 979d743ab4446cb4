//! Users who get the right to query, and lose it again in one of several ways.

use base64::{Engine, engine::general_purpose::STANDARD};
use holdfast_proto::milvus::milvus::{
    GrantorEntity, OperatePrivilegeGroupType, OperatePrivilegeType, OperateUserRoleType,
    PrivilegeEntity, RoleEntity,
};

use crate::{
    CallError, Client, ConsistencyLevel, Context, DENIED, Done, Invariant, Operation,
    model::{Item, View},
    now,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Definition, 25, grant_and_revoke, applies: |layout| layout.logins, calls: &[
        "CreateCredential", "UpdateCredential", "DeleteCredential", "CreateRole", "AlterRole", "DropRole",
        "OperateUserRole", "OperatePrivilege", "OperatePrivilegeV2", "RestoreRBAC", "CreatePrivilegeGroup",
        "OperatePrivilegeGroup", "DropPrivilegeGroup",
    ]),
    operation!(Rows, 5, log_in, applies: |layout| layout.logins, events: &["user admitted", "user denied"]),
];

const PASSWORD: &str = "first-password";

/// Grants a user the right to query, and revokes it. The user, its role and its privilege group all
/// have the same name.
async fn grant_and_revoke(cx: Context) -> Done {
    let name = format!("reader_{}", cx.model.serial());
    let by_group = cx.chance(0.4);
    let begin = |value| cx.model.begin(None, [(Item::Named(name.clone()), value)]);
    let client = cx.client()?;
    client.note(format_args!("grants to {name}"));
    client.end(begin(Some(1)), grant(&client, &name, by_group).await)?;
    cx.sleep(0..5000).await;
    if cx.chance(0.2) {
        return Ok(());
    }
    let client = cx.client()?;
    client.note(format_args!("revokes from {name}"));
    client.end(begin(None), revoke(&client, &name, by_group).await)?;
    if by_group {
        operate_group_grant(&client, &name, OperatePrivilegeType::Revoke).await?;
        client
            .change(
                "DropPrivilegeGroup",
                request!(DropPrivilegeGroupRequest { group_name: name }),
            )
            .await?;
    }
    Ok(())
}

async fn log_in(cx: Context) -> Done {
    let user = cx.pick(users(&cx))?;
    let began = now();
    cx.client()?
        .check_user(&user, &|| cx.definition_view(began))
        .await
}

async fn grant(client: &Client, name: &str, by_group: bool) -> Result<(), CallError> {
    let user = request!(CreateCredentialRequest {
        username: name.to_owned(),
        password: STANDARD.encode(PASSWORD)
    });
    client.change("CreateCredential", user).await?;
    if by_group {
        let rbac_meta = Some(request!(RbacMeta {
            roles: vec![role(name)]
        }));
        client
            .change(
                "RestoreRBAC",
                request!(RestoreRbacMetaRequest { rbac_meta }),
            )
            .await?;
        client
            .change(
                "CreatePrivilegeGroup",
                request!(CreatePrivilegeGroupRequest {
                    group_name: name.to_owned()
                }),
            )
            .await?;
        operate_group(
            client,
            name,
            OperatePrivilegeGroupType::AddPrivilegesToGroup,
        )
        .await?;
        operate_group_grant(client, name, OperatePrivilegeType::Grant).await?;
    } else {
        client
            .change(
                "CreateRole",
                request!(CreateRoleRequest {
                    entity: Some(role(name))
                }),
            )
            .await?;
        let described = request!(AlterRoleRequest {
            role_name: name.to_owned(),
            description: "reads".to_owned()
        });
        client.change("AlterRole", described).await?;
        operate_grant(client, name, OperatePrivilegeType::Grant).await?;
    }
    operate_role(client, name, OperateUserRoleType::AddUserToRole).await
}

async fn revoke(client: &Client, name: &str, by_group: bool) -> Result<(), CallError> {
    let username = name.to_owned();
    match client.cx.range(0..5) {
        0 => {
            client
                .change(
                    "DeleteCredential",
                    request!(DeleteCredentialRequest { username }),
                )
                .await
        }
        1 => {
            let old_password = STANDARD.encode(PASSWORD);
            let new_password = STANDARD.encode("second-password");
            client
                .change(
                    "UpdateCredential",
                    request!(UpdateCredentialRequest {
                        username,
                        old_password,
                        new_password
                    }),
                )
                .await
        }
        2 => operate_role(client, name, OperateUserRoleType::RemoveUserFromRole).await,
        _ if by_group => {
            operate_group(
                client,
                name,
                OperatePrivilegeGroupType::RemovePrivilegesFromGroup,
            )
            .await
        }
        3 => {
            client
                .change(
                    "DropRole",
                    request!(DropRoleRequest {
                        role_name: username,
                        force_drop: true
                    }),
                )
                .await
        }
        _ => operate_grant(client, name, OperatePrivilegeType::Revoke).await,
    }
}

async fn operate_role(
    client: &Client,
    name: &str,
    how: OperateUserRoleType,
) -> Result<(), CallError> {
    let request = request!(OperateUserRoleRequest {
        username: name.to_owned(),
        role_name: name.to_owned(),
        r#type: how.into()
    });
    client.change("OperateUserRole", request).await
}

async fn operate_grant(
    client: &Client,
    name: &str,
    how: OperatePrivilegeType,
) -> Result<(), CallError> {
    let entity = Some(request!(GrantEntity {
        role: Some(role(name)),
        object: Some(request!(ObjectEntity {
            name: "Collection".to_owned()
        })),
        object_name: "*".to_owned(),
        grantor: Some(grantor("Query")),
        db_name: "*".to_owned(),
    }));
    client
        .change(
            "OperatePrivilege",
            request!(OperatePrivilegeRequest {
                entity,
                r#type: how.into()
            }),
        )
        .await
}

async fn operate_group(
    client: &Client,
    name: &str,
    how: OperatePrivilegeGroupType,
) -> Result<(), CallError> {
    let privileges = vec![PrivilegeEntity {
        name: "Query".to_owned(),
    }];
    let request = request!(OperatePrivilegeGroupRequest {
        group_name: name.to_owned(),
        privileges,
        r#type: how.into()
    });
    client.change("OperatePrivilegeGroup", request).await
}

async fn operate_group_grant(
    client: &Client,
    name: &str,
    how: OperatePrivilegeType,
) -> Result<(), CallError> {
    let request = request!(OperatePrivilegeV2Request {
        role: Some(role(name)),
        grantor: Some(grantor(name)),
        r#type: how.into(),
        db_name: "*".to_owned(),
        collection_name: "*".to_owned(),
    });
    client.change("OperatePrivilegeV2", request).await
}

fn role(name: &str) -> RoleEntity {
    request!(RoleEntity {
        name: name.to_owned()
    })
}

fn grantor(privilege: &str) -> GrantorEntity {
    GrantorEntity {
        user: None,
        privilege: Some(PrivilegeEntity {
            name: privilege.to_owned(),
        }),
    }
}

fn users(cx: &Context) -> Vec<String> {
    let user = |item| match item {
        Item::Named(name) if name.starts_with("reader_") => Some(name),
        _ => None,
    };
    cx.model.items(None).into_iter().filter_map(user).collect()
}

impl Client {
    /// Compares the rights of all users with the model.
    pub(crate) async fn check_users(&self, view: &View) -> Done {
        for user in users(&self.cx) {
            self.check_user(&user, &|| view.clone()).await?;
        }
        Ok(())
    }

    async fn check_user(&self, user: &str, view: &dyn Fn() -> View) -> Done {
        let cx = &self.cx;
        let table = self.cx.table()?;
        self.note(format_args!("{user} reads {table}"));
        let client = Self {
            login: format!("{user}:{PASSWORD}"),
            ..self.clone()
        };
        let is_admitted = match client
            .read_all(&table.database, &table.name(), ConsistencyLevel::Eventually)
            .await
        {
            Ok(_) => true,
            Err(error) if error.code == DENIED => false,
            Err(error) => return Err(error.into()),
        };
        cx.count(if is_admitted {
            "user admitted"
        } else {
            "user denied"
        });
        let checked = cx.model.check(
            None,
            &Item::Named(user.to_owned()),
            is_admitted.then_some(1),
            &view(),
        );
        cx.verify(Invariant::Once, checked);
        Ok(())
    }
}
