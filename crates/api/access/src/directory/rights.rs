//! Grants in the form in which they are checked.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Place;
use crate::{
    Privilege,
    model::{Grant, ObjectType, PrivilegeGroup},
    privilege::{ANY, Level, PrivilegeSet, built_in_group},
};

/// What one grant allows, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Right {
    privileges: PrivilegeSet,
    database: Scope,
    object: Scope,
    /// Whether the grant is scoped to a database or its collections, and so reveals that they
    /// exist.
    is_local: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Scope {
    Any,
    One(Box<str>),
}

impl Scope {
    fn of(name: &str) -> Self {
        match name {
            ANY => Self::Any,
            name => Self::One(name.into()),
        }
    }

    fn has(&self, name: &str) -> bool {
        match self {
            Self::Any => true,
            Self::One(one) => **one == *name,
        }
    }
}

impl Right {
    /// Resolves a grant into its privileges and scope. A privilege unknown to this version allows
    /// nothing.
    pub(super) fn of(grant: &Grant, groups: &BTreeMap<String, Arc<PrivilegeGroup>>) -> Self {
        let database = Scope::of(&grant.database);
        let object = Scope::of(&grant.object_name);
        let privileges = match Privilege::of(&grant.privilege) {
            Some(one) => [one].into_iter().collect(),
            None if grant.privilege == ANY => {
                PrivilegeSet::which(|p| p.object_type() == grant.object_type)
            }
            None => group(&grant.privilege, groups),
        };
        let is_single = Privilege::of(&grant.privilege).is_some();
        // Such a grant is scoped to a user, and users belong to no database.
        let is_for_user = grant.privilege == ANY && grant.object_type == ObjectType::User;
        // If a group is granted for one database or collection, its cluster-level privileges are
        // ignored.
        let is_everywhere = database == Scope::Any && object == Scope::Any;
        let privileges = if is_single || is_for_user || is_everywhere {
            privileges
        } else {
            privileges
                .iter()
                .filter(|p| p.level() != Level::Cluster)
                .collect()
        };
        Self {
            is_local: privileges.iter().any(|p| p.level() != Level::Cluster),
            privileges,
            database,
            object,
        }
    }

    pub(super) fn allows(&self, privilege: Privilege, place: Place<'_>) -> bool {
        self.privileges.contains(privilege)
            && match place {
                Place::Cluster => true,
                Place::User(name) => self.object.has(name),
                Place::Database(database) => {
                    self.database.has(database) && self.object == Scope::Any
                }
                Place::Collection {
                    database,
                    collection,
                } => self.database.has(database) && self.object.has(collection),
            }
    }

    /// Whether the grant covers this database, or something in it.
    pub(super) fn shows_database(&self, database: &str) -> bool {
        self.is_local && self.database.has(database)
    }

    /// Whether the grant covers this collection.
    pub(super) fn shows_collection(&self, database: &str, collection: &str) -> bool {
        self.shows_database(database) && self.object.has(collection)
    }
}

/// The privileges of a group.
pub(super) fn group(name: &str, groups: &BTreeMap<String, Arc<PrivilegeGroup>>) -> PrivilegeSet {
    if let Some(built_in) = built_in_group(name) {
        return built_in;
    }
    let named = groups.get(name).into_iter().flat_map(|g| &g.privileges);
    let of = |name: &String| match Privilege::of(name) {
        Some(one) => [one].into_iter().collect(),
        None => built_in_group(name).unwrap_or_default(),
    };
    named
        .map(of)
        .fold(PrivilegeSet::default(), PrivilegeSet::union)
}
