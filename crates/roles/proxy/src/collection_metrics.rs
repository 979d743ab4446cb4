//! Metrics by collection.
//!
//! These metrics are kept apart from the process's recorder, which never forgets a series. They are
//! stored by collection id, and get the name when scraped, so they follow a rename and end with a
//! drop.
//!
//! | module   | what it knows                                 |
//! |----------|-----------------------------------------------|
//! | `calls`  | what is recorded for a read or a write        |
//! | `series` | the values of one collection, and their text  |

mod calls;
mod series;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use holdfast_meta::CatalogSnapshot;
use holdfast_types::CollectionId;
use metrics::{gauge, with_local_recorder};
use parking_lot::RwLock;

pub(crate) use self::calls::CollectionCall;
use self::{calls::Calls, series::Series};
use crate::Proxy;

/// Name of the database and the collection in the series that are shared beyond the limit.
const OTHERS: &str = "*";
/// While the limit is reached, a collection that has been idle for this long makes room for another.
const IDLE_MAX: Duration = Duration::from_secs(600);

/// The metrics of a limited number of collections, and those of all others together.
pub(crate) struct CollectionMetrics {
    collections_max: usize,
    /// The metrics of each collection, with the time at which a scrape last found them in use.
    named: RwLock<HashMap<CollectionId, (Arc<Slot>, Duration)>>,
    others: Arc<Slot>,
}

#[derive(Default)]
struct Slot {
    series: Series,
    calls: Calls,
    /// Whether something was recorded since the last scrape.
    is_used: AtomicBool,
}

impl CollectionMetrics {
    pub(crate) fn new(collections_max: usize) -> Self {
        Self {
            collections_max,
            named: RwLock::default(),
            others: Arc::default(),
        }
    }

    /// Attributes the metrics that `recording` records to a collection, by its public id.
    pub(crate) fn record<T>(&self, collection: CollectionId, recording: impl FnOnce() -> T) -> T {
        with_local_recorder(&self.slot(collection).series, recording)
    }

    fn slot(&self, collection: CollectionId) -> Arc<Slot> {
        let used = |slot: &Arc<Slot>| {
            slot.is_used.store(true, Relaxed);
            Arc::clone(slot)
        };
        let find = |named: &HashMap<CollectionId, (Arc<Slot>, Duration)>| {
            let own = named.get(&collection).map(|(slot, _)| slot);
            let shared = (named.len() >= self.collections_max).then_some(&self.others);
            own.or(shared).map(used)
        };
        if let Some(slot) = find(&self.named.read()) {
            return slot;
        }
        let mut named = self.named.write();
        find(&named).unwrap_or_else(|| used(&named.entry(collection).or_default().0))
    }

    /// Forgets dropped collections, and idle ones if others need their place. Returns the rest.
    fn prune(
        &self,
        exists: impl Fn(CollectionId) -> bool,
        now: Duration,
    ) -> BTreeMap<CollectionId, Arc<Slot>> {
        let is_crowded = self.others.is_used.swap(false, Relaxed);
        let mut named = self.named.write();
        named.retain(|id, (slot, used_at)| {
            if slot.is_used.swap(false, Relaxed) {
                *used_at = now;
            }
            exists(*id) && (!is_crowded || now.saturating_sub(*used_at) < IDLE_MAX)
        });
        named
            .iter()
            .map(|(id, (slot, _))| (*id, Arc::clone(slot)))
            .collect()
    }
}

impl Proxy {
    /// The samples of each metric by collection, as lines of Prometheus's text format. A collection
    /// is left out unless `is_visible` for its database and name. `stored` has the bytes and rows of
    /// collections, if this process has measured them.
    #[must_use]
    pub fn collection_samples(
        &self,
        stored: BTreeMap<CollectionId, (u64, u64)>,
        is_visible: &dyn Fn(&str, &str) -> bool,
    ) -> BTreeMap<String, String> {
        let metrics = &self.collection_metrics;
        // Take a new snapshot each time, because an older one would lack a collection created in
        // between.
        let exists = |id| names(&self.snapshot(), id).is_some();
        let named = metrics.prune(exists, self.clock.monotonic());
        let snapshot = self.snapshot();
        let mut samples = BTreeMap::new();
        for (id, slot) in named {
            if let Some(names) = names(&snapshot, id).filter(|it| is_visible(it.0, it.1)) {
                slot.series.write_totals(names, &mut samples);
                slot.series.write_gauges(names, &mut samples);
            }
        }
        // Gauges are omitted, because one that several collections set would be meaningless.
        metrics
            .others
            .series
            .write_totals((OTHERS, OTHERS), &mut samples);

        let stored = stored.into_iter();
        let mut stored =
            Vec::from_iter(stored.filter_map(|(id, size)| Some((size, names(&snapshot, id)?))));
        stored.sort_unstable();
        let (rest, largest) = stored.split_at(stored.len().saturating_sub(metrics.collections_max));
        let rest = rest
            .iter()
            .map(|it| it.0)
            .reduce(|a, b| (a.0 + b.0, a.1 + b.1));
        let largest = largest
            .iter()
            .copied()
            .filter(|(_, it)| is_visible(it.0, it.1));
        for ((bytes, rows), names) in largest.chain(rest.map(|size| (size, (OTHERS, OTHERS)))) {
            let series = Series::default();
            with_local_recorder(&series, || {
                gauge!("holdfast_collection_stored_bytes").set(bytes as f64);
                gauge!("holdfast_collection_stored_rows").set(rows as f64);
            });
            series.write_gauges(names, &mut samples);
        }
        samples
    }
}

/// The database and the name of the collection with this public id.
fn names(snapshot: &CatalogSnapshot, id: CollectionId) -> Option<(&str, &str)> {
    let collection = snapshot.collection(id).filter(|it| it.moment.is_none())?;
    let database = snapshot.database_by_id(collection.database)?;
    Some((&database.name, &collection.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_collection_keeps_its_series_until_another_needs_them() {
        let metrics = CollectionMetrics::new(2);
        let scrape = |used: &[i64], now| {
            for id in used {
                metrics.record(CollectionId(*id), || ());
            }
            Vec::from_iter(metrics.prune(|_| true, now).into_keys().map(|id| id.0))
        };
        assert_eq!(scrape(&[1, 2, 3], IDLE_MAX), [1, 2]);
        assert_eq!(scrape(&[1], 3 * IDLE_MAX), [1, 2]);
        assert_eq!(scrape(&[3], 3 * IDLE_MAX), [1]);
        assert_eq!(scrape(&[3], 3 * IDLE_MAX), [1, 3]);
    }
}
