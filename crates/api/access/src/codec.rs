//! Converts stored values to domain types and back. Only this module names the generated messages
//! and the keys.

use bytes::Bytes;
use holdfast_meta::{LastingId, MetaError, envelope};
use holdfast_proto::persisted::access as pb;
use prost::Message;

use crate::access::Export;
use crate::model::{ApiKey, Binding, Grant, ObjectType, PrivilegeGroup, Role, User};

/// Prefix of all keys.
pub(crate) const PREFIX: &str = "access/";
/// Key of the secret that lets operators read the status of every process.
pub(crate) const OPERATORS: &str = "access/operators";

/// A type whose values are kept in the metadata store, each under a key that contains its name.
pub(crate) trait Stored: Sized {
    /// Prefix of the keys.
    const KEYS: &'static str;
    type Wire: Message + Default;
    fn name(&self) -> &str;
    fn to_wire(&self) -> Self::Wire;
    /// Converts the stored message. Fails with a description if a field can't be decoded.
    fn from_wire(wire: Self::Wire) -> Result<Self, String>;

    fn key(name: &str) -> String {
        format!("{}{name}", Self::KEYS)
    }
}

/// The error for a value at `key` that can't be decoded.
pub(crate) fn damaged(key: &str, problem: impl Into<String>) -> MetaError {
    MetaError::Damaged {
        what: key.to_owned(),
        problem: problem.into(),
    }
}

/// Encodes a value for the metadata store.
pub(crate) fn encode<T: Stored>(value: &T) -> Bytes {
    envelope::seal(&T::key(value.name()), &value.to_wire().encode_to_vec())
}

/// Decodes the value stored at `key`.
///
/// # Errors
/// [`MetaError::Damaged`] with the key.
pub(crate) fn decode<T: Stored>(key: &str, value: &Bytes) -> Result<T, MetaError> {
    let wire = T::Wire::decode(envelope::open(key, value)?)
        .map_err(|e| damaged(key, format!("not a valid message: {e}")))?;
    let value = T::from_wire(wire).map_err(|problem| damaged(key, problem))?;
    if T::key(value.name()) == key {
        Ok(value)
    } else {
        Err(damaged(key, "holds another name"))
    }
}

/// Encodes the operator secret for the metadata store.
pub(crate) fn encode_secret(secret: [u8; 32]) -> Bytes {
    let wire = pb::OperatorSecret {
        secret: secret.to_vec().into(),
    };
    envelope::seal(OPERATORS, &wire.encode_to_vec())
}

/// Decodes the stored operator secret.
pub(crate) fn decode_secret(value: &Bytes) -> Result<[u8; 32], MetaError> {
    let wire = pb::OperatorSecret::decode(envelope::open(OPERATORS, value)?)
        .map_err(|_| damaged(OPERATORS, "not a valid message"))?;
    let pb::OperatorSecret { secret } = wire;
    <[u8; 32]>::try_from(&*secret).map_err(|_| damaged(OPERATORS, "secret: it has not 32 bytes"))
}

impl Export {
    /// Encodes the export as it is stored in a backup.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let Self {
            users,
            roles,
            groups,
            origin,
            dropped,
        } = self;
        let wire = pb::Export {
            users: users.iter().map(Stored::to_wire).collect(),
            roles: roles.iter().map(Stored::to_wire).collect(),
            groups: groups.iter().map(Stored::to_wire).collect(),
            origin: origin.clone(),
            dropped: dropped.clone(),
        };
        wire.encode_to_vec().into()
    }

    /// Decodes and checks the result of [`Self::encode`].
    ///
    /// # Errors
    /// A message that says what is wrong.
    pub fn decode(bytes: &Bytes) -> Result<Self, String> {
        fn all<T: Stored>(wire: Vec<T::Wire>) -> Result<Vec<T>, String> {
            wire.into_iter().map(T::from_wire).collect()
        }
        let pb::Export {
            users,
            roles,
            groups,
            origin,
            dropped,
        } = pb::Export::decode(bytes.clone()).map_err(|e| e.to_string())?;
        let export = Self {
            users: all(users)?,
            roles: all(roles)?,
            groups: all(groups)?,
            origin,
            dropped,
        };
        export.check().map_err(|failure| failure.message)?;
        Ok(export)
    }
}

impl Stored for User {
    const KEYS: &'static str = "access/user/";
    type Wire = pb::User;

    fn name(&self) -> &str {
        &self.name
    }

    fn to_wire(&self) -> pb::User {
        let Self {
            name,
            password_hash,
            roles,
            description,
            keys,
        } = self;
        let membership = |(role, id): (&String, &u64)| pb::Membership {
            role: role.clone(),
            role_id: *id,
        };
        let key = |key: &ApiKey| {
            let ApiKey {
                id,
                hash,
                expires,
                description,
            } = key;
            pb::ApiKey {
                id: id.clone(),
                hash: hash.to_vec().into(),
                expires: *expires,
                description: description.clone(),
            }
        };
        pb::User {
            name: name.clone(),
            password_hash: password_hash.clone(),
            roles: roles.iter().map(membership).collect(),
            description: description.clone(),
            keys: keys.iter().map(key).collect(),
        }
    }

    fn from_wire(wire: pb::User) -> Result<Self, String> {
        let pb::User {
            name,
            password_hash,
            roles,
            description,
            keys,
        } = wire;
        let membership = |pb::Membership { role, role_id }| (role, role_id);
        let key = |key| {
            let pb::ApiKey {
                id,
                hash,
                expires,
                description,
            } = key;
            let hash = <[u8; 32]>::try_from(&*hash);
            Ok(ApiKey {
                hash: hash.map_err(|_| format!("keys.hash: of key {id} is not of 32 bytes"))?,
                id,
                expires,
                description,
            })
        };
        Ok(Self {
            name,
            password_hash,
            roles: roles.into_iter().map(membership).collect(),
            description,
            keys: keys.into_iter().map(key).collect::<Result<_, String>>()?,
        })
    }
}

impl Stored for Role {
    const KEYS: &'static str = "access/role/";
    type Wire = pb::Role;

    fn name(&self) -> &str {
        &self.name
    }

    fn to_wire(&self) -> pb::Role {
        let Self {
            name,
            id,
            description,
            grants,
            dropped,
        } = self;
        pb::Role {
            name: name.clone(),
            id: *id,
            description: description.clone(),
            grants: grants.iter().map(grant_to_wire).collect(),
            dropped: dropped.clone(),
        }
    }

    fn from_wire(wire: pb::Role) -> Result<Self, String> {
        let pb::Role {
            name,
            id,
            description,
            grants,
            dropped,
        } = wire;
        let grants = grants.into_iter().map(grant_from_wire);
        Ok(Self {
            name,
            id,
            description,
            grants: grants.collect::<Result<_, _>>()?,
            dropped,
        })
    }
}

fn grant_to_wire(grant: &Grant) -> pb::Grant {
    let Grant {
        privilege,
        object_type,
        object_name,
        database,
        grantor,
        binding,
        asked_name,
        predates_binding,
    } = grant;
    let (bound_database, bound_collection) = match binding {
        Binding::Unbound => (0, 0),
        Binding::Database(id) => (id.0, 0),
        Binding::Collection(id) => (0, id.0),
    };
    let object_type = match object_type {
        ObjectType::Global => pb::ObjectType::Global,
        ObjectType::Collection => pb::ObjectType::Collection,
        ObjectType::User => pb::ObjectType::User,
    };
    pb::Grant {
        privilege: privilege.clone(),
        object_type: object_type.into(),
        object_name: object_name.clone(),
        database: database.clone(),
        grantor: grantor.clone(),
        bound_database,
        bound_collection,
        asked_name: asked_name.clone(),
        may_wait: !predates_binding,
    }
}

fn grant_from_wire(wire: pb::Grant) -> Result<Grant, String> {
    let pb::Grant {
        privilege,
        object_type,
        object_name,
        database,
        grantor,
        bound_database,
        bound_collection,
        asked_name,
        may_wait,
    } = wire;
    let binding = match (bound_database, bound_collection) {
        (0, 0) => Binding::Unbound,
        (id, 0) => Binding::Database(LastingId(id)),
        (_, id) => Binding::Collection(LastingId(id)),
    };
    let object_type = match pb::ObjectType::try_from(object_type) {
        Ok(pb::ObjectType::Global) => ObjectType::Global,
        Ok(pb::ObjectType::Collection) => ObjectType::Collection,
        Ok(pb::ObjectType::User) => ObjectType::User,
        Ok(pb::ObjectType::Unknown) | Err(_) => {
            return Err(format!("grants.object_type: {object_type} is not known"));
        }
    };
    Ok(Grant {
        privilege,
        object_type,
        object_name,
        database,
        grantor,
        binding,
        asked_name,
        predates_binding: !may_wait,
    })
}

impl Stored for PrivilegeGroup {
    const KEYS: &'static str = "access/privilege-group/";
    type Wire = pb::PrivilegeGroup;

    fn name(&self) -> &str {
        &self.name
    }

    fn to_wire(&self) -> pb::PrivilegeGroup {
        let Self { name, privileges } = self;
        pb::PrivilegeGroup {
            name: name.clone(),
            privileges: privileges.iter().cloned().collect(),
        }
    }

    fn from_wire(wire: pb::PrivilegeGroup) -> Result<Self, String> {
        let pb::PrivilegeGroup { name, privileges } = wire;
        Ok(Self {
            name,
            privileges: privileges.into_iter().collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user() -> User {
        User {
            name: "bob".to_owned(),
            password_hash: "$argon2id$v=19$m=8,t=1,p=1$c2FsdHNhbHQ$aGFzaA".to_owned(),
            roles: [("reader".to_owned(), 7)].into(),
            description: "reads".to_owned(),
            keys: vec![ApiKey {
                id: "k1".to_owned(),
                hash: [3; 32],
                expires: 1_700_000_000_000,
                description: "for the dashboard".to_owned(),
            }],
        }
    }

    fn role() -> Role {
        Role {
            name: "reader".to_owned(),
            id: 7,
            description: String::new(),
            grants: vec![Grant {
                privilege: "Search".to_owned(),
                object_type: ObjectType::Collection,
                object_name: "c".to_owned(),
                database: "default".to_owned(),
                grantor: "root".to_owned(),
                predates_binding: true,
                ..Grant::default()
            }],
            dropped: Vec::new(),
        }
    }

    #[test]
    fn values_are_read_as_they_were_written() {
        assert_eq!(
            decode::<User>("access/user/bob", &encode(&user())).unwrap(),
            user()
        );
        assert_eq!(
            decode::<Role>("access/role/reader", &encode(&role())).unwrap(),
            role()
        );
        let group = PrivilegeGroup {
            name: "g".to_owned(),
            privileges: ["Search".to_owned(), "Query".to_owned()].into(),
        };
        let read = decode::<PrivilegeGroup>("access/privilege-group/g", &encode(&group));
        assert_eq!(read.unwrap(), group);
        assert_eq!(decode_secret(&encode_secret([9; 32])).unwrap(), [9; 32]);
    }

    /// The first version of these bytes must stay readable forever.
    #[test]
    fn the_bytes_of_the_first_version_stay_the_same() {
        let hex = |bytes: &Bytes| bytes.iter().map(|b| format!("{b:02x}")).collect::<String>();
        assert_eq!(
            hex(&encode(&user())),
            include_str!("codec/user_v1.hex").trim()
        );
        assert_eq!(
            hex(&encode(&role())),
            include_str!("codec/role_v1.hex").trim()
        );
    }

    #[test]
    fn a_value_of_another_name_or_an_unknown_kind_is_refused() {
        let value = envelope::seal("access/user/eve", &user().to_wire().encode_to_vec());
        assert!(decode::<User>("access/user/eve", &value).is_err());
        let mut wire = role().to_wire();
        wire.grants[0].object_type = 99;
        assert!(Role::from_wire(wire).unwrap_err().contains("object_type"));
    }
}
