//! What was copied, and what was not, as JSON and as text.

use std::fmt;

use holdfast_types::counted;
use serde::{Serialize, Serializer};

use crate::rows::{Key, list};

/// How many keys of each kind a report names.
pub(crate) const KEYS_MAX: usize = 20;

/// The outcome of a copy.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub(crate) collections: Vec<CollectionReport>,
    /// Properties of databases that were not copied.
    #[serde(flatten)]
    pub(crate) notes: Notes,
    /// Why the copy has stopped before the last collection.
    pub(crate) error: Option<String>,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct CollectionReport {
    pub(crate) database: String,
    pub(crate) collection: String,
    /// Rows that this run has inserted, or with an update also deleted.
    pub(crate) written: u64,
    /// Rows of the target that an update has overwritten, and that it has deleted.
    pub(crate) overwritten: u64,
    pub(crate) deleted: u64,
    pub(crate) comparison: Option<Comparison>,
    /// What was left out or is different, other than rows.
    #[serde(flatten)]
    pub(crate) notes: Notes,
    /// Why the collection is not a verified copy.
    pub(crate) error: Option<String>,
}

impl CollectionReport {
    /// Counts the differences that an update has removed.
    pub(crate) fn count_update(&mut self, updated: &Comparison) {
        self.written += updated.differences();
        self.overwritten += updated.changed.rows;
        self.deleted += updated.extra.rows;
    }
}

/// Remarks about definitions.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Notes {
    #[serde(rename = "notes")]
    all: Vec<String>,
    /// Notes about what should have been copied, but was not.
    not_copied: Vec<String>,
}

impl Notes {
    pub(crate) fn push(&mut self, note: String) {
        self.all.push(note);
    }

    /// Adds a note that fails the command.
    pub(crate) fn fail(&mut self, note: String) {
        self.not_copied.push(note.clone());
        self.all.push(note);
    }
}

/// The result of comparing the rows of source and target.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Comparison {
    pub(crate) source_count: u64,
    pub(crate) target_count: u64,
    /// Rows that have the same hash on both sides, and the sum of those hashes.
    pub(crate) equal: u64,
    #[serde(serialize_with = "hexadecimal")]
    pub(crate) hash: u64,
    /// The sum of the hashes of all rows that were read in the source.
    #[serde(skip)]
    pub(crate) source_hash: u64,
    /// The sum of the hashes of all rows that were read in the target.
    #[serde(skip)]
    pub(crate) target_hash: u64,
    pub(crate) missing: Keys,
    pub(crate) changed: Keys,
    pub(crate) extra: Keys,
    /// Rows of the source that another row of their partition hides.
    pub(crate) duplicates: Keys,
    /// Rows of the source whose key is also in a later partition.
    pub(crate) in_several_partitions: Keys,
    /// The first few namespaces in which rows differ.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) differing_namespaces: Vec<String>,
}

fn hexadecimal<S: Serializer>(hash: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&format!("{hash:016x}"))
}

impl Comparison {
    pub(crate) fn differences(&self) -> u64 {
        self.missing.rows + self.changed.rows + self.extra.rows
    }

    /// Whether no row differs, and the rows that were compared are all that both sides count.
    pub(crate) fn agrees(&self) -> bool {
        let hidden = self.duplicates.rows + self.in_several_partitions.rows;
        self.differences() == 0
            && self.target_count == self.equal
            && self.source_count == self.equal + hidden
    }
}

/// A count of rows, with the first few of their keys.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Keys {
    pub(crate) rows: u64,
    pub(crate) keys: Vec<Key>,
}

impl Keys {
    pub(crate) fn add(&mut self, keys: Vec<Key>) {
        self.rows += keys.len() as u64;
        self.keys.extend(keys);
        self.keys.truncate(KEYS_MAX);
    }
}

impl Report {
    /// Checks that every collection is a verified copy.
    ///
    /// # Errors
    /// Says how many collections are not verified, how many definitions differ, or why the copy
    /// stopped.
    pub fn outcome(&self) -> anyhow::Result<()> {
        if let Some(error) = &self.error {
            anyhow::bail!("{error}: run the command again to resume");
        }
        let failed = self.collections.iter().filter(|c| c.error.is_some());
        let failed = failed.count();
        let all = self.collections.len();
        anyhow::ensure!(
            failed == 0,
            "{failed} of {all} collections are not verified copies"
        );
        let notes = self
            .collections
            .iter()
            .map(|c| &c.notes)
            .chain([&self.notes]);
        let count: usize = notes.map(|notes| notes.not_copied.len()).sum();
        anyhow::ensure!(
            count == 0,
            "all rows are verified, but {count} of the indexes, aliases, functions and properties are not as in the source: the report names them"
        );
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for collection in &self.collections {
            write!(f, "{collection}")?;
        }
        if self.collections.is_empty() && self.error.is_none() {
            writeln!(f, "the source shows no collections to this user")?;
        }
        for note in &self.notes.all {
            writeln!(f, "{note}")?;
        }
        writeln!(
            f,
            "users, roles, resource groups and file resources are not copied"
        )
    }
}

impl fmt::Display for CollectionReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}: ", self.database, self.collection)?;
        if let Some(error) = &self.error {
            writeln!(f, "FAILED: {error}")?;
        } else if let Some(Comparison { equal, hash, .. }) = &self.comparison {
            let written = self.written;
            writeln!(
                f,
                "{} verified, hash {hash:016x}, {written} written",
                counted(equal, "row")
            )?;
        }
        if self.overwritten + self.deleted > 0 {
            let overwritten = counted(self.overwritten, "row");
            let deleted = self.deleted;
            writeln!(
                f,
                "  the update has overwritten {overwritten} of the target, and deleted {deleted}"
            )?;
        }
        if let Some(found) = &self.comparison {
            for (keys, what) in [
                (&found.missing, "missing in the target"),
                (&found.changed, "different in the target"),
                (&found.extra, "only in the target"),
                (&found.duplicates, "left out as duplicates of a key"),
                (
                    &found.in_several_partitions,
                    "left out because a later partition has their key",
                ),
            ] {
                if keys.rows > 0 {
                    let named = list(&keys.keys);
                    writeln!(f, "  rows {what}: {}; first keys: {named}", keys.rows)?;
                }
            }
            if !found.differing_namespaces.is_empty() {
                let named = &found.differing_namespaces;
                writeln!(f, "  first namespaces that differ: {named:?}")?;
            }
        }
        self.notes
            .all
            .iter()
            .try_for_each(|note| writeln!(f, "  {note}"))
    }
}
