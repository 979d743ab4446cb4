//! Verifies single files of the archive, and writes them again.

use std::ops::RangeInclusive;

use holdfast_types::Lsn;

use super::{Archive, ArchivedRecord, Listing, filter::is_placeholder, listing::File, names::Kind};
use crate::StorageError;

/// A file of records.
#[derive(Clone, Copy, Debug)]
pub struct ArchivedFile(File);

impl ArchivedFile {
    /// The name of the file's object.
    #[must_use]
    pub fn name(&self) -> String {
        self.0.name.to_string()
    }

    /// The file's size in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.0.size
    }

    /// The positions of the file's records.
    #[must_use]
    pub fn positions(&self) -> RangeInclusive<Lsn> {
        self.0.first..=self.0.last
    }
}

impl Listing {
    /// Returns the listing with filtered files treated as readable instead of as gaps.
    #[must_use]
    pub fn with_filtered(mut self) -> Self {
        let filtered = std::mem::take(&mut self.filtered);
        self.add(filtered);
        self
    }

    /// The files that readers use.
    #[must_use]
    pub fn files_in_use(&self) -> Vec<ArchivedFile> {
        self.files
            .iter()
            .chain(&self.filtered)
            .copied()
            .map(ArchivedFile)
            .collect()
    }
}

impl Archive {
    /// Reads and checks one file, and returns its records.
    ///
    /// # Errors
    /// The file is missing or damaged, or the store is unreachable.
    pub async fn verify(&self, file: ArchivedFile) -> Result<Vec<ArchivedRecord>, StorageError> {
        self.read_file(file.0).await
    }

    /// Replaces a damaged file.
    ///
    /// # Errors
    /// `records` do not match the file's positions, or the store fails.
    pub async fn rewrite(
        &self,
        file: ArchivedFile,
        records: Vec<ArchivedRecord>,
    ) -> Result<(), StorageError> {
        let name = file.0.name;
        let positions = records.iter().map(|record| record.lsn.0);
        let is_whole = positions.eq(file.0.first.0..=file.0.last.0);
        let (Kind::Records { start, last, .. } | Kind::Filtered { start, last, .. }, true) =
            (name.kind, is_whole)
        else {
            return Err(StorageError::damaged(
                &name,
                "other records can't replace it",
            ));
        };
        let of_timeline = Self {
            timeline: name.timeline,
            ..self.clone()
        };
        let is_filtered = records.iter().any(|it| is_placeholder(&it.payload));
        of_timeline.put_into(start, records).await?;
        // The new file has another name if the old one had records after a fork, or if only one is filtered.
        if last != file.0.last || is_filtered != matches!(name.kind, Kind::Filtered { .. }) {
            self.store.delete_named(&file.name()).await?;
        }
        Ok(())
    }
}
