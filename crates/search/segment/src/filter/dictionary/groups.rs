//! Leaves out the rows of the groups that a grouping search has filled. Otherwise, a search for more
//! groups than there are would rank every row and read its group.
//!
//! The rows that remain decide the hits. So they are the same with dictionaries and without.

use arrow_array::ArrayRef;
use holdfast_expr::FieldAccess;
use holdfast_index::{BitSet, Cancel};
use holdfast_types::{CollectionSchema, FieldId};

use super::{Dictionaries, Kind, Lookup, Source, plan};
use crate::{
    GroupBy, GroupValue, SearchSpec, SegmentError, error::all, filter::operand::Scalar, grouping,
    updates::UpdatedRows, vectors::VectorColumn,
};

/// The cost of reading the group of one row, in the unit of [`crate::filter::cost`].
const GROUPED_ROW_COST: u64 = 256;
/// Without dictionaries, the groups of this many rows are read at a time.
const ROWS_AT_ONCE: usize = 4_096;

/// Returns the values of a field in some rows.
type Gather<'a> = &'a dyn Fn(FieldId, &[u32]) -> Result<ArrayRef, SegmentError>;

/// A further round of a grouping search, whose nearest rows so far had too few groups.
pub(crate) struct GroupingRound<'a> {
    group_by: &'a GroupBy,
    /// The groups that need no more rows and are left out, ascending.
    full: Vec<&'a GroupValue>,
}

impl<'a> GroupingRound<'a> {
    /// `None` if no row is left out: the hits are elements of rows, or no group is full whose rows a
    /// dictionary could list.
    pub(crate) fn of(
        spec: &'a SearchSpec,
        column: &VectorColumn,
        full: &'a [GroupValue],
    ) -> Option<Self> {
        let group_by = spec.group_by.as_ref()?;
        let has_own_code = |value: &GroupValue| match value {
            // With a cast, values of other types may count as null, and a missing key may not.
            GroupValue::Null => group_by.cast.is_none(),
            GroupValue::Bool(_) | GroupValue::Int(_) | GroupValue::Str(_) => true,
            // Different lists, objects and very large numbers can have the same code.
            GroupValue::Json(_) | GroupValue::Tuple(_) => false,
        };
        let mut full = Vec::from_iter(
            full.iter()
                .filter(|it| it.values().iter().all(has_own_code)),
        );
        full.sort_unstable();
        let leaves_out = !full.is_empty()
            && column.lists().is_none()
            && group_by.accesses().all(plan::can_have_dictionary);
        leaves_out.then_some(Self { group_by, full })
    }

    /// Whether no update has changed the group of a row, so that dictionaries have the groups.
    pub(crate) fn is_stored(&self, updates: &UpdatedRows) -> bool {
        updates.fields_among(self.group_by.accesses()).is_empty()
    }

    /// Removes the members of the full groups from `rows`. If dictionaries can be used, that counts towards
    /// building those of the grouping fields from their source.
    pub(crate) fn remove_full_groups(
        &self,
        dictionaries: Option<(&Dictionaries, &dyn Source)>,
        gather: Gather<'_>,
        schema: &CollectionSchema,
        rows: &mut BitSet,
        cancel: &Cancel,
    ) -> Result<(), SegmentError> {
        let group_by = self.group_by;
        if let Some((dictionaries, source)) = dictionaries {
            let cost = GROUPED_ROW_COST * rows.count() as u64;
            let costs = Vec::from_iter(group_by.accesses().map(|access| (access, cost)));
            dictionaries.record_and_build(&costs, schema, source, cancel);

            let members = |group: &&GroupValue| {
                let fields = group_by.accesses().zip(group.values());
                let lookups =
                    fields.map(|(access, value)| dictionaries.rows_with(access, value, schema));
                lookups.collect::<Option<_>>().map(Lookup::all)
            };
            if let Some(members) = self.full.iter().map(members).collect() {
                return Ok(Lookup::any(members).remove(rows, cancel)?);
            }
        }

        let numbers = Vec::from_iter(rows.ones().map(|row| row as u32));
        all(numbers.chunks(ROWS_AT_ONCE).map(|part| {
            cancel.check()?;
            let groups = grouping::groups_of(group_by, |field| gather(field, part))?;
            for (row, group) in part.iter().zip(&groups) {
                if self.full.binary_search(&group).is_ok() {
                    rows.clear(*row as usize);
                }
            }
            Ok(())
        }))?;
        Ok(())
    }
}

impl Dictionaries {
    /// The rows in which a field or path has exactly this value.
    fn rows_with(
        &self,
        access: &FieldAccess,
        value: &GroupValue,
        schema: &CollectionSchema,
    ) -> Option<Lookup<'static>> {
        let dictionary = self.get(access, schema)?;
        let values = &dictionary.values;
        let equal = match value {
            GroupValue::Null => values.codes_of_kind(Kind::Null),
            GroupValue::Bool(value) => values.codes_equal_to(Scalar::Bool(*value)),
            GroupValue::Int(value) => values.codes_equal_to(Scalar::Int(*value)),
            GroupValue::Str(text) => values.codes_equal_to(Scalar::Str(text)),
            GroupValue::Json(_) | GroupValue::Tuple(_) => return None,
        };
        Some(Lookup::Values(dictionary, equal.collect()))
    }
}
