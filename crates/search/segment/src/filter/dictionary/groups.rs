//! Leaves out the rows of the groups that a grouping search has filled. Otherwise, a search for more
//! groups than there are would rank every row and read its group.

use holdfast_expr::{FieldAccess, Predicate};
use holdfast_index::{BitSet, Cancel, Cancelled};
use holdfast_types::CollectionSchema;

use super::{Dictionaries, Entry, Kind, Lookup, plan};
use crate::{GroupBy, GroupValue, filter::operand::Scalar};

/// The cost of finding one of the nearest rows and reading its group, in the unit of [`crate::filter::cost`].
const GROUPED_ROW_COST: u64 = 1_024;

impl Dictionaries {
    /// Records that a grouping search has to rank this many rows because its first ones had too few
    /// groups. Returns a filter that reads the same fields, for [`Self::build_due`].
    pub(crate) fn record_grouping(
        &self,
        group_by: &GroupBy,
        schema: &CollectionSchema,
        rows: usize,
    ) -> Predicate {
        let accesses = || {
            group_by
                .accesses()
                .filter(|it| plan::can_have_dictionary(it))
        };
        let cost = GROUPED_ROW_COST * rows as u64;
        self.record_costs(accesses().map(|access| (access, cost)).collect(), schema);
        let conditions = accesses()
            .cloned()
            .map(|access| Predicate::Exists { access });
        Predicate::And(conditions.collect())
    }

    /// Removes the members of these groups from `rows`, as far as dictionaries know them.
    pub(crate) fn remove_groups(
        &self,
        group_by: &GroupBy,
        groups: &[GroupValue],
        schema: &CollectionSchema,
        rows: &mut BitSet,
        cancel: &Cancel,
    ) -> Result<(), Cancelled> {
        // A strict cast puts a null column and a missing key into different groups, but they have one code.
        let is_strict = group_by.cast.as_ref().is_some_and(|cast| cast.is_strict);
        let members = |group: &GroupValue| {
            if is_strict && group.values().contains(&GroupValue::Null) {
                return None;
            }
            let fields = group_by.accesses().zip(group.values());
            let lookups = fields.map(|(access, value)| self.rows_with(access, value, schema));
            lookups.collect::<Option<_>>().map(Lookup::all)
        };
        Lookup::any(groups.iter().filter_map(members).collect()).remove(rows, cancel)
    }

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
            // Different lists, objects and very large numbers can have the same code.
            GroupValue::Json(_) | GroupValue::Tuple(_) => return None,
        };
        // 1.0 is equal to 1 in a filter, but is another group.
        let is_member = |code: &usize| !matches!(values.entries[*code], Entry::Float { .. });
        let codes = equal.filter(is_member).collect();
        Some(Lookup::Values(dictionary, codes))
    }
}
