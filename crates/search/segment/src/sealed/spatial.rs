//! Builds the R-tree of a geometry field, and finds with it the rows that a filter has to look at.

use arrow_array::BinaryArray;
use holdfast_expr::Predicate;
use holdfast_geometry::Bounds;
use holdfast_index::{BitSet, Cancel};
use holdfast_types::FieldId;

use super::SealedSegment;
use crate::{
    SegmentError,
    fields::{column, downcast},
    filter::spatial::stored_geometry,
};

impl SealedSegment {
    /// Returns the rows with a non-empty geometry, and their bounding boxes.
    pub(crate) fn geometry_bounds(
        &self,
        field: FieldId,
        cancel: &Cancel,
    ) -> Result<Vec<(u32, Bounds)>, SegmentError> {
        let schema = self.schema();
        let mut entries = Vec::with_capacity(self.len());
        for (base, batch) in self.batches() {
            let column = column(&batch, &schema, field)?;
            let geometries: &BinaryArray = downcast(&*column)?;
            for (row, bytes) in geometries.iter().enumerate() {
                cancel.check()?;
                let geometry = bytes.map(stored_geometry).transpose()?;
                let bounds = geometry.and_then(|geometry| geometry.bounds());
                entries.extend(bounds.map(|bounds| ((base + row) as u32, bounds)));
            }
        }
        Ok(entries)
    }

    /// Returns a superset of the rows for which the condition is true. `None` if no R-tree narrows
    /// them down, or the work is cancelled.
    pub(super) fn spatial_candidates(
        &self,
        condition: &Predicate,
        cancel: &Cancel,
    ) -> Option<BitSet> {
        cancel.check().ok()?;
        let of_child = |child| self.spatial_candidates(child, cancel);
        if let Predicate::Spatial { access, condition } = condition {
            let mut indexes = self.indexes.iter();
            let tree = indexes.find_map(|index| index.rtree(access.field))?;
            Some(tree.candidates(&holdfast_spatial::windows(condition)?))
        } else if let Predicate::And(children) = condition {
            children.iter().filter_map(of_child).reduce(|mut all, one| {
                all.and(&one);
                all
            })
        } else if let Predicate::Or(children) = condition {
            let mut each = children.iter().map(of_child);
            let first = each.next()??;
            each.try_fold(first, |mut any, one| {
                any.or(&one?);
                Some(any)
            })
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::{ArrayRef, Int64Array, RecordBatch};
    use holdfast_geometry::wkt_to_wkb;
    use holdfast_types::{DataType, FieldSchema, IndexId, Lsn, Timestamp, columns};

    use super::*;
    use crate::{
        Compression, GraphOptions, IndexBuild, IndexFile, QuerySpec, build_index,
        fixture::{ID, field, growing, ints_of, open, predicate, query_spec, schema_of},
        sealed::visibility::RowSet,
    };

    const PLACE: FieldId = FieldId(101);
    const TRIANGLE: &str = "st_within(place, 'POLYGON ((9.5 -1, 14.5 -1, 9.5 1.5, 9.5 -1))')";

    #[test]
    fn an_rtree_spares_rows_and_changes_no_answer() {
        let place = FieldSchema {
            nullable: true,
            ..field(PLACE.0, "place", DataType::Geometry)
        };
        let schema = schema_of(vec![field(ID.0, "id", DataType::Int64), place]);
        let places = (0..100).map(|x| match x {
            0 => None,
            1 => wkt_to_wkb("POINT EMPTY").ok(),
            x => wkt_to_wkb(&format!("POINT ({x} 0)")).ok(),
        });
        let arrays: Vec<ArrayRef> = vec![
            Arc::new(Int64Array::from_iter_values(0..100)),
            Arc::new(places.collect::<BinaryArray>()),
        ];
        let rows = RecordBatch::try_new(columns::row_schema(&schema), arrays).unwrap();
        let fresh = growing(&schema, 1);
        let cancel = Cancel::new();
        fresh.append(&rows, Timestamp(10), Lsn(1)).unwrap();
        let plain = open(&schema, 2, fresh.seal(Compression::Off, &cancel).unwrap());
        let build = IndexBuild::RTree;
        let bytes = build_index(&plain, PLACE, &build, &GraphOptions::default(), &cancel);
        let file = IndexFile {
            index: IndexId(1),
            field: PLACE,
            build,
            name: "rtree".to_owned(),
            bytes: bytes.unwrap(),
        };
        let indexed = plain.with_index(file).unwrap();

        let near = "st_dwithin(place, 'POINT (50 0)', 1000)";
        for (text, examined, expected) in [
            (TRIANGLE.to_owned(), 5, vec![10, 11, 12]),
            (
                format!("{near} or (id > 11 and {TRIANGLE})"),
                6,
                vec![12, 50],
            ),
            (format!("{near} or id == 0"), 100, vec![0, 50]),
            (format!("id < 3 and not {TRIANGLE}"), 100, vec![1, 2]),
            ("st_equals(place, 'POINT EMPTY')".to_owned(), 100, vec![1]),
        ] {
            let filter = predicate(&schema, &text);
            let left = indexed.filter_by_indexes(RowSet::All, &filter, Default::default(), &cancel);
            assert_eq!(left.unwrap().0.count(), examined, "{text}");
            let spec = QuerySpec {
                filter: Some(filter),
                ..query_spec()
            };
            for found in [
                fresh.query(&spec, &cancel),
                plain.query(&spec, &cancel),
                indexed.query(&spec, &cancel),
            ] {
                assert_eq!(ints_of(&found.unwrap()), expected, "{text}");
            }
        }
    }

    #[test]
    fn a_row_that_cannot_be_compared_fails_no_filter_once_it_is_deleted() {
        let place = field(PLACE.0, "place", DataType::Geometry);
        let schema = schema_of(vec![field(ID.0, "id", DataType::Int64), place]);
        // So many rows that the answers of filters are cached.
        let places = (0..2_000).map(|x| match x {
            0 => wkt_to_wkb("LINESTRING (0 0, 1e200 0)").ok(),
            x => wkt_to_wkb(&format!("POINT ({x} 0)")).ok(),
        });
        let arrays: Vec<ArrayRef> = vec![
            Arc::new(Int64Array::from_iter_values(0..2_000)),
            Arc::new(places.collect::<BinaryArray>()),
        ];
        let rows = RecordBatch::try_new(columns::row_schema(&schema), arrays).unwrap();
        let fresh = growing(&schema, 1);
        let cancel = Cancel::new();
        fresh.append(&rows, Timestamp(10), Lsn(1)).unwrap();
        let sealed = open(&schema, 2, fresh.seal(Compression::Off, &cancel).unwrap());
        let spec = QuerySpec {
            filter: Some(predicate(&schema, "st_intersects(place, 'POINT (7 0)')")),
            ..query_spec()
        };
        assert!(sealed.query(&spec, &cancel).is_err());
        sealed.delete(&holdfast_types::PkList::Int(vec![0]), Timestamp(20));
        assert_eq!(ints_of(&sealed.query(&spec, &cancel).unwrap()), [7]);
    }
}
