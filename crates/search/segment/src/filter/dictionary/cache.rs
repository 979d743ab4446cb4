//! The dictionaries of a sealed segment, or of a chunk of a growing one.
//!
//! A dictionary is built once filters have spent about as long on reading its values row by row as
//! the build takes. So a filter that occurs once builds nothing, and builds that turn out to be in
//! vain add only a constant factor to the time of the filters.

use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch};
use holdfast_expr::{FieldAccess, Predicate};
use holdfast_index::{BitSet, Cancel};
use holdfast_types::CollectionSchema;
use parking_lot::Mutex;

use super::{Dictionary, Lookup, plan};
use crate::{FilterMethod, SegmentError, explain::FilterTrace, fields, filter};

/// Minimum number of rows for a dictionary. Fewer rows are always scanned.
const ROWS_MIN: usize = 64;
/// The most fields and paths that are remembered. The least recently used one is forgotten first.
pub(super) const PATHS_MAX: usize = 64;
/// A filter with more fields and paths than this causes no builds, so that it does not displace the
/// dictionaries of all other filters.
const PATHS_OF_FILTER_MAX: usize = PATHS_MAX / 2;
/// The most dictionaries that one read builds. Each takes a pass over its column.
const BUILDS_OF_READ_MAX: usize = 2;
/// The time to build a dictionary for one row, in the unit of [`filter::cost`].
const BUILD_COST: u64 = 64;
/// After an abandoned build, the scan cost that triggers the next build is multiplied by this
/// factor.
const BACKOFF: u64 = 4;

/// Conditions, each with the lookup that answers it.
type Lookups<'p> = Vec<(&'p Predicate, Lookup<'p>)>;

/// The consecutive parts of a column.
pub(crate) type ColumnParts<'a> = Box<dyn Iterator<Item = Result<ArrayRef, SegmentError>> + 'a>;

/// The rows from which dictionaries are built.
pub(crate) trait Source {
    /// Reads the column that holds a field or path.
    fn read<'a>(&'a self, access: &'a FieldAccess, schema: &'a CollectionSchema)
    -> ColumnParts<'a>;
}

impl Source for RecordBatch {
    fn read<'a>(
        &'a self,
        access: &'a FieldAccess,
        schema: &'a CollectionSchema,
    ) -> ColumnParts<'a> {
        Box::new(std::iter::once(fields::column(self, schema, access.field)))
    }
}

/// The dictionaries over a set of immutable rows, and the scan costs that decide when to build
/// more.
#[derive(Debug)]
pub(crate) struct Dictionaries {
    rows: usize,
    /// One slot per field or path, most recently used first.
    slots: Mutex<Vec<Slot>>,
}

/// The dictionary state and accumulated scan cost of one field or path.
#[derive(Debug)]
struct Slot {
    access: FieldAccess,
    /// The schema version for which the slot is valid. It matters because rows older than a field
    /// have the schema's default value.
    schema_version: i32,
    /// The cost of the conditions that were evaluated row by row since the last attempt to build.
    spent: u64,
    /// The value of `spent` at which the next build begins.
    threshold: u64,
    state: State,
}

#[derive(Debug)]
enum State {
    Absent,
    /// One read builds the dictionary. Other reads do not wait for it.
    Building,
    Built(Arc<Dictionary>),
}

impl Slot {
    fn is_due(&self) -> bool {
        matches!(self.state, State::Absent) && self.spent >= self.threshold
    }
}

impl Dictionaries {
    pub(crate) fn new(rows: usize) -> Self {
        Self {
            rows,
            slots: Mutex::default(),
        }
    }

    /// The number of rows that each dictionary covers.
    pub(crate) fn rows(&self) -> usize {
        self.rows
    }

    /// The lookup of the rows for which a condition is true, if dictionaries answer all of it.
    pub(crate) fn lookup<'p>(
        &self,
        condition: &'p Predicate,
        schema: &CollectionSchema,
    ) -> Option<Lookup<'p>> {
        plan::lookup(condition, true, &|access| self.get(access, schema))
    }

    /// The dictionary of a field or path, if it is built.
    pub(super) fn get(
        &self,
        access: &FieldAccess,
        schema: &CollectionSchema,
    ) -> Option<Arc<Dictionary>> {
        match &touch(&mut self.slots.lock(), access, schema)?.state {
            State::Built(dictionary) => Some(Arc::clone(dictionary)),
            State::Absent | State::Building => None,
        }
    }

    /// Narrows `rows` by the conditions that dictionaries can answer, and returns the remaining
    /// conditions. `scan` evaluates a condition row by row. It is used for the parts of an `or`
    /// that have no dictionary, and to apply cheap conditions before a lookup that is expensive per
    /// row.
    pub(crate) fn apply<'p>(
        &self,
        conditions: impl IntoIterator<Item = &'p Predicate>,
        schema: &CollectionSchema,
        mut rows: BitSet,
        scan: impl Fn(&Predicate, BitSet) -> Result<BitSet, SegmentError>,
        trace: FilterTrace<'_>,
        cancel: &Cancel,
    ) -> Result<(BitSet, Vec<&'p Predicate>), SegmentError> {
        let (lookups, mut unanswered) = self.divide(conditions, schema);
        if lookups.iter().any(|(_, it)| it.cost(self.rows).is_none()) {
            for cheap in unanswered.extract_if(.., |it| filter::cost_for(it, self.rows).is_some()) {
                rows = scan(cheap, rows)?;
            }
        }
        let traced = |lookups: Lookups<'p>| {
            let each = lookups.into_iter().map(|(condition, lookup)| {
                trace.add(FilterMethod::Dictionary, condition, schema);
                lookup
            });
            each.collect()
        };
        Lookup::all(traced(lookups)).retain(&mut rows, cancel)?;

        let mut rest = Vec::new();
        for condition in unanswered {
            if let Some(relaxed) = plan::relaxed(condition)
                && let Some(lookup) = self.lookup(&relaxed, schema)
            {
                lookup.retain(&mut rows, cancel)?;
            }
            let (lookups, others) = self.divide(disjuncts(condition), schema);
            if lookups.is_empty() {
                rest.push(condition);
                continue;
            }
            let mut failing = rows.clone();
            Lookup::any(traced(lookups)).remove(&mut failing, cancel)?;
            rows.and_not(&failing);
            if !others.is_empty() {
                rows.or(&scan(
                    &Predicate::Or(others.into_iter().cloned().collect()),
                    failing,
                )?);
            }
        }
        Ok((rows, rest))
    }

    /// Divides conditions into those that dictionaries answer, the most selective first, and the others.
    fn divide<'p>(
        &self,
        conditions: impl IntoIterator<Item = &'p Predicate>,
        schema: &CollectionSchema,
    ) -> (Lookups<'p>, Vec<&'p Predicate>) {
        let mut lookups = Vec::new();
        let mut others = Vec::new();
        for condition in conditions {
            match self.lookup(condition, schema) {
                Some(lookup) => lookups.push((condition, lookup)),
                None => others.push(condition),
            }
        }
        lookups.sort_by_cached_key(|(_, lookup)| lookup.rows_max());
        (lookups, others)
    }

    /// Records that a filter was evaluated row by row, for this many rows.
    pub(crate) fn record_scan(&self, filter: &Predicate, schema: &CollectionSchema, rows: usize) {
        if self.rows < ROWS_MIN {
            return;
        }
        let mut costs: Vec<(&FieldAccess, u64)> = Vec::new();
        let conditions = filter.conjuncts().iter().flat_map(|condition| {
            let counts_whole = plan::is_answerable(condition) || plan::relaxed(condition).is_some();
            let parts = disjuncts(condition)
                .iter()
                .filter(move |it| !counts_whole && plan::is_answerable(it));
            parts.chain(counts_whole.then_some(condition))
        });
        for condition in conditions {
            let cost = u64::from(filter::cost(condition)) * rows as u64;
            condition.visit_accesses(&mut |access| {
                if let Some((_, known)) = costs.iter_mut().find(|(it, _)| *it == access) {
                    *known = cost.max(*known);
                } else if costs.len() <= PATHS_OF_FILTER_MAX {
                    costs.push((access, cost));
                }
            });
        }
        self.record_costs(&costs, schema);
    }

    /// Records what a read of these fields and paths costs without dictionaries, and builds those
    /// that are then due.
    pub(super) fn record_and_build(
        &self,
        costs: &[(&FieldAccess, u64)],
        schema: &CollectionSchema,
        source: &dyn Source,
        cancel: &Cancel,
    ) {
        self.record_costs(costs, schema);
        let is_read = |access: &FieldAccess| costs.iter().any(|(it, _)| *it == access);
        self.build_due_among(&is_read, schema, source, cancel);
    }

    /// Adds to the cost of reading each of these fields and paths without a dictionary.
    fn record_costs(&self, costs: &[(&FieldAccess, u64)], schema: &CollectionSchema) {
        if self.rows < ROWS_MIN || costs.is_empty() || costs.len() > PATHS_OF_FILTER_MAX {
            return;
        }
        let mut slots = self.slots.lock();
        slots.retain(|slot| slot.schema_version >= schema.version);
        for &(access, cost) in costs {
            if let Some(slot) = touch(&mut slots, access, schema) {
                slot.spent = slot.spent.saturating_add(cost);
                continue;
            }
            let slot = Slot {
                access: access.clone(),
                schema_version: schema.version,
                spent: cost,
                threshold: BUILD_COST * self.rows as u64,
                state: State::Absent,
            };
            slots.truncate(PATHS_MAX - 1);
            slots.insert(0, slot);
        }
    }

    /// Whether [`Self::build_due`] would build a dictionary for this filter.
    pub(crate) fn is_build_due(&self, filter: &Predicate, schema: &CollectionSchema) -> bool {
        first_due(&mut self.slots.lock(), &|it| reads(filter, it), schema).is_some()
    }

    /// Builds this filter's dictionaries whose accumulated scan cost has reached the threshold.
    /// If a build is abandoned, the filter is evaluated row by row, which also reports any error.
    pub(crate) fn build_due(
        &self,
        filter: &Predicate,
        schema: &CollectionSchema,
        source: &dyn Source,
        cancel: &Cancel,
    ) {
        self.build_due_among(&|it| reads(filter, it), schema, source, cancel);
    }

    /// Like [`Self::build_due`], for the fields and paths that are wanted.
    fn build_due_among(
        &self,
        is_wanted: &dyn Fn(&FieldAccess) -> bool,
        schema: &CollectionSchema,
        source: &dyn Source,
        cancel: &Cancel,
    ) {
        for _ in 0..BUILDS_OF_READ_MAX {
            let Some(access) = self.claim_build(is_wanted, schema) else {
                return;
            };
            let mut lacks_blocks = false;
            let mut chunks = source.read(&access, schema).map(|read| {
                lacks_blocks = matches!(read, Err(SegmentError::Missing(_)));
                read.ok()
            });
            let built = Dictionary::build(&access, self.rows, &mut chunks, cancel);
            drop(chunks);
            if let Some(slot) = touch(&mut self.slots.lock(), &access, schema) {
                slot.state = built.map_or(State::Absent, |it| State::Built(Arc::new(it)));
                slot.spent = 0;
                // A build fetches nothing from the bucket. The next scan brings its blocks into the cache.
                if !lacks_blocks {
                    slot.threshold = slot.threshold.saturating_mul(BACKOFF);
                }
            }
        }
    }

    fn claim_build(
        &self,
        is_wanted: &dyn Fn(&FieldAccess) -> bool,
        schema: &CollectionSchema,
    ) -> Option<FieldAccess> {
        let mut slots = self.slots.lock();
        let slot = first_due(&mut slots, is_wanted, schema)?;
        slot.state = State::Building;
        Some(slot.access.clone())
    }
}

/// The parts of an `or`. Any other condition has none.
fn disjuncts(condition: &Predicate) -> &[Predicate] {
    match condition {
        Predicate::Or(parts) => parts,
        _ => &[],
    }
}

/// Finds the slot of a field or path, and makes it the most recently used one.
fn touch<'s>(
    slots: &'s mut [Slot],
    access: &FieldAccess,
    schema: &CollectionSchema,
) -> Option<&'s mut Slot> {
    let at = slots
        .iter()
        .position(|slot| slot.schema_version == schema.version && slot.access == *access)?;
    slots[..=at].rotate_right(1);
    slots.first_mut()
}

/// Whether a filter reads this field or path.
fn reads(filter: &Predicate, access: &FieldAccess) -> bool {
    let mut is_read = false;
    filter.visit_accesses(&mut |it| is_read |= it == access);
    is_read
}

/// The slot of a wanted field or path whose dictionary should be built now.
fn first_due<'s>(
    slots: &'s mut [Slot],
    is_wanted: &dyn Fn(&FieldAccess) -> bool,
    schema: &CollectionSchema,
) -> Option<&'s mut Slot> {
    slots.iter_mut().find(|slot| {
        slot.is_due() && slot.schema_version == schema.version && is_wanted(&slot.access)
    })
}
