//! Which database or collection a grant is about.
//!
//! A grant is made for names. It is *bound* to the database and the collection that have them then,
//! or else to the first that get them, and from then on the names are only what people read. So a
//! drop, a rename or a restore changes no grant, and a process that lags cannot apply one to another
//! collection. A grant whose database or collection is dropped is *dormant* until a restore brings
//! that back.

use std::{
    collections::HashSet,
    sync::{Arc, Weak},
};

use holdfast_meta::{Catalog, CatalogSnapshot, LastingId};
use parking_lot::RwLock;

use crate::{
    Privilege,
    model::{Binding, Grant, ObjectType},
    privilege::{ANY, Level},
};

/// The catalog of this process. A log-node has none, and for it no database or collection exists.
#[derive(Clone, Debug, Default)]
pub(crate) struct CatalogLink(Arc<RwLock<Weak<Catalog>>>);

impl CatalogLink {
    pub(crate) fn set(&self, catalog: &Arc<Catalog>) {
        *self.0.write() = Arc::downgrade(catalog);
    }

    pub(crate) fn snapshot(&self) -> Option<Arc<CatalogSnapshot>> {
        let catalog = self.0.read().upgrade()?;
        Some(catalog.snapshot())
    }
}

impl Grant {
    /// Whether the grant is about users or the whole server, whichever database it names.
    pub(crate) fn ignores_database(&self) -> bool {
        self.object_type == ObjectType::User
            || Privilege::of(&self.privilege).is_some_and(|it| it.level() == Level::Cluster)
    }

    /// Whether the grant is about one database, or one collection in it. The others are patterns.
    pub(crate) fn needs_binding(&self) -> bool {
        self.database != ANY && !self.ignores_database()
    }

    /// Whether the grant still goes by a name.
    pub(crate) fn awaits_binding(&self) -> bool {
        self.needs_binding()
            && match self.binding {
                Binding::Unbound => true,
                Binding::Database(_) => self.object_name != ANY,
                Binding::Collection(_) => false,
            }
    }

    /// The binding that the grant has in `catalog`: its own, or that to what has its names.
    pub(crate) fn binding_in(&self, catalog: &CatalogSnapshot) -> Binding {
        if !self.awaits_binding() || self.is_dormant(catalog) {
            return self.binding;
        }
        let Ok(database) = catalog.database(&self.database) else {
            return if self.predates_binding {
                Binding::Database(LastingId::NOTHING)
            } else {
                self.binding
            };
        };
        match catalog.find(database.id, &self.object_name) {
            None if self.predates_binding && self.object_name != ANY => {
                Binding::Collection(LastingId::NOTHING)
            }
            None => Binding::Database(database.lasting_id()),
            Some(meta) if meta.name == self.object_name => Binding::Collection(meta.lasting_id()),
            // A grant on an alias allows nothing, also once a collection has the alias's name.
            Some(_) => Binding::Collection(LastingId::NOTHING),
        }
    }

    /// The grant as it is bound in `catalog`, with today's names unless it is dormant.
    pub(crate) fn bound(&self, catalog: &CatalogSnapshot) -> Self {
        let mut grant = Self {
            binding: self.binding_in(catalog),
            ..self.clone()
        };
        if let Binding::Collection(id) = grant.binding
            && let Some(meta) = catalog.collection_by_lasting_id(id)
            && let Some(database) = catalog.database_by_id(meta.database)
        {
            grant.database.clone_from(&database.name);
            grant.object_name.clone_from(&meta.name);
        }
        grant
    }

    /// Whether the grant is bound to something that does not exist.
    pub(crate) fn is_dormant(&self, catalog: &CatalogSnapshot) -> bool {
        match self.binding {
            Binding::Unbound => false,
            Binding::Database(id) => !catalog
                .database(&self.database)
                .is_ok_and(|found| found.lasting_id() == id),
            Binding::Collection(id) => catalog.collection_by_lasting_id(id).is_none(),
        }
    }
}

/// These grants as they are bound in `catalog`, without repetitions.
pub(crate) fn bound(grants: &[Grant], catalog: &CatalogSnapshot) -> Vec<Grant> {
    let mut seen = HashSet::new();
    let is_new = |grant: &Grant| {
        seen.insert(Grant {
            grantor: String::new(),
            asked_name: String::new(),
            predates_binding: false,
            ..grant.clone()
        })
    };
    let bound = grants.iter().map(|grant| grant.bound(catalog));
    bound.filter(is_new).collect()
}

/// Those of these grants that are not dormant, with today's names. Without a catalog, all of them.
pub(crate) fn in_effect(grants: &[Grant], catalog: Option<&CatalogSnapshot>) -> Vec<Grant> {
    let Some(catalog) = catalog else {
        return grants.to_vec();
    };
    let mut grants = bound(grants, catalog);
    grants.retain(|grant| !grant.is_dormant(catalog));
    grants
}

#[cfg(test)]
mod tests {
    use holdfast_meta::MemoryStore;
    use holdfast_types::Timestamp;

    use super::*;

    #[tokio::test]
    async fn a_grant_that_predates_binding_does_not_wait_for_its_names() {
        let catalog = Catalog::open(Arc::new(MemoryStore::new()), Timestamp(1))
            .await
            .unwrap();
        let stays = |predates_binding, database: &str, object: &str| {
            let grant = Grant {
                privilege: "Search".to_owned(),
                object_type: ObjectType::Collection,
                object_name: object.to_owned(),
                database: database.to_owned(),
                predates_binding,
                ..Grant::default()
            };
            !in_effect(&[grant], Some(&catalog.snapshot())).is_empty()
        };
        for (database, object) in [("default", "gone"), ("gone", "c"), ("gone", ANY)] {
            assert!(stays(false, database, object), "{database}.{object}");
            assert!(!stays(true, database, object), "{database}.{object}");
        }
        assert!(stays(true, "default", ANY));
        assert!(stays(true, ANY, "gone"));
    }
}
