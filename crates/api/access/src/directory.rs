//! A snapshot of all users, roles and groups, and the authorization decisions based on it.
//!
//! A privilege applies to the scopes that its grant names. A user with any privilege on a
//! collection may also know that it exists, and see its schema and indexes: clients need them for
//! every read and write. For everybody else it is as if the collection did not exist.

mod rights;

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use holdfast_meta::Range;

use crate::{
    Privilege,
    codec::{self, OPERATORS, Stored},
    model::{ADMIN, PUBLIC, PrivilegeGroup, ROOT, Role, RoleId, User},
    oidc::Identity,
    privilege::{Level, PrivilegeSet},
};
use rights::Right;

/// Ids of the roles that always exist.
const BUILT_IN_ROLES: [(&str, RoleId); 2] = [(ADMIN, 1), (PUBLIC, 2)];

/// The scope in which a privilege is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place<'a> {
    /// The whole server or cluster.
    Cluster,
    /// A database.
    Database(&'a str),
    /// A collection, by its own name and not by an alias. It need not exist.
    Collection {
        /// The name of the collection's database.
        database: &'a str,
        /// The name of the collection.
        collection: &'a str,
    },
    /// A user; `*` for all of them.
    User(&'a str),
}

/// A user with the privileges of all its roles.
#[derive(Debug)]
pub struct Account {
    /// The user.
    pub user: User,
    is_admin: bool,
    rights: Vec<Arc<[Right]>>,
}

impl Account {
    /// Whether the user has every privilege.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        self.is_admin
    }

    /// Whether the user has `privilege` in the scope `place`.
    #[must_use]
    pub fn allows(&self, privilege: Privilege, place: Place<'_>) -> bool {
        use Privilege::{
            DescribeAlias, DescribeCollection, DescribeDatabase, IndexDetail, ListAliases,
        };
        if self.is_admin || self.rights().any(|right| right.allows(privilege, place)) {
            return true;
        }
        match (privilege, place) {
            (DescribeDatabase, Place::Database(name)) => self.sees_database(name),
            (
                DescribeCollection | IndexDetail | DescribeAlias | ListAliases,
                Place::Collection {
                    database,
                    collection,
                },
            ) => self.sees_collection(database, collection),
            _ => false,
        }
    }

    /// Whether the user may know that this database exists.
    #[must_use]
    pub fn sees_database(&self, database: &str) -> bool {
        self.is_admin
            || self.rights().any(|right| right.shows_database(database))
            || self.allows(Privilege::ListDatabases, Place::Cluster)
    }

    /// Whether the user may know that this collection exists.
    #[must_use]
    pub fn sees_collection(&self, database: &str, collection: &str) -> bool {
        let mut rights = self.rights();
        self.is_admin || rights.any(|right| right.shows_collection(database, collection))
    }

    fn rights(&self) -> impl Iterator<Item = &Right> {
        self.rights.iter().flat_map(|rights| &**rights)
    }
}

/// All users, roles and groups at one revision of the store. Never changes.
#[derive(Debug, Default)]
pub struct Directory {
    revision: u64,
    accounts: BTreeMap<String, Arc<Account>>,
    roles: BTreeMap<String, Arc<Role>>,
    groups: BTreeMap<String, Arc<PrivilegeGroup>>,
    /// What each role allows, by its name.
    rights: BTreeMap<String, Arc<[Right]>>,
    /// Maps the hash of each API key to its account and its expiry time.
    keys: HashMap<[u8; 32], (Arc<Account>, u64)>,
    operator_secret: Option<[u8; 32]>,
}

impl Directory {
    /// The store revision up to which the directory reflects every change.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The user of this name.
    #[must_use]
    pub fn account(&self, name: &str) -> Option<&Arc<Account>> {
        self.accounts.get(name)
    }

    /// All users, by name.
    pub fn accounts(&self) -> impl Iterator<Item = &Arc<Account>> {
        self.accounts.values()
    }

    /// The role of this name.
    #[must_use]
    pub fn role(&self, name: &str) -> Option<&Arc<Role>> {
        self.roles.get(name)
    }

    /// All roles, by name.
    pub fn roles(&self) -> impl Iterator<Item = &Arc<Role>> {
        self.roles.values()
    }

    /// The roles of a user that exist, by name. Everybody has `public`, which is left out.
    pub fn roles_of<'a>(&'a self, user: &'a User) -> impl Iterator<Item = &'a Arc<Role>> {
        let given = user.roles.iter();
        given.filter_map(|(name, id)| self.roles.get(name).filter(|role| role.id == *id))
    }

    /// The group of this name that was defined at run time.
    #[must_use]
    pub fn group(&self, name: &str) -> Option<&Arc<PrivilegeGroup>> {
        self.groups.get(name)
    }

    /// The groups that were defined at run time, by name.
    pub fn groups(&self) -> impl Iterator<Item = &Arc<PrivilegeGroup>> {
        self.groups.values()
    }

    /// The level of a group's privileges; `None` for an empty group, and for a name that is not a
    /// group.
    #[must_use]
    pub fn group_level(&self, name: &str) -> Option<Level> {
        let privileges: PrivilegeSet = rights::group(name, &self.groups);
        privileges.iter().next().map(Privilege::level)
    }

    /// The user who logs in with a key of this hash, and when the key expires, in Unix milliseconds.
    pub(crate) fn key(&self, hash: &[u8; 32]) -> Option<(&Arc<Account>, u64)> {
        let (account, expires) = self.keys.get(hash)?;
        Some((account, *expires))
    }

    pub(crate) fn operator_secret(&self) -> Option<[u8; 32]> {
        self.operator_secret
    }

    /// Builds the directory from a listing of [`codec::PREFIX`]. Unreadable values are reported and
    /// skipped, which can only take privileges away.
    pub(crate) fn of(range: &Range) -> Self {
        let mut users = BTreeMap::from([(ROOT.to_owned(), User::default())]);
        let mut directory = Self {
            revision: range.revision,
            ..Self::default()
        };
        for (name, id) in BUILT_IN_ROLES {
            let role = Role {
                name: name.to_owned(),
                id,
                ..Role::default()
            };
            directory.roles.insert(role.name.clone(), Arc::new(role));
        }
        for item in &range.items {
            let key = &*item.key;
            let value = &item.value;
            let read = if key.starts_with(User::KEYS) {
                codec::decode(key, value).map(|user: User| {
                    users.insert(user.name.clone(), user);
                })
            } else if key.starts_with(Role::KEYS) {
                codec::decode(key, value).map(|role: Role| {
                    directory.roles.insert(role.name.clone(), Arc::new(role));
                })
            } else if key.starts_with(PrivilegeGroup::KEYS) {
                codec::decode(key, value).map(|group: PrivilegeGroup| {
                    directory.groups.insert(group.name.clone(), Arc::new(group));
                })
            } else if key == OPERATORS {
                codec::decode_secret(value).map(|secret| directory.operator_secret = Some(secret))
            } else {
                Err(codec::damaged(key, "not a key that this version knows"))
            };
            if let Err(error) = read {
                tracing::error!(%error, "a user, a role or a group can't be read, and is ignored");
            }
        }
        directory.add_accounts(users);
        directory
    }

    fn add_accounts(&mut self, users: BTreeMap<String, User>) {
        let rights = |role: &Arc<Role>| -> Arc<[Right]> {
            let grants = role.grants.iter();
            grants.map(|grant| Right::of(grant, &self.groups)).collect()
        };
        let roles = self.roles.iter();
        self.rights = roles.map(|(n, r)| (n.clone(), rights(r))).collect();
        let mut accounts = BTreeMap::new();
        let mut keys = HashMap::new();
        for (name, mut user) in users {
            user.name.clone_from(&name);
            let account = self.account_of(user);
            for key in &account.user.keys {
                keys.insert(key.hash, (Arc::clone(&account), key.expires));
            }
            accounts.insert(name, account);
        }
        self.accounts = accounts;
        self.keys = keys;
    }

    /// The account of a user of the identity provider. A role that does not exist allows nothing.
    pub(crate) fn external_account(&self, identity: &Identity) -> Arc<Account> {
        let roles = identity.roles.iter().filter_map(|name| self.role(name));
        self.account_of(User {
            name: identity.user.clone(),
            roles: roles.map(|role| (role.name.clone(), role.id)).collect(),
            ..User::default()
        })
    }

    fn account_of(&self, user: User) -> Arc<Account> {
        let roles: Vec<&str> = self.roles_of(&user).map(|role| &*role.name).collect();
        let all = roles.iter().copied().chain([PUBLIC]);
        Arc::new(Account {
            is_admin: user.name == ROOT || roles.contains(&ADMIN),
            rights: all
                .filter_map(|role| self.rights.get(role).cloned())
                .collect(),
            user,
        })
    }
}

#[cfg(test)]
mod tests;
