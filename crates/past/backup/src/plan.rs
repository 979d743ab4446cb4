//! What a recovery from a copy would give, and what that lacks of a running server.
//!
//! A recovery makes its plan first, without writing, and shows it with `--dry-run`. The verdict
//! makes the same plan, and compares it with the plan that describes the server itself.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use holdfast_meta::{CatalogSnapshot, keyring::Keyring};
use holdfast_types::{ChannelId, CollectionId, Lsn};

/// A list in a sentence has at most this many names.
const NAMES_MAX: usize = 5;

/// What a recovery would give.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryPlan {
    /// The collections, by their ids in the copy.
    pub collections: BTreeMap<CollectionId, PlannedCollection>,
    /// The names of the users, or `None` if the copy was made without users.
    pub users: Option<BTreeSet<String>>,
    /// A hash of each definition, by kind and name. Only hashes of one process can be compared.
    /// Empty if the plan does not say.
    pub definitions: BTreeMap<(Defined, String), u64>,
    /// The root keys that wrap the copy's keyrings, as `provider/name`.
    pub root_keys: BTreeSet<String>,
    /// The number of objects that the recovery needs, or `None` if they are not counted.
    pub objects: Option<u64>,
    /// What the recovery needs and would not find, in a sentence each: objects, records or keys.
    /// The plan is complete if there is nothing.
    pub missing: Vec<String>,
    /// The last record of each channel whose write the recovery would give. Empty if the copy does
    /// not say.
    pub last_records: BTreeMap<ChannelId, Lsn>,
}

/// A collection that a recovery would give.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlannedCollection {
    /// The collection's name, as `database.collection`.
    pub name: String,
    /// The number of its rows, if that is known without reading them.
    pub rows: Option<u64>,
}

/// The kinds of things that have a definition. No log record carries a change of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Defined {
    /// A database, with its properties.
    Database,
    /// A collection, with its schema, properties, partitions, indexes and aliases.
    Collection,
    /// A user, with a password, roles and API keys.
    User,
    /// An access role, with its grants.
    Role,
    /// A privilege group.
    PrivilegeGroup,
}

impl Defined {
    fn noun(self) -> &'static str {
        match self {
            Self::Database => "database",
            Self::Collection => "collection",
            Self::User => "user",
            Self::Role => "role",
            Self::PrivilegeGroup => "privilege group",
        }
    }
}

/// What a running server has, and a recovery would not give.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shortfall {
    /// The names of the collections, by id.
    pub collections: BTreeMap<CollectionId, String>,
    /// The names of the users.
    pub users: Vec<String>,
    /// The other names that would mean something else after the recovery: what has been created,
    /// altered, renamed or dropped since the copy was made.
    pub changed: BTreeMap<Defined, Vec<String>>,
    /// The number of log records, of all channels. `None` if one of the plans has no positions.
    pub records: Option<u64>,
}

impl RecoveryPlan {
    /// A plan with the collections and root keys of a catalog. The caller adds the rest.
    #[must_use]
    pub fn of_catalog(catalog: &CatalogSnapshot) -> Self {
        let mut plan = Self::default();
        for meta in catalog.collections() {
            let database = catalog.database_by_id(meta.database);
            let name = format!("{}.{}", database.map_or("", |it| &it.name), meta.name);
            plan.collections
                .insert(meta.id, PlannedCollection { name, rows: None });
        }
        for database in catalog.databases() {
            let keyring = catalog.keyrings().of(database.id);
            plan.root_keys
                .extend(keyring.into_iter().flat_map(|it| Keyring::root_keys(it)));
        }
        plan
    }

    /// Whether the recovery would find all that it needs.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// Says in one sentence what is missing. `None` if the plan is complete.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let (first, more) = self.missing.split_first()?;
        Some(match more.len() {
            0 => first.clone(),
            more => format!("{first} (and {more} more)"),
        })
    }

    /// Compares this plan with `live`, which describes the server that the copy was made of.
    /// Collections are compared by id, so one that was restored under an old name is another one.
    #[must_use]
    pub fn lacks(&self, live: &Self) -> Shortfall {
        let absent = live
            .collections
            .iter()
            .filter(|(id, _)| !self.collections.contains_key(id));
        let has_user = |name: &String| self.users.as_ref().is_some_and(|it| it.contains(name));
        let behind = live.last_records.iter().map(|(channel, last)| {
            let planned = self.last_records.get(channel).copied().unwrap_or_default();
            last.0.saturating_sub(planned.0)
        });
        let has_positions = !self.last_records.is_empty() && !live.last_records.is_empty();
        let mut shortfall = Shortfall {
            collections: absent.map(|(id, it)| (*id, it.name.clone())).collect(),
            users: (live.users.iter().flatten())
                .filter(|name| !has_user(name))
                .cloned()
                .collect(),
            changed: BTreeMap::new(),
            records: has_positions.then(|| behind.sum()),
        };
        let collections = (shortfall.collections.values()).map(|it| (Defined::Collection, it));
        let users = shortfall.users.iter().map(|it| (Defined::User, it));
        let named: BTreeSet<_> = collections.chain(users).collect();
        for (kind, name) in self.differing_definitions(live) {
            if !named.contains(&(*kind, name)) {
                shortfall
                    .changed
                    .entry(*kind)
                    .or_default()
                    .push(name.clone());
            }
        }
        shortfall
    }

    /// What only one of the plans defines, or each in another way.
    fn differing_definitions<'p>(&'p self, other: &'p Self) -> BTreeSet<&'p (Defined, String)> {
        let (ours, theirs) = (&self.definitions, &other.definitions);
        if ours.is_empty() || theirs.is_empty() {
            return BTreeSet::new();
        }
        let all = ours.keys().chain(theirs.keys());
        all.filter(|it| ours.get(*it) != theirs.get(*it)).collect()
    }
}

/// The lines that `--dry-run` prints.
impl fmt::Display for RecoveryPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "collections: {}", self.collections.len())?;
        for PlannedCollection { name, rows } in self.collections.values() {
            write!(f, "\n  {name}")?;
            if let Some(rows) = rows {
                write!(f, ", {rows} rows")?;
            }
        }
        let list = |names: &BTreeSet<String>| match names.len() {
            0 => "none".to_owned(),
            _ => Vec::from_iter(names.iter().map(String::as_str)).join(", "),
        };
        let users = self.users.as_ref().map(list);
        write!(f, "\nusers: {}", users.as_deref().unwrap_or("left out"))?;
        write!(f, "\nroot keys: {}", list(&self.root_keys))?;
        if let Some(objects) = self.objects {
            write!(f, "\nobjects: {objects}")?;
        }
        for (channel, last) in &self.last_records {
            write!(f, "\nchannel {channel}: up to record {last}")?;
        }
        for missing in &self.missing {
            write!(f, "\nmissing: {missing}")?;
        }
        Ok(())
    }
}

impl Shortfall {
    /// Names the collections, the users and the changes, in a phrase for each kind that has any.
    #[must_use]
    pub fn phrases(&self) -> Vec<String> {
        let collections = Vec::from_iter(self.collections.values().cloned());
        let kinds = [("collection", &collections), ("user", &self.users)];
        let kinds = kinds.into_iter().filter(|(_, names)| !names.is_empty());
        let absent = kinds.map(|(kind, names)| named(kind, names));
        let changed = (self.changed.iter())
            .map(|(kind, names)| format!("changes to {}", named(kind.noun(), names)));
        absent.chain(changed).collect()
    }
}

/// Returns a phrase such as `the user ann` or `the users a, b, c, d, e and 2 more`.
#[must_use]
pub fn named(kind: &str, names: &[String]) -> String {
    let (shown, more) = names.split_at(names.len().min(NAMES_MAX));
    let plural = if names.len() == 1 { "" } else { "s" };
    let phrase = format!("the {kind}{plural} {}", shown.join(", "));
    match more.len() {
        0 => phrase,
        more => format!("{phrase} and {more} more"),
    }
}
