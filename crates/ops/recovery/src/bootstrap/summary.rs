//! What the collections contain after a bootstrap.

use std::{collections::BTreeMap, time::Duration};

use holdfast_runtime::{Clock, SystemClock};
use holdfast_storage::mirror::bootstrap::{Completeness, Outcome, Recovered};
use holdfast_types::Timestamp;

/// The result of a bootstrap from an object store.
#[derive(Clone, Debug)]
pub struct Summary {
    /// How complete each collection is, by `database.collection`.
    pub collections: BTreeMap<String, Completeness>,
    /// See [`Recovered::lacks_definitions`].
    pub lacks_definitions: bool,
    /// One sentence for each collection or change of definitions that may be incomplete.
    pub losses: Vec<String>,
    /// Whether records that may be needed are missing or damaged in the archive.
    pub has_gap: bool,
    /// Whether objects of the history are missing or damaged.
    pub has_damaged_history: bool,
    /// See [`Outcome::shorter_window`].
    pub shorter_window: Option<Timestamp>,
    /// One sentence for each database whose root key is missing or wrong.
    pub locked: Vec<String>,
}

impl Summary {
    pub(crate) fn new(recovered: &Recovered, outcome: Outcome) -> Self {
        let losses = recovered.losses(&outcome);
        Self {
            lacks_definitions: recovered.lacks_definitions(),
            shorter_window: outcome.shorter_window,
            losses: losses.into_iter().map(|it| it.text).collect(),
            has_gap: !outcome.gaps.is_empty(),
            has_damaged_history: !outcome.damaged_entries.is_empty(),
            collections: outcome.collections,
            locked: Vec::new(),
        }
    }

    /// Checks that nothing but the latest writes is missing, for a server with this recovery
    /// window.
    ///
    /// # Errors
    /// The store lacks files, definitions, records or history, or a database is locked.
    pub fn verdict(&self, window: Duration) -> anyhow::Result<()> {
        let all = self.collections.iter();
        let damaged = all.filter(|(_, has)| matches!(has, Completeness::Damaged { .. }));
        let damaged: Vec<&str> = damaged.map(|(name, _)| name.as_str()).collect();
        anyhow::ensure!(
            damaged.is_empty(),
            "these collections can't be opened, all others are served: {}",
            damaged.join(", ")
        );
        let all = self.collections.iter();
        let earlier = all.filter(|(_, has)| {
            matches!(
                has,
                Completeness::UpTo {
                    problem: Some(_),
                    ..
                }
            )
        });
        let earlier: Vec<&str> = earlier.map(|(name, _)| name.as_str()).collect();
        anyhow::ensure!(
            earlier.is_empty(),
            "objects are missing or damaged: all collections are served, but these went back to an earlier state: {}",
            earlier.join(", ")
        );
        anyhow::ensure!(
            !self.lacks_definitions,
            "catalog/ lacks schema changes: the collections that it has are served, and the report says what is missing"
        );
        anyhow::ensure!(
            !self.has_gap,
            "the archive has a gap, so more than the last writes may be missing: all collections are served, and the report \
             says up to when each is complete"
        );
        anyhow::ensure!(
            !self.has_damaged_history,
            "the history is incomplete: all collections are served, but the moments that need those objects are refused"
        );
        // What has expired may have been deleted while the store was copied.
        let start = Timestamp::from_unix_ms(SystemClock::new().unix_ms_ago(window));
        anyhow::ensure!(
            window.is_zero() || self.shorter_window.is_none_or(|begin| begin <= start),
            "the history lacks its beginning: all collections are served, but earlier moments are refused"
        );
        anyhow::ensure!(
            self.locked.is_empty(),
            "{}. The bootstrap is done and need not be repeated: give the server the right keys in [encryption]",
            self.locked.join("; ")
        );
        Ok(())
    }
}
