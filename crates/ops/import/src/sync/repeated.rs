//! Leaves out of a plain import the rows that are stored as the files have them.

use std::collections::HashMap;

use holdfast_client::server::Refused;
use holdfast_copy::Key;
use holdfast_proto::milvus::schema::FieldData;
use holdfast_row_files::Piece;
use holdfast_types::{CollectionSchema, Zone};

use super::{
    stored::Place,
    values::{Compared, take_rows},
};
use crate::lacking::Lacking;

/// Compares the pieces of an import with the stored rows that have their keys.
pub(crate) struct Repeated<'a> {
    place: Place<'a>,
    compared: Compared<'a>,
}

impl<'a> Repeated<'a> {
    /// Rows that differ only in what is `ignored` count as equal.
    pub(crate) fn new(
        place: Place<'a>,
        schema: &'a CollectionSchema,
        zone: &'a Zone,
        ignored: &'a Lacking,
    ) -> Self {
        let compared = Compared::new(schema, zone, ignored);
        Self { place, compared }
    }

    /// The positions of those rows of a piece with keys that are not stored as they are, and how many of
    /// them are stored with other values.
    pub(crate) async fn differing(&self, piece: &Piece) -> anyhow::Result<(Vec<u32>, u64)> {
        let compared = &self.compared;
        let keys = compared.keys(&piece.columns)?;
        let mut stored = self.stored(&keys).await?;
        if stored.is_empty() {
            return Ok((Vec::from_iter(0..piece.rows), 0));
        }
        let arrays = compared.arrays(piece.columns.clone(), keys.len())?;
        let digests = compared.digests(&compared.columns(&arrays, |_| true)?, keys.len())?;
        let mut differing = Vec::new();
        let mut overwritten = 0;
        for (row, (key, new)) in (0..).zip(keys.iter().zip(digests)) {
            // A later row with this key is compared with this one, which it would find stored.
            let old = stored.insert(key.clone(), new.values);
            if old != Some(new.values) {
                differing.push(row);
                overwritten += u64::from(old.is_some());
            }
        }
        Ok((differing, overwritten))
    }

    /// A hash of the values of each of these keys that is known to have a row.
    async fn stored(&self, keys: &[Key]) -> anyhow::Result<HashMap<Key, u64>> {
        let stored = match self.place.digests(&self.compared, keys).await {
            // The user may not be allowed to read. Writing the rows again gives the same result.
            Err(error) if error.is::<Refused>() => Vec::new(),
            stored => stored?,
        };
        Ok(stored
            .into_iter()
            .map(|(key, it)| (key, it.values))
            .collect())
    }
}

/// The columns of some rows of a piece, without the fields that the files lack.
pub(crate) fn select_rows(
    schema: &CollectionSchema,
    zone: &Zone,
    lacking: &Lacking,
    piece: &Piece,
    rows: &[u32],
) -> anyhow::Result<Vec<FieldData>> {
    let compared = Compared::new(schema, zone, lacking);
    let arrays = compared.arrays(piece.columns.clone(), piece.rows as usize)?;
    compared.columns(&take_rows(&arrays, rows)?, |_| true)
}
