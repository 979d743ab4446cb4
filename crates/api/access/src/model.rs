//! Users, API keys, roles, grants and privilege groups.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_meta::LastingId;

/// The user who may do everything and can't be dropped.
pub const ROOT: &str = "root";
/// The role that may do everything.
pub const ADMIN: &str = "admin";
/// The role that every user has.
pub const PUBLIC: &str = "public";

/// Distinguishes a role from an earlier one of the same name, so that nobody gets the new role
/// because they had the dropped one.
pub type RoleId = u64;

/// An account that can log in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The user name.
    pub name: String,
    /// The password as [`crate::password::hash`] returned it. Empty: no password matches.
    pub password_hash: String,
    /// The roles by name. One that was dropped since has no effect.
    pub roles: BTreeMap<String, RoleId>,
    /// A free-text description.
    pub description: String,
    /// Keys that can be sent instead of name and password.
    pub keys: Vec<ApiKey>,
}

/// A key that logs in as its user until it expires. Only its hash is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiKey {
    /// Identifies the key without revealing it.
    pub id: String,
    /// BLAKE3 of the key.
    pub hash: [u8; 32],
    /// When the key expires, in Unix milliseconds.
    pub expires: u64,
    /// A free-text description.
    pub description: String,
}

/// A set of grants that users can be given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The role name.
    pub name: String,
    /// Distinguishes the role from an earlier role with the same name.
    pub id: RoleId,
    /// A free-text description.
    pub description: String,
    /// What the role allows, as it is stored. [`crate::Directory::grants_of`] has the grants that are
    /// in effect.
    pub grants: Vec<Grant>,
    /// Only in [`ADMIN`]: marks of the users, roles, groups and API keys that were dropped, oldest
    /// first.
    pub dropped: Vec<u64>,
}

impl Role {
    /// A role that always exists, as it is before anything is stored for it.
    pub(crate) fn built_in(name: &str) -> Option<Self> {
        let id = match name {
            ADMIN => 1,
            PUBLIC => 2,
            _ => return None,
        };
        Some(Self {
            name: name.to_owned(),
            id,
            ..Self::default()
        })
    }
}

/// The kind of object that a grant names. Milvus's v2 grant API names only databases and
/// collections; there the kind follows from the privilege.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ObjectType {
    /// The server, or a database.
    #[default]
    Global,
    /// A collection.
    Collection,
    /// A user.
    User,
}

impl ObjectType {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::Global, Self::Collection, Self::User];

    /// The name in the public API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Global => "Global",
            Self::Collection => "Collection",
            Self::User => "User",
        }
    }

    /// Parses the name that the public API uses for a kind.
    #[must_use]
    pub fn of(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// What the names in a grant have turned out to mean.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Binding {
    /// The grant goes by its names.
    #[default]
    Unbound,
    /// The grant ends with this database. A collection in it goes by its name.
    Database(LastingId),
    /// The grant is for this collection, whatever its name and its database.
    Collection(LastingId),
}

/// A privilege, or a group of them, and where it applies. `*` stands for any name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Grant {
    /// Name of a privilege or a group.
    pub privilege: String,
    /// The kind of the object.
    pub object_type: ObjectType,
    /// The name of the object: of a collection or a user.
    pub object_name: String,
    /// The database in which the grant applies.
    pub database: String,
    /// The user who made the grant. Informational only.
    pub grantor: String,
    /// The database or the collection that the names mean.
    pub binding: Binding,
    /// The name in the request, if the grant applies to `*` instead: the v1 grant API ignores the name
    /// of a global object. A revoke may use it.
    pub asked_name: String,
    /// Whether the grant was stored by a release that bound no grants. It may have outlived its
    /// collection, so it does not wait for another one of that name.
    pub predates_binding: bool,
}

impl Grant {
    /// Whether two grants have the same privilege and names.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        let Self {
            privilege,
            object_type,
            object_name,
            database,
            grantor: _,
            binding: _,
            asked_name: _,
            predates_binding: _,
        } = self;
        *privilege == other.privilege
            && *object_type == other.object_type
            && *object_name == other.object_name
            && *database == other.database
    }
}

/// A group of privileges that was defined at run time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrivilegeGroup {
    /// The group name.
    pub name: String,
    /// Names of privileges and built-in groups.
    pub privileges: BTreeSet<String>,
}
