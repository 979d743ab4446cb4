//! Applies updates to a sealed segment.

use std::{collections::HashMap, ops::Range, sync::Arc};

use holdfast_types::{Namespace, Pk, namespace::name_of_key};
use parking_lot::Mutex;

use super::{Core, SealedSegment};
use crate::{SegmentError, Updates, error::all, file::keys::Keys, updates::UpdatedRows};

/// Some of a batch of updates, by their positions in it.
type Selected = (Arc<Updates>, Vec<usize>);

/// The updates of a segment whose keys were not read, by namespace. A read of a namespace has its
/// keys, and finds the rows of its updates.
#[derive(Debug, Default)]
pub(super) struct UnresolvedUpdates(Mutex<Unresolved>);

#[derive(Debug, Default)]
struct Unresolved {
    by_namespace: HashMap<Box<str>, Vec<Selected>>,
    /// The namespaces' shares of the memory of the batches, in bytes.
    bytes: usize,
}

impl UnresolvedUpdates {
    pub(super) fn bytes(&self) -> usize {
        self.0.lock().bytes
    }
}

fn share_of((updates, positions): &Selected) -> usize {
    updates.bytes() as usize / updates.keys().len() * positions.len() + size_of_val(&**positions)
}

impl SealedSegment {
    /// Applies the updates of the keys that have a row here. Repeating an update has no effect, and
    /// neither has one that the segment's files have already.
    pub fn update(&self, updates: &Arc<Updates>) {
        let core = &self.core;
        if !updates.overlaps(&core.stats.pk_min, &core.stats.pk_max) {
            return;
        }
        let Some(namespaces) = core.keys.only_namespaces() else {
            let mut targets = updates.targets_in(&core.keys, core.stats.max_ts);
            if !targets.is_empty() {
                let deletes = core.deletes.read();
                targets.retain(|(position, row)| {
                    deletes
                        .deleted(*row)
                        .is_none_or(|ts| ts > updates.timestamp(*position))
                });
            }
            return core.updates.add(updates, &targets);
        };

        let mut positions: HashMap<&str, Vec<usize>> = HashMap::new();
        for (position, key) in updates.keys().iter().enumerate() {
            if let Pk::Str(key) = key
                && let Some(name) = name_of_key(key)
                && updates.timestamp(position) > core.stats.max_ts
            {
                positions.entry(name).or_default().push(position);
            }
        }
        positions.retain(|name, _| !namespaces.rows(name).is_empty());
        let mut unresolved = core.unresolved_updates.0.lock();
        for (name, positions) in positions {
            let selected = (Arc::clone(updates), positions);
            unresolved.bytes += share_of(&selected);
            unresolved
                .by_namespace
                .entry(name.into())
                .or_default()
                .push(selected);
        }
    }

    pub(crate) fn updates(&self) -> &UpdatedRows {
        &self.core.updates
    }
}

impl Core {
    /// Applies the unresolved updates of a namespace, which has these rows and keys.
    pub(super) fn resolve_updates(&self, namespace: &Namespace, rows: &Range<usize>, keys: &Keys) {
        // The lock is held to the end, so that no other read goes on without these updates.
        let mut unresolved = self.unresolved_updates.0.lock();
        for selected in unresolved
            .by_namespace
            .remove(namespace.name())
            .unwrap_or_default()
        {
            unresolved.bytes -= share_of(&selected);
            let (updates, positions) = selected;
            let targets = positions.into_iter().filter_map(|position| {
                let newest = keys.rows(&updates.keys()[position]).next_back()?;
                Some((position, (rows.start + newest) as u32))
            });
            self.updates.add(&updates, &Vec::from_iter(targets));
        }
    }

    /// Applies the unresolved updates of the namespaces of these rows.
    pub(super) fn resolve_updates_of(&self, rows: &[u32]) -> Result<(), SegmentError> {
        let Some(namespaces) = self.keys.only_namespaces() else {
            return Ok(());
        };
        let names = rows
            .iter()
            .filter_map(|row| namespaces.name_of_row(*row as usize));
        let mut names = Vec::from_iter(names);
        names.sort_unstable();
        names.dedup();
        let unresolved = self.unresolved_updates.0.lock();
        names.retain(|name| unresolved.by_namespace.contains_key(*name));
        drop(unresolved);

        all(names.into_iter().map(|name| {
            let namespace = Namespace::new(name).map_err(|e| SegmentError::Internal(e.message))?;
            let rows = namespaces.rows(name);
            let keys = self.keys_of_slice(&namespace, rows.clone())?;
            self.resolve_updates(&namespace, &rows, &keys);
            Ok(())
        }))?;
        Ok(())
    }
}
