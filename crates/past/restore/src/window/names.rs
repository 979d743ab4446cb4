//! The catalog at a moment, and what a name means at that moment.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use futures::{StreamExt, stream};
use holdfast_meta::{CatalogSnapshot, CollectionMeta, DatabaseMeta, keys};
use holdfast_node_api::coordinator::CollectionName;
use holdfast_storage::history::Subject;
use holdfast_types::{Code, Coded, DatabaseId, Failure, Timestamp};

use super::{
    READS, Window,
    moments::{Past, outside},
};

/// The databases and collections at a moment.
pub(super) struct CatalogAt {
    at: Timestamp,
    /// The catalog at that moment, without the unreadable collections. An unreadable database has
    /// its current definition.
    pub(super) known: CatalogSnapshot,
    pub(super) unreadable: BTreeMap<Subject, Unreadable>,
}

/// A definition whose object in the history is missing or damaged.
pub(super) struct Unreadable {
    /// The database and name of the definition, or `None` if only the unreadable object had them.
    pub(super) name: Option<(DatabaseId, String)>,
    pub(super) failure: Failure,
}

/// The collection that a name means at a moment.
pub(super) struct Meant {
    pub(super) then: Arc<CollectionMeta>,
    /// The name that the collection gets in a restore in place, in the requested database.
    pub(super) name: String,
}

impl CatalogAt {
    /// What a name or an alias means at this moment, for every read, export, branch and restore:
    ///
    /// 1. the collection that has it today, whatever that was called then. But if it has since taken
    ///    the place of another, by a restore in place, a replacement or an undo, then that other one;
    /// 2. if that did not exist, the collection that had the name then.
    ///
    /// # Errors
    /// `DatabaseNotFound`, `CollectionNotFound`; `Corrupt` if the answer is in a gap of the
    /// history.
    pub(super) fn resolve(&self, past: &Past, name: &CollectionName) -> Result<Meant, Failure> {
        let database = &name.database;
        let name = &name.collection;
        if let Ok(today) = past.snapshot.resolve(database, name) {
            let since = past
                .lineage(today.id)
                .into_iter()
                .take_while(|it| it.ts > self.at);
            let id = since.last().map_or(today.id, |first| first.from);
            if let Some(unreadable) = self.unreadable.get(&Subject::Collection(id)) {
                return Err(unreadable.failure.clone());
            }
            if let Some(then) = self.known.collection(id) {
                let then = Arc::clone(then);
                let name = today.name.clone();
                return Ok(Meant { then, name });
            }
        }
        let id = self.database(database)?.id;
        let then = self.known.resolve(database, name).map_err(|not_found| {
            let all = self.unreadable.iter();
            let all = all.filter(|(subject, _)| matches!(subject, Subject::Collection(_)));
            // Any unreadable collection of the database may have had the name as an alias.
            let candidates = all.map(|(_, it)| it).filter(|it| it.may_be_in(id));
            let likeliest = candidates.max_by_key(|it| it.is_called(name));
            likeliest.map_or(not_found, |it| it.failure.clone())
        })?;
        Ok(Meant {
            then: Arc::clone(then),
            name: then.name.clone(),
        })
    }

    /// The database that had this name.
    pub(super) fn database(&self, name: &str) -> Result<&Arc<DatabaseMeta>, Failure> {
        self.known.database(name).map_err(|not_found| {
            let found = self.unreadable.iter().find(|(subject, it)| {
                matches!(subject, Subject::Database(_)) && it.may_be_called(name)
            });
            found.map_or(not_found, |(_, it)| it.failure.clone())
        })
    }

    /// The database that a collection was in.
    pub(super) fn database_of(&self, meta: &CollectionMeta) -> Result<&Arc<DatabaseMeta>, Failure> {
        self.known.database_by_id(meta.database).ok_or_else(|| {
            match self.unreadable.get(&Subject::Database(meta.database)) {
                Some(unreadable) => unreadable.failure.clone(),
                None => damaged_history(format!("database {} is unknown", meta.database)),
            }
        })
    }
}

impl Unreadable {
    pub(super) fn may_be_in(&self, database: DatabaseId) -> bool {
        self.name.as_ref().is_none_or(|(id, _)| *id == database)
    }

    pub(super) fn may_be_called(&self, name: &str) -> bool {
        self.name.is_none() || self.is_called(name)
    }

    fn is_called(&self, name: &str) -> bool {
        self.name.as_ref().is_some_and(|(_, own)| own == name)
    }
}

impl Past {
    /// What is known about a definition whose change at `ts` can't be read.
    pub(super) fn unreadable(
        &self,
        subject: Subject,
        ts: Timestamp,
        why: impl std::fmt::Display,
    ) -> Unreadable {
        let recorded = self.inventory.get(subject, ts);
        let recorded = recorded.map(|change| (change.database, change.name.clone()));
        let (kind, id, today) = match subject {
            Subject::Database(id) => {
                let today = self.snapshot.database_by_id(id);
                ("database", id.0, today.map(|it| (id, it.name.clone())))
            }
            Subject::Collection(id) => {
                let today = self.snapshot.collection(id);
                let today = today.map(|it| (it.database, it.name.clone()));
                ("collection", id.0, today)
            }
        };
        let name = recorded.or(today);
        let shown = (name.as_ref()).map_or_else(|| id.to_string(), |(_, name)| name.clone());
        let failure = damaged_history(format!(
            "the definition of {kind} {shown} is unknown: {why}"
        ));
        Unreadable { name, failure }
    }
}

impl Window {
    /// The catalog at a moment of the window.
    ///
    /// # Errors
    /// `SnapshotTooOld` for a moment outside the history; or a store is unreachable.
    pub(super) async fn catalog_at(
        &self,
        past: &Past,
        at: Timestamp,
    ) -> Result<CatalogAt, Failure> {
        if at < past.begin {
            return Err(outside(at, "the recovery window", past.begin));
        }
        if let Some((after, until)) = past.listing.gap_at(at) {
            let at = at.to_utc();
            let after = after.to_utc();
            let until = until.to_utc();
            let problem = format!(
                "{at} is in a gap of the history: the second bucket missed when schemas changed between {after} and {until}; choose a time before or after that"
            );
            return Err(Failure::new(Code::SnapshotTooOld, problem));
        }
        let mut reads = Vec::new();
        for (subject, _) in past.listing.changed() {
            let next = past.listing.changes(subject, at).next();
            reads.extend(next.map(|ts| async move {
                let before = self.history.key_before(subject, ts).await;
                (subject, ts, before)
            }));
        }
        let mut read: Vec<_> = stream::iter(reads).buffered(READS).collect().await;
        // Two databases may have had the same key. The earliest change counts, so it is applied last.
        read.sort_by_key(|(_, ts, _)| Reverse(*ts));
        let mut earlier = Vec::new();
        let mut unreadable = BTreeMap::new();
        for (subject, ts, before) in read {
            match before {
                Ok(before) => earlier.push(before),
                Err(error) if error.code() == Code::Corrupt => {
                    if let Subject::Collection(id) = subject {
                        earlier.push((keys::collection(id), None));
                    }
                    match (
                        past.inventory.get(subject, ts).filter(|it| it.is_creation),
                        subject,
                    ) {
                        (Some(_), Subject::Collection(_)) => {}
                        (Some(new), Subject::Database(_)) => {
                            earlier.push((keys::database(&new.name), None));
                        }
                        (None, _) => {
                            let found = past.unreadable(subject, ts, error);
                            unreadable.insert(subject, found);
                        }
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
        let known = past.snapshot.with_earlier(&earlier)?;
        // Earlier releases keep no inventory, but a definition tells when it last lost rows or fields.
        let mut too_new = Vec::new();
        for meta in known.collections().filter(|meta| meta.redefined > at) {
            let subject = Subject::Collection(meta.id);
            if past.inventory.of(subject).all(|change| change.ts > at) {
                let why = format!("history/ lacks its change of {}", meta.redefined.to_utc());
                unreadable.insert(subject, past.unreadable(subject, meta.redefined, why));
                too_new.push((keys::collection(meta.id), None));
            }
        }
        let known = known.with_earlier(&too_new)?;
        Ok(CatalogAt {
            at,
            known,
            unreadable,
        })
    }
}

fn damaged_history(problem: impl std::fmt::Display) -> Failure {
    let problem = format!(
        "the history is incomplete, so {problem}; copy the object back, choose another time, or restore a backup"
    );
    Failure::new(Code::Corrupt, problem)
}
