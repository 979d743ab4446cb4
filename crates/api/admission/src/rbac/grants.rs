//! Grants, revokes and lists the privileges of roles. Milvus's v1 API names an object type, and its
//! v2 API a database and a collection.

use holdfast_access::{
    Directory, Privilege, Revocation,
    model::{Grant, ObjectType},
    names::{check_name, shorten},
    privilege::{ANY, BUILT_IN_GROUPS, FIRST_GROUPS, Level, built_in_group},
};
use holdfast_meta::DEFAULT_DATABASE;
use holdfast_proto::{
    milvus::{
        common::Status,
        milvus::{
            self, GrantEntity, GrantorEntity, ObjectEntity, OperatePrivilegeType, PrivilegeEntity,
            RoleEntity, UserEntity,
        },
    },
    status,
};
use holdfast_types::Failure;

use crate::{Admission, Caller};

/// Grants or revokes a privilege on a kind of object.
pub async fn operate(
    admission: &Admission,
    caller: &Caller,
    request: milvus::OperatePrivilegeRequest,
) -> Result<Status, Failure> {
    let entity = request
        .entity
        .ok_or_else(|| Failure::invalid("the grant entity in the request is nil"))?;
    let role = entity.role.clone().unwrap_or_default().name;
    let privilege = privilege(entity.grantor.as_ref());
    let (database, object) = (&entity.db_name, &entity.object_name);
    let asked = match &*request.version {
        "v2" => Asked::scoped(admission, privilege, database, object),
        _ => {
            let kind = object_type(entity.object.as_ref().map_or("", |object| &object.name))?;
            Asked::new(
                privilege,
                Some(kind),
                database,
                object,
                on_object(&entity, kind),
            )
        }
    };
    apply(admission, caller, &role, asked, request.r#type).await
}

/// Grants or revokes a privilege in a database or a collection.
pub async fn operate_v2(
    admission: &Admission,
    caller: &Caller,
    request: milvus::OperatePrivilegeV2Request,
) -> Result<Status, Failure> {
    let role = request.role.unwrap_or_default().name;
    let privilege = privilege(request.grantor.as_ref());
    let database = &request.db_name;
    let asked = Asked::scoped(admission, privilege, database, &request.collection_name);
    apply(admission, caller, &role, asked, request.r#type).await
}

/// What a request of either version means if it grants, and if it revokes.
struct Asked {
    /// An error if this version of the call makes no such grant. The other one may have made it.
    grant: Result<Grant, Failure>,
    revocation: Revocation,
}

impl Asked {
    fn new(
        privilege: &str,
        object_type: Option<ObjectType>,
        database: &str,
        object: &str,
        grant: Result<Grant, Failure>,
    ) -> Self {
        let granted = grant.iter().map(|grant| grant.object_name.clone());
        let revocation = Revocation {
            privilege: privilege.to_owned(),
            object_type,
            database: or_default(database).to_owned(),
            object_names: granted.chain([object.to_owned()]).collect(),
        };
        Self { grant, revocation }
    }

    fn scoped(admission: &Admission, privilege: &str, database: &str, collection: &str) -> Self {
        let directory = admission.gate.access().directory();
        let grant = scoped(&directory, privilege, database, collection);
        Self::new(privilege, None, database, collection, grant)
    }
}

async fn apply(
    admission: &Admission,
    caller: &Caller,
    role: &str,
    asked: Asked,
    operation: i32,
) -> Result<Status, Failure> {
    let access = admission.gate.access();
    match OperatePrivilegeType::try_from(operation) {
        Ok(OperatePrivilegeType::Grant) => {
            let mut grant = asked.grant?;
            caller.principal().name().clone_into(&mut grant.grantor);
            refuse_alias(admission, role, &grant)?;
            access.grant(role, &grant).await?;
        }
        Ok(OperatePrivilegeType::Revoke) => {
            if !access.revoke(role, &asked.revocation).await? {
                refuse_if_kept(admission, role, &asked.grant?)?;
            }
        }
        Err(_) => {
            return Err(Failure::invalid(format!(
                "type: {operation} is neither 0 (grant) nor 1 (revoke)"
            )));
        }
    }
    Ok(status::ok())
}

/// Fails a revoke that has removed nothing, if the role has the privilege there by another grant.
fn refuse_if_kept(admission: &Admission, role: &str, revoked: &Grant) -> Result<(), Failure> {
    let meant = on_collection_of_alias(admission, revoked);
    let directory = admission.gate.access().directory();
    match directory.grant_that_gives(role, meant.as_ref().unwrap_or(revoked)) {
        None => Ok(()),
        Some(other) => Err(Failure::invalid(format!(
            "nothing was revoked: role {role} has {} by its grant of {} on {}.{}, so revoke that",
            revoked.privilege, other.privilege, other.database, other.object_name
        ))),
    }
}

/// For a grant on an alias, the same grant on the alias's collection.
fn on_collection_of_alias(admission: &Admission, grant: &Grant) -> Option<Grant> {
    let snapshot = admission.snapshot();
    let found = snapshot.resolve(&grant.database, &grant.object_name).ok()?;
    (found.name != grant.object_name && grant.object_type != ObjectType::User).then(|| Grant {
        object_name: found.name.clone(),
        ..grant.clone()
    })
}

/// Refuses a grant on an alias, which would allow nothing. It is harmless, and accepted, if the role
/// has the same grant on the collection.
fn refuse_alias(admission: &Admission, role: &str, grant: &Grant) -> Result<(), Failure> {
    let Some(meant) = on_collection_of_alias(admission, grant) else {
        return Ok(());
    };
    let (alias, collection) = (&grant.object_name, &meant.object_name);
    let directory = admission.gate.access().directory();
    let granted = directory.role(role).map(|role| directory.grants_of(role));
    if granted.iter().flatten().any(|has| has.is_same(&meant)) {
        Ok(())
    } else {
        Err(Failure::invalid(format!(
            "{alias} is an alias, and privileges are granted on collections: grant it on {collection}, \
             which also holds for calls through its aliases"
        )))
    }
}

fn privilege(grantor: Option<&GrantorEntity>) -> &str {
    let privilege = grantor.and_then(|grantor| grantor.privilege.as_ref());
    privilege.map_or("", |privilege| &privilege.name)
}

/// Parses a grant of the v1 API, which names an object type.
fn on_object(entity: &GrantEntity, object_type: ObjectType) -> Result<Grant, Failure> {
    let privilege = privilege(entity.grantor.as_ref());
    let object = object_type.name();
    let is_known = match Privilege::of(privilege) {
        Some(known) => known.object_type() == object_type,
        None => privilege == ANY || group_object_type(privilege) == Some(object_type),
    };
    if !is_known {
        let of = BUILT_IN_GROUPS.iter().any(|(name, ..)| *name == privilege);
        return Err(Failure::invalid(if of {
            format!("can not operate the built-in privilege group [{privilege}]")
        } else {
            format!(
                "not found the privilege name[{}] in object[{object}]",
                shorten(privilege)
            )
        }));
    }
    // A global object has no name, except for groups, which are granted for a collection.
    let is_global = object_type == ObjectType::Global && built_in_group(privilege).is_none();
    let object_name = if is_global { ANY } else { &entity.object_name };
    check_scope("object name", object_name)?;
    let database = or_default(&entity.db_name);
    check_scope("database name", database)?;
    Ok(Grant {
        privilege: privilege.to_owned(),
        object_type,
        object_name: object_name.to_owned(),
        database: database.to_owned(),
        asked_name: if entity.object_name == object_name {
            String::new()
        } else {
            shorten(&entity.object_name).to_owned()
        },
        ..Grant::default()
    })
}

/// The object type for which a built-in group of the v1 API is granted.
fn group_object_type(group: &str) -> Option<ObjectType> {
    match group {
        "ReadOnly" | "ReadWrite" => Some(ObjectType::Collection),
        group if FIRST_GROUPS.contains(&group) || group == holdfast_access::privilege::ALL => {
            Some(ObjectType::Global)
        }
        _ => None,
    }
}

fn object_type(name: &str) -> Result<ObjectType, Failure> {
    let all = ObjectType::ALL.map(ObjectType::name).join(", ");
    ObjectType::of(name).ok_or_else(|| {
        Failure::invalid(format!(
            "not found the object type[name: {}], supported the object types: {all}",
            shorten(name)
        ))
    })
}

/// Builds a grant of the v2 API, which names a database and a collection.
fn scoped(
    directory: &Directory,
    privilege: &str,
    database: &str,
    collection: &str,
) -> Result<Grant, Failure> {
    let database = or_default(database);
    check_scope("database name", database)?;
    check_scope("collection name", collection)?;
    let one = Privilege::of(privilege);
    let is_group = built_in_group(privilege).is_some() || directory.group(privilege).is_some();
    if one.is_none() && !is_group && privilege != ANY {
        return Err(Failure::invalid(format!(
            "not found the privilege name[{}]",
            shorten(privilege)
        )));
    }
    let is_first = group_object_type(privilege).is_some();
    match directory.group_level(privilege).filter(|_| !is_first) {
        Some(Level::Cluster) if database != ANY || collection != ANY => {
            return Err(Failure::invalid(format!(
                "dbName and collectionName should be * for the cluster level privilege: {privilege}"
            )));
        }
        Some(Level::Database) if collection != ANY => {
            return Err(Failure::invalid(format!(
                "collectionName should be * for the database level privilege: {privilege}"
            )));
        }
        Some(Level::Collection) if database == ANY && collection != ANY => {
            return Err(Failure::invalid(format!(
                "please specify database name for the collection level privilege: {privilege}"
            )));
        }
        _ => {}
    }
    Ok(Grant {
        privilege: privilege.to_owned(),
        object_type: one.map_or(ObjectType::Global, Privilege::object_type),
        object_name: collection.to_owned(),
        database: database.to_owned(),
        ..Grant::default()
    })
}

fn or_default(database: &str) -> &str {
    match database {
        "" => DEFAULT_DATABASE,
        database => database,
    }
}

fn check_scope(what: &str, name: &str) -> Result<(), Failure> {
    match name {
        ANY => Ok(()),
        name => check_name(what, name),
    }
}

/// Lists a role's grants: all of them, or those for one database or one object.
pub async fn select(
    admission: &Admission,
    _: &Caller,
    request: milvus::SelectGrantRequest,
) -> Result<milvus::SelectGrantResponse, Failure> {
    let entity = request
        .entity
        .ok_or_else(|| Failure::invalid("the grant entity in the request is nil"))?;
    let name = entity.role.unwrap_or_default().name;
    let directory = admission.gate.access().directory();
    check_name("role name", &name)?;
    let role = directory.role(&name).ok_or_else(|| {
        Failure::invalid(format!(
            "the role {name:?} does not exist (not found the role, maybe the role isn't existed or internal system error)"
        ))
    })?;
    let database = or_default(&entity.db_name);
    let object = entity.object.map(|object| object_type(&object.name));
    let object = object.transpose()?;
    let is_asked = |grant: &&Grant| {
        (database == ANY || grant.database == ANY || grant.database == database)
            && object.is_none_or(|object| grant.object_type == object)
            && (entity.object_name.is_empty() || grant.object_name == entity.object_name)
    };
    let grants = directory.grants_of(role);
    let grants = grants.iter().filter(is_asked);
    Ok(milvus::SelectGrantResponse {
        status: Some(status::ok()),
        entities: grants.map(|grant| to_wire(&name, grant)).collect(),
    })
}

/// Converts a role's grant into its response message.
pub(super) fn to_wire(role: &str, grant: &Grant) -> GrantEntity {
    let Grant {
        privilege,
        object_type,
        object_name,
        database,
        grantor,
        binding: _,
        asked_name: _,
        predates_binding: _,
    } = grant;
    GrantEntity {
        role: Some(RoleEntity {
            name: role.to_owned(),
            description: String::new(),
        }),
        object: Some(ObjectEntity {
            name: object_type.name().to_owned(),
        }),
        object_name: object_name.clone(),
        grantor: Some(GrantorEntity {
            user: Some(UserEntity {
                name: grantor.clone(),
            }),
            privilege: Some(PrivilegeEntity {
                name: privilege.clone(),
            }),
        }),
        db_name: database.clone(),
    }
}

/// The inverse of [`to_wire`]. Returns the role's name and the grant.
pub(super) fn from_wire(entity: GrantEntity) -> Result<(String, Grant), Failure> {
    let object = entity.object.unwrap_or_default().name;
    let grantor = entity.grantor.unwrap_or_default();
    let grant = Grant {
        privilege: grantor.privilege.unwrap_or_default().name,
        object_type: object_type(&object)?,
        object_name: entity.object_name,
        database: or_default(&entity.db_name).to_owned(),
        grantor: shorten(&grantor.user.unwrap_or_default().name).to_owned(),
        ..Grant::default()
    };
    check_scope("object name", &grant.object_name)?;
    check_scope("database name", &grant.database)?;
    Ok((entity.role.unwrap_or_default().name, grant))
}
