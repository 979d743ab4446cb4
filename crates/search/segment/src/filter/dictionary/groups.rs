//! Leaves out the rows of the groups that a grouping search has filled. Otherwise, a search for more
//! groups than there are would rank every row and read its group.

use holdfast_expr::FieldAccess;
use holdfast_index::{BitSet, Cancel, Cancelled};
use holdfast_types::CollectionSchema;

use super::{Dictionaries, Kind, Lookup, Source, plan};
use crate::{GroupBy, GroupValue, SearchSpec, filter::operand::Scalar, vectors::VectorColumn};

/// The cost of finding one of the nearest rows and reading its group, in the unit of [`crate::filter::cost`].
const GROUPED_ROW_COST: u64 = 1_024;

/// A further round of a grouping search, whose nearest rows so far had too few groups.
#[derive(Clone, Copy)]
pub(crate) struct GroupingRound<'a> {
    group_by: &'a GroupBy,
    /// The groups that need no more rows.
    full: &'a [GroupValue],
    /// The number of rows that the round ranks.
    ranked: usize,
}

impl<'a> GroupingRound<'a> {
    /// `None` if no row can be left out: no group is full yet, or the hits are elements of rows.
    pub(crate) fn of(
        spec: &'a SearchSpec,
        column: &VectorColumn,
        full: &'a [GroupValue],
        ranked: usize,
    ) -> Option<Self> {
        let group_by = spec.group_by.as_ref()?;
        (!full.is_empty() && column.lists().is_none()).then_some(Self {
            group_by,
            full,
            ranked,
        })
    }
}

impl Dictionaries {
    /// Removes the members of the full groups from `rows`, as far as dictionaries know them. The round
    /// counts towards building those dictionaries.
    pub(crate) fn remove_full_groups(
        &self,
        round: GroupingRound<'_>,
        schema: &CollectionSchema,
        source: &dyn Source,
        rows: &mut BitSet,
        cancel: &Cancel,
    ) -> Result<(), Cancelled> {
        let group_by = round.group_by;
        let cost = GROUPED_ROW_COST * round.ranked.min(rows.count()) as u64;
        let accesses = group_by
            .accesses()
            .filter(|it| plan::can_have_dictionary(it));
        let costs: Vec<_> = accesses.map(|access| (access, cost)).collect();
        self.record_and_build(&costs, schema, source, cancel);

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
        Lookup::any(round.full.iter().filter_map(members).collect()).remove(rows, cancel)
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
        Some(Lookup::Values(dictionary, equal.collect()))
    }
}
