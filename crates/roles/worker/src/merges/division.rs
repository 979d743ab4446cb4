//! Prepares and applies the division of a merge's rows by namespace or by vector.

use holdfast_meta::CollectionMeta;
use holdfast_node_api::worker::Division;
use holdfast_scan::Cancel;
use holdfast_segment::{Destination, Merge, SegmentCentroids};
use holdfast_storage::{Manifest, SegmentEntry, Store};
use holdfast_types::{Failure, FieldId, FileRole, Metric, Sector, SegmentId};

/// A job's division, with all that it needs from the catalog and the store.
pub(super) struct Dividing {
    to: Destination,
    own_rows: usize,
    by_vector: Option<(FieldId, Metric)>,
    below: Vec<(Sector, SegmentCentroids)>,
}

impl Dividing {
    /// Prepares to divide the rows of a sector.
    pub(super) async fn prepare(
        store: &Store,
        meta: &CollectionMeta,
        manifest: &Manifest,
        sector: Sector,
        division: &Division,
    ) -> Result<Self, Failure> {
        let by_vector = division.vector_field.map(FieldId).map(|field| {
            let metric = meta.indexes_on(field).find_map(|index| index.metric);
            metric
                .map(|metric| (field, metric))
                .ok_or_else(super::no_longer_listed)
        });
        let mut below = Vec::new();
        for id in &division.segments_below {
            if let Some(entry) = manifest.segment(SegmentId(*id))
                && let Some(file) = entry.file(FileRole::Centroids)
            {
                below.push((
                    entry.sector,
                    holdfast_scan::read_centroids(store, &file.object).await?,
                ));
            }
        }
        Ok(Self {
            to: Destination {
                sector,
                to_children: division.to_children && sector.depth() < Sector::DEPTH_MAX,
                segment_rows: division.segment_rows.max(1) as usize,
            },
            own_rows: division.own_rows as usize,
            by_vector: by_vector.transpose()?,
            below,
        })
    }

    /// Prepares to rewrite one segment in its place, if it has centroids. They are computed again,
    /// because they would otherwise tell about the erased rows.
    pub(super) async fn in_place(
        store: &Store,
        meta: &CollectionMeta,
        source: &SegmentEntry,
    ) -> Result<Option<Self>, Failure> {
        let Some(file) = source.file(FileRole::Centroids) else {
            return Ok(None);
        };
        let old = holdfast_scan::read_centroids(store, &file.object).await?;
        Ok(meta.schema.field_by_id(old.field).map(|field| Self {
            to: Destination {
                sector: source.sector,
                to_children: false,
                segment_rows: usize::MAX,
            },
            own_rows: usize::MAX,
            by_vector: Some((field.id, old.metric)),
            below: Vec::new(),
        }))
    }

    /// Divides the rows. Returns the sector of each new segment, or `None` for a namespace's own.
    pub(super) fn divide(
        &self,
        rows: &mut Merge,
        cancel: &Cancel,
    ) -> Result<Vec<Option<Sector>>, Failure> {
        let Some((field, metric)) = self.by_vector else {
            return Ok(rows.divide_by_namespace(self.to, self.own_rows)?);
        };
        let sectors = rows.divide_by_vector(self.to, field, metric, &self.below, cancel)?;
        Ok(sectors.into_iter().map(Some).collect())
    }
}
