//! What a request is about, and whether its caller may do that.

use holdfast_access::{Place, Privilege, model::PUBLIC, privilege::Level};
use holdfast_meta::CatalogSnapshot;
use holdfast_types::{CollectionId, DatabaseId};
use tonic::Status;

use crate::{Admission, Caller, audit::Names, past};

/// The object that a request acts on, as the request names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target<'r> {
    /// Nothing for which a privilege is needed.
    Nothing,
    /// The whole server.
    Cluster,
    /// A database; that of the connection if the name is empty.
    Database(&'r str),
    /// A collection by name, alias or, if the name is empty, id.
    Collection {
        /// The database name; empty for the connection's database.
        database: &'r str,
        /// The collection's name or alias, which may end with `@time`.
        name: &'r str,
        /// The collection's id, or 0 if the request has none.
        id: i64,
    },
    /// A user. Callers need no privilege to act on themselves.
    User(&'r str),
    /// A role. Callers need no privilege for a role that they have.
    Role(&'r str),
    /// A privilege group, or something else that has a name and no privileges of its own.
    Named(&'r str),
    /// Several targets, on each of which the privilege is needed.
    Each(Vec<Self>),
}

impl<'r> Target<'r> {
    /// A collection by name or alias.
    pub fn collection(database: &'r str, name: &'r str) -> Self {
        Self::Collection {
            database,
            name,
            id: 0,
        }
    }

    /// A collection, or its whole database if the request names none.
    pub fn collection_or_database(database: &'r str, name: &'r str) -> Self {
        match name {
            "" => Self::Database(database),
            name => Self::collection(database, name),
        }
    }

    /// Whether the caller has `privilege` on this target.
    pub(crate) fn allows(
        &self,
        admission: &Admission,
        caller: &Caller,
        privilege: Privilege,
    ) -> bool {
        let principal = caller.principal();
        let Some(account) = principal.account() else {
            return true;
        };
        match self {
            Self::Nothing => true,
            Self::Cluster | Self::Named(_) => account.allows(privilege, Place::Cluster),
            Self::Database(name) => {
                let place = match privilege.level() {
                    Level::Cluster => Place::Cluster,
                    _ => Place::Database(caller.database(name)),
                };
                account.allows(privilege, place)
            }
            Self::Collection { database, name, id } => {
                let database = caller.database(database);
                let snapshot = admission.snapshot();
                let collection = own_name(&snapshot, database, past::split(name).0, *id);
                let place = Place::Collection {
                    database,
                    collection,
                };
                account.allows(privilege, place)
            }
            Self::User(name) => {
                *name == account.user.name
                    || account.allows(
                        privilege,
                        Place::User(if name.is_empty() { "*" } else { name }),
                    )
            }
            Self::Role(name) => {
                let directory = admission.gate.access().directory();
                let mut own = directory.roles_of(&account.user);
                *name == PUBLIC
                    || own.any(|role| role.name == *name)
                    || account.allows(privilege, Place::Cluster)
            }
            Self::Each(targets) => {
                let mut targets = targets.iter();
                targets.all(|target| target.allows(admission, caller, privilege))
            }
        }
    }

    /// The database of a request that is about one collection.
    pub fn database(&self, snapshot: &CatalogSnapshot, caller: &Caller) -> Option<DatabaseId> {
        let Self::Collection { database, .. } = self else {
            return None;
        };
        Some(snapshot.database(caller.database(database)).ok()?.id)
    }

    /// The refusal of a call, with Milvus's message. It echoes no collection name.
    pub fn denied(&self, caller: &Caller, privilege: Privilege) -> Status {
        let database = match (privilege.level(), self) {
            (Level::Cluster, _) => "*",
            (_, Self::Database(name) | Self::Collection { database: name, .. }) => {
                caller.database(name)
            }
            _ => caller.database(""),
        };
        // A name that no database can have is not echoed.
        let database = match holdfast_meta::check_name(holdfast_meta::NameOf::Database, database) {
            Ok(()) => database,
            Err(_) => "*",
        };
        let user = caller.principal().name();
        Status::permission_denied(format!(
            "Privilege{privilege}: permission deny to {user} in the `{database}` database"
        ))
    }

    /// The names for the audit log.
    pub fn names(&self, caller: &Caller) -> Names {
        let short = |name: &str| holdfast_access::names::shorten(name).to_owned();
        let mut names = Names::default();
        match self {
            Self::Nothing | Self::Cluster => {}
            Self::Database(name) => names.database = short(caller.database(name)),
            Self::Collection { database, name, id } => {
                names.database = short(caller.database(database));
                names.collection = match *name {
                    "" if *id != 0 => id.to_string(),
                    name => short(name),
                };
            }
            Self::User(name) | Self::Role(name) | Self::Named(name) => names.subject = short(name),
            Self::Each(targets) => {
                let each = targets.iter().map(|target| target.names(caller));
                for one in each {
                    if names.database.is_empty() {
                        names.database = one.database;
                    }
                    let others = [
                        (&mut names.collection, one.collection),
                        (&mut names.subject, one.subject),
                    ];
                    for (all, next) in others {
                        if !all.is_empty() && !next.is_empty() {
                            all.push(',');
                        }
                        all.push_str(&next);
                    }
                }
            }
        }
        names
    }
}

/// Resolves an alias or id to the collection's own name, because grants don't apply to aliases.
/// Returns `name` if there is no such collection.
fn own_name<'n>(snapshot: &'n CatalogSnapshot, database: &str, name: &'n str, id: i64) -> &'n str {
    let found = match (name, id) {
        ("", 1..) => {
            let database = snapshot.database(database).map(|database| database.id);
            let found = snapshot.collection(CollectionId(id));
            found.filter(|meta| database == Ok(meta.database))
        }
        _ => snapshot.resolve(database, name).ok(),
    };
    found.map_or(name, |meta| &meta.name)
}
