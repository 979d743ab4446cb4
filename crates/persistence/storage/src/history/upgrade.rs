//! Builds the inventory for changes that were recorded by a release that kept no inventory.

use holdfast_meta::{CatalogSnapshot, Definition, Txn, catalog::inventory::RecordedChange};
use holdfast_types::{Code, Coded, Timestamp};

use super::{Entry, History, Kind, Listing, Subject};
use crate::manifests::LoadError;

impl History {
    /// Adds an inventory key for each change that led to `catalog` and has none. Returns the number
    /// of keys added.
    ///
    /// # Errors
    /// A store is unreachable. It can be repeated.
    pub async fn build_inventory(&self, catalog: &CatalogSnapshot) -> Result<usize, LoadError> {
        let (listing, inventory) = self.list_expected().await?;
        let begin = listing.oldest_base().map_or(Timestamp::MAX, |base| base.ts);
        let lacks_key = |subject, ts: Timestamp| {
            let is_dated = listing.gap_at(Timestamp(ts.0.saturating_sub(1))).is_none();
            is_dated
                && begin < ts
                && ts <= catalog.last_change()
                && inventory.get(subject, ts).is_none()
        };
        let mut txn = Txn::new();
        for (subject, _) in Vec::from_iter(listing.changed()) {
            if !listing
                .changes(subject, begin)
                .any(|ts| lacks_key(subject, ts))
            {
                continue;
            }
            for change in self.committed(&listing, catalog, subject).await? {
                if lacks_key(subject, change.ts) {
                    txn = change.add_to(txn);
                }
            }
        }
        let count = txn.puts.len();
        self.commit(txn).await?;
        Ok(count)
    }

    /// Returns the changes of `subject` that took effect, newest first, back to the latest missing
    /// or damaged one. Readers detect that loss by themselves, but only while no earlier change has
    /// an inventory key.
    async fn committed(
        &self,
        listing: &Listing,
        catalog: &CatalogSnapshot,
        subject: Subject,
    ) -> Result<Vec<RecordedChange>, LoadError> {
        let mut after = match subject {
            Subject::Database(id) => catalog
                .database_by_id(id)
                .map(|it| Definition::Database((**it).clone())),
            Subject::Collection(id) => catalog
                .collection(id)
                .map(|it| Definition::Collection(Box::new((**it).clone()))),
        };
        let mut changes = Vec::new();
        let mut left = Vec::from_iter(listing.changes(subject, Timestamp::ZERO));
        while let Some(ts) = left.pop() {
            let collection = after.as_ref().and_then(Definition::collection);
            if collection.is_some_and(|it| it.redefined > ts) {
                break;
            }
            let before = match self.definition_before(subject, ts).await {
                Err(error) if error.code() == Code::Corrupt => break,
                read => read?,
            };
            // A transaction that has failed leaves an object here, but none in the second bucket.
            if before != after
                && let Some(mut change) = RecordedChange::new(ts, before.as_ref(), after.as_ref())
            {
                if let Some(id) = change.collection.filter(|_| change.is_creation) {
                    let kind = Kind::Base(Some(id));
                    change.has_base = listing.bases_of(id, ts).contains(&Entry { ts, kind });
                }
                changes.push(change);
            }
            after = before;
        }
        Ok(changes)
    }
}
