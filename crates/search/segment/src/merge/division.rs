//! Divides the rows of a merge by their namespaces or their vectors.

use std::collections::BTreeMap;

use arrow_array::cast::AsArray;
use holdfast_index::{Cancel, Centroids, Clustering, VectorAddress};
use holdfast_types::{
    FieldId, Metric, Sector,
    namespace::{hash_of_name, name_of_key},
};

use super::Merge;
use crate::{
    SegmentCentroids, SegmentError,
    write::{self, SourceRow},
};

/// Number of centroids that stand for the vectors of a segment.
const CENTROIDS_PER_SEGMENT: usize = 16;

/// Where a merge places its rows.
#[derive(Clone, Copy, Debug)]
pub struct Destination {
    /// The sector of the sources.
    pub sector: Sector,
    /// Whether the rows move to the sector's children. Otherwise they stay in the sector.
    pub to_children: bool,
    /// About the most rows of a new segment, at least 1.
    pub segment_rows: usize,
}

impl Merge {
    /// Divides the rows between namespaces, and returns the sector of each new segment. A namespace
    /// with `own_rows` live rows gets segments of its own, which have no sector.
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] if the collection has no namespaces.
    pub fn divide_by_namespace(
        &mut self,
        to: Destination,
        own_rows: usize,
    ) -> Result<Vec<Option<Sector>>, SegmentError> {
        let rows = std::mem::take(&mut self.parts).concat();
        let keys = write::column_parts(&self.schema, &self.sources, self.schema.primary().id)?;
        let names: Option<Vec<&str>> = write::addresses(&self.sources, &rows)
            .into_iter()
            .map(|(part, row)| name_of_key(keys[part].as_string_opt::<i32>()?.value(row)))
            .collect();
        let names = names
            .ok_or_else(|| SegmentError::Invalid("the collection has no namespaces".to_owned()))?;

        let mut sectors = Vec::new();
        let mut shared: BTreeMap<Sector, Vec<&[SourceRow]>> = BTreeMap::new();
        let mut rest = &rows[..];
        for name in names.chunk_by(|a, b| a == b) {
            let own;
            (own, rest) = rest.split_at(name.len());
            if own.iter().filter(|row| row.deleted.is_none()).count() >= own_rows {
                // Each of several parts must be large enough to count as the namespace's own.
                let count = own
                    .len()
                    .div_ceil(to.segment_rows)
                    .min(own.len() / own_rows.max(1));
                for part in 0..count {
                    self.parts.push(
                        own[part * own.len() / count..(part + 1) * own.len() / count].to_vec(),
                    );
                    sectors.push(None);
                }
            } else {
                let child = to
                    .sector
                    .child_towards(Sector::of_hash(hash_of_name(name[0].as_bytes())));
                let sector = child.filter(|_| to.to_children).unwrap_or(to.sector);
                shared.entry(sector).or_default().push(own);
            }
        }
        for (sector, namespaces) in shared {
            let total: usize = namespaces.iter().map(|rows| rows.len()).sum();
            let part_rows = total.div_ceil(total.div_ceil(to.segment_rows));
            let mut namespaces = namespaces.into_iter();
            while let Some(first) = namespaces.next() {
                let mut part = first.to_vec();
                while part.len() < part_rows
                    && let Some(next) = namespaces.next()
                {
                    part.extend_from_slice(next);
                }
                self.parts.push(part);
                sectors.push(Some(sector));
            }
        }
        Ok(sectors)
    }

    /// Divides the rows into clusters of similar vectors, gives each new segment its centroids, and
    /// returns the sector of each. Runs on the current rayon pool.
    ///
    /// `below` has the centroids of segments below the sector, each with its sector. A row that moves
    /// goes to the child that has the nearest of them. Without any, the children are new clusters.
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] if the field has no dense vectors; [`SegmentError::Cancelled`].
    pub fn divide_by_vector(
        &mut self,
        to: Destination,
        field: FieldId,
        metric: Metric,
        below: &[(Sector, SegmentCentroids)],
        cancel: &Cancel,
    ) -> Result<Vec<Sector>, SegmentError> {
        let not_dense = || SegmentError::Invalid(format!("field {field} has no dense vectors"));
        let place = self
            .schema
            .vectors()
            .position(|it| it.id == field && it.data_type.is_dense_vector());
        let place = place.ok_or_else(not_dense)?;
        // The source of a merge has one column for each field.
        let columns: Vec<_> = self
            .sources
            .iter()
            .map(|source| &source.vectors[place][0].1)
            .collect();
        let data = columns
            .iter()
            .map(|column| column.data())
            .collect::<Result<Vec<_>, _>>()?;
        let clustering = Clustering::new(&data, metric, cancel).ok_or_else(not_dense)?;
        let address =
            |row: &SourceRow| Some((row.source, columns[row.source as usize].position(row.row)?));
        let addresses = |rows: &[SourceRow]| {
            rows.iter()
                .filter_map(address)
                .collect::<Vec<VectorAddress>>()
        };

        let rows = std::mem::take(&mut self.parts).concat();
        let mut by_sector = BTreeMap::new();
        if to.to_children {
            let (centroids, mut children) =
                centroids_below(to.sector, below, (field, metric), data[0].dim());
            let chosen = if children.is_empty() {
                children = (0..Sector::CHILDREN)
                    .map(|it| to.sector.child(it))
                    .collect();
                clustering.divide(&addresses(&rows), Sector::CHILDREN)?
            } else {
                clustering.nearest(&addresses(&rows), &centroids)?
            };
            by_sector = group(&rows, |row| address(row).is_some(), chosen, &children);
        } else {
            by_sector.insert(to.sector, rows);
        }

        let mut sectors = Vec::new();

        for (sector, rows) in by_sector {
            let numbers: Vec<usize> = (0..rows.len().div_ceil(to.segment_rows)).collect();
            let chosen = clustering.divide(&addresses(&rows), numbers.len())?;
            for part in group(&rows, |row| address(row).is_some(), chosen, &numbers).into_values() {
                let centroids = clustering.centroids(&addresses(&part), CENTROIDS_PER_SEGMENT)?;
                self.centroids.push(
                    SegmentCentroids {
                        field,
                        metric,
                        centroids,
                    }
                    .write()?,
                );
                self.parts.push(part);
                sectors.push(sector);
            }
        }
        Ok(sectors)
    }
}

/// Joins the centroids that were computed for this field and metric. Also returns, for each centroid,
/// the child of `sector` below which it lies.
fn centroids_below(
    sector: Sector,
    below: &[(Sector, SegmentCentroids)],
    wanted: (FieldId, Metric),
    dim: usize,
) -> (Centroids, Vec<Sector>) {
    let mut values = Vec::new();
    let mut children = Vec::new();
    for (of_segment, file) in below {
        if let Some(child) = sector.child_towards(*of_segment)
            && (file.field, file.metric) == wanted
            && file.centroids.dim == dim
        {
            values.extend_from_slice(&file.centroids.values);
            children.resize(values.len() / dim, child);
        }
    }
    (Centroids { dim, values }, children)
}

/// Groups rows, keeping their order. `chosen` has a position in `groups` for each row with a vector.
/// The other rows are spread evenly.
fn group<G: Copy + Ord>(
    rows: &[SourceRow],
    has_vector: impl Fn(&SourceRow) -> bool,
    chosen: Vec<usize>,
    groups: &[G],
) -> BTreeMap<G, Vec<SourceRow>> {
    let mut chosen = chosen.into_iter();
    let mut in_turn = (0..groups.len()).cycle();
    let mut grouped: BTreeMap<G, Vec<SourceRow>> = BTreeMap::new();
    for row in rows {
        let at = if has_vector(row) {
            chosen.next()
        } else {
            in_turn.next()
        };
        grouped
            .entry(groups[at.unwrap_or(0)])
            .or_default()
            .push(*row);
    }
    grouped
}
