//! The rows of one namespace, as a segment of their own.
//!
//! A **slice** shares the files of its segment, and has a copy of its own rows' deletes. It is made for
//! one read. Every kind of read works on it as on any segment without indexes, so none can see the rows
//! of a neighbour, and none takes time for them.

use std::{ops::Range, sync::Arc};

use holdfast_index::MissingBlocks;
use holdfast_types::{FieldId, Namespace, PkList, schema::TIMESTAMP_FIELD};
use parking_lot::RwLock;

use super::{Core, SealedSegment, scalars::Scalars};
use crate::{
    SegmentError, SegmentStats,
    fields::ReadSchema,
    file::{self, keys::Keys},
    filter::dictionary::Dictionaries,
};

/// Up to this many bytes of the vectors to search are fetched together with the keys of a slice.
const FETCHED_AHEAD_BYTES_MAX: usize = 4 << 20;

impl SealedSegment {
    /// The rows of a namespace, with the deletes so far. `None` if the segment has none of them. If it
    /// has no others, this is the segment itself, with its indexes. `searched` is the vector field that
    /// the read will compare.
    ///
    /// Hits name rows by their numbers in the whole segment. [`Self::find`] and [`Self::fetch`] number
    /// them within the result.
    ///
    /// # Errors
    /// [`SegmentError::Missing`] if the segment is read by ranges.
    pub fn in_namespace(
        self: &Arc<Self>,
        namespace: &Namespace,
        searched: Option<FieldId>,
    ) -> Result<Option<Arc<Self>>, SegmentError> {
        let core = &self.core;
        let rows = core.keys.rows_of_namespace(namespace);
        if rows.is_empty() || rows.len() == self.len() {
            return Ok((!rows.is_empty()).then(|| Arc::clone(self)));
        }
        let vectors = core
            .vectors
            .iter()
            .map(|(field, column)| Ok((*field, column.slice(rows.clone())?)));
        let vectors = vectors.collect::<Result<Vec<_>, SegmentError>>()?;
        let keys = core
            .keys_of_slice(namespace, rows.clone())
            .map_err(|error| {
                // The read needs these blocks next, so fetching them now saves it two rounds.
                error.with_blocks(|missing| {
                    missing.add(
                        core.scalars
                            .blocks_of_row(TIMESTAMP_FIELD, rows.start as u32),
                    );
                    let column = vectors.iter().find(|(field, _)| Some(*field) == searched);
                    let blocks = column.map_or_else(MissingBlocks::default, |(_, it)| it.blocks());
                    if blocks.bytes() <= FETCHED_AHEAD_BYTES_MAX {
                        missing.add(blocks);
                    }
                })
            })?;
        let deletes = core
            .deletes
            .read()
            .of_slice(namespace, rows.clone(), &keys, &core.stats);
        core.resolve_updates(namespace, &rows, &keys);
        let slice = Core {
            id: core.id,
            partition: core.partition,
            read_schema: ReadSchema::new(self.schema()),
            stats: SegmentStats {
                rows: rows.len() as u64,
                pk_min: keys.get(0),
                pk_max: keys.get(rows.len() - 1),
                deleted_rows: deletes.len() as u64,
                times: Vec::new(),
                updates: None,
                saved_bytes: Vec::new(),
                ..core.stats
            },
            vectors,
            keys,
            deletes: RwLock::new(deletes),
            updates: core.updates.slice(rows.start as u32),
            unresolved_updates: Default::default(),
            terms: Default::default(),
            filters: Default::default(),
            dictionaries: Dictionaries::new(rows.len()),
            ranges: Default::default(),
            unexpired: Default::default(),
            files: Arc::clone(&core.files),
            compressed: core.compressed.clone(),
            scalars: Scalars::Slice(Arc::clone(core), rows),
        };
        Ok(Some(Arc::new(Self::new(Arc::new(slice), Vec::new()))))
    }
}

impl Core {
    /// The stored keys of a namespace's rows. Without the Keys file, they are derived from the column
    /// of the client's keys.
    pub(super) fn keys_of_slice(
        &self,
        namespace: &Namespace,
        rows: Range<usize>,
    ) -> Result<Keys, SegmentError> {
        if let Some(keys) = self.keys.slice(rows.clone()) {
            return Ok(keys);
        }
        let schema = self.read_schema.get();
        let column = self
            .scalars
            .column_of_rows(&schema, schema.client_primary().id, rows)?;
        let column = self
            .compressed
            .decompress(schema.client_primary().id, column)?;
        let keys = PkList::from_array(&*column)
            .ok_or_else(|| SegmentError::Internal("rows have no key column".to_owned()))?;
        let bytes = file::keys::write(&namespace.stored_keys(&keys))?;
        Ok(Keys::open("the keys of a namespace", &bytes)?)
    }
}
