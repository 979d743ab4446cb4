//! Reserves disk quota for what imports have yet to store, so that concurrent imports can't claim
//! the same space. One process runs all imports.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use holdfast_meta::CollectionMeta;
use holdfast_types::Failure;
use parking_lot::Mutex;

use super::{Limiter, Scope, Tenant};

#[derive(Default)]
pub(super) struct Reservations(Mutex<Vec<([Scope; 2], Weak<AtomicU64>)>>);

/// Bytes that count against the quotas of other imports, until this is dropped.
pub struct DiskReservation(Arc<AtomicU64>);

impl DiskReservation {
    /// Reduces the reservation to `bytes`, once the rest is stored and so shows up in measurements.
    pub fn shrink_to(&self, bytes: u64) {
        self.0.store(bytes, Relaxed);
    }
}

impl Limiter {
    /// Reserves room for rows in the partition of this name.
    ///
    /// # Errors
    /// The rows would exceed a quota.
    pub async fn reserve_disk(
        self: &Arc<Self>,
        collection: &CollectionMeta,
        partition: &str,
        bytes: u64,
    ) -> Result<DiskReservation, Failure> {
        let reservation = DiskReservation(Arc::new(AtomicU64::new(bytes)));
        let scopes = [
            Scope::Database(collection.database),
            Scope::Collection(collection.id),
        ];
        // Read the reservations before measuring, so that rows which are stored in between are not
        // missed.
        let [in_database, in_collection] = {
            let mut all = self.reservations.0.lock();
            all.retain(|(_, bytes)| bytes.strong_count() > 0);
            all.push((scopes, Arc::downgrade(&reservation.0)));
            scopes.map(|scope| {
                let within = all.iter().filter(|(scopes, _)| scopes.contains(&scope));
                within
                    .filter_map(|(_, bytes)| Some(bytes.upgrade()?.load(Relaxed)))
                    .sum()
            })
        };
        if let Some(tenant) = Tenant::of(self, collection).filter(|_| bytes > 0) {
            let coming = Coming {
                in_database,
                in_collection,
                in_partition: bytes,
            };
            tenant.check_room(partition, coming).await?;
        }
        Ok(reservation)
    }
}

/// Bytes that are not stored yet.
#[derive(Clone, Copy, Default)]
pub(super) struct Coming {
    pub(super) in_database: u64,
    pub(super) in_collection: u64,
    pub(super) in_partition: u64,
}
