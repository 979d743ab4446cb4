//! Serves ordered queries and aggregates. A dictionary has each row's value, so no document is parsed.
//! Its values are also in order, so an ordered query reads only its first rows.

use std::{ops::Range, sync::Arc};

use holdfast_expr::FieldAccess;
use holdfast_index::{BitSet, Cancel};
use holdfast_types::{CollectionSchema, DataType};

use super::{CodeSet, Dictionaries, Dictionary, Entry, Kind, Source, plan};
use crate::{
    Cell, Direction, GroupValue, Input, MatchingPart, SortKey, SummaryQuery,
    filter::operand::Scalar, is_sortable,
};

/// The most sort keys of one query whose dictionaries narrow its rows.
const SORT_KEYS_MAX: usize = 4;
/// Sorting a row takes about as long as skipping this many rows of a dictionary.
const SKIPS_PER_SORTED_ROW: usize = 32;
/// The cost of reading one value without a dictionary, in the unit of [`crate::filter::cost`]: from a
/// JSON document, a column of texts, or any other column.
const JSON_COST: u64 = 200;
const TEXT_COST: u64 = 32;
const NUMBER_COST: u64 = 16;

impl Dictionaries {
    /// Takes those rows out of `rows` for which dictionaries have values of the query's inputs, and
    /// returns them. For an ordered query, it first drops rows that can't be among the first ones.
    /// The query counts towards building those dictionaries.
    pub(crate) fn take_for_summary(
        &self,
        query: &SummaryQuery,
        schema: &CollectionSchema,
        source: &dyn Source,
        rows: &mut BitSet,
        cancel: &Cancel,
    ) -> Option<MatchingPart> {
        let record = |inputs: &[Input], rows: usize| {
            let read: Vec<_> = inputs.iter().filter_map(|it| access(it, schema)).collect();
            let costs = read.iter().map(|it| (it, read_cost(it) * rows as u64));
            self.record_and_build(&costs.collect::<Vec<_>>(), schema, source, cancel);
        };
        let dictionary_of = |input: &Input| self.get(&access(input, schema)?, schema);
        match &query.order {
            Some((keys, limit)) => retain_first(rows, keys, *limit, |input, rows| {
                record(std::slice::from_ref(input), rows);
                dictionary_of(input)
            }),
            None => record(&query.dictionary_inputs, rows.count()),
        }

        let dictionaries: Vec<_> = (query.dictionary_inputs.iter())
            .filter_map(|input| Some((input.clone(), dictionary_of(input)?)))
            .collect();
        if dictionaries.is_empty() {
            return None;
        }
        let mut taken = std::mem::replace(rows, BitSet::new(rows.len()));
        for (_, dictionary) in &dictionaries {
            dictionary.move_lists_and_objects(&mut taken, rows);
        }
        Some(MatchingPart {
            base: 0,
            rows: taken,
            dictionaries,
        })
    }
}

/// The field or path of an input, if a dictionary can give its values.
fn access(input: &Input, schema: &CollectionSchema) -> Option<FieldAccess> {
    let field = schema.field_by_id(input.field())?;
    match input.json_path() {
        Some(access) => plan::can_have_dictionary(access).then(|| access.clone()),
        None => is_sortable(&field.data_type).then(|| FieldAccess::column(field)),
    }
}

fn read_cost(access: &FieldAccess) -> u64 {
    if access.data_type == DataType::Json {
        JSON_COST
    } else if access.data_type.is_text() {
        TEXT_COST
    } else {
        NUMBER_COST
    }
}

/// Narrows `rows` to a superset of the first `limit` in the order of `keys`. Each key decides among the
/// rows that the earlier keys leave tied. `dictionary_of` is told the number of those rows.
fn retain_first(
    rows: &mut BitSet,
    keys: &[SortKey],
    mut limit: usize,
    dictionary_of: impl Fn(&Input, usize) -> Option<Arc<Dictionary>>,
) {
    let mut tied = std::mem::replace(rows, BitSet::new(rows.len()));
    for key in keys.iter().take(SORT_KEYS_MAX) {
        let count = tied.count();
        if count <= limit {
            break;
        }
        let Some(dictionary) = dictionary_of(&key.input, count) else {
            break;
        };
        dictionary.move_lists_and_objects(&mut tied, rows);
        let first: Vec<usize> = (dictionary.rows_in_order(key.direction))
            .take(count * SKIPS_PER_SORTED_ROW)
            .filter(|row| tied.get(*row))
            .take(limit)
            .collect();
        let Some(last) = first.last().filter(|_| first.len() == limit) else {
            break;
        };
        let last_codes = dictionary.codes_equal_to_row(*last);
        for row in first {
            if !last_codes.contains(&(dictionary.code(row) as usize)) {
                rows.set(row);
                limit -= 1;
            }
        }
        dictionary.retain_codes(&last_codes.into(), &mut tied);
    }
    rows.or(&tied);
}

impl Dictionary {
    pub(crate) fn code(&self, row: usize) -> u32 {
        self.codes[row]
    }

    pub(crate) fn distinct_values(&self) -> usize {
        self.values.len()
    }

    /// The length in bytes of the longest text among the values.
    pub(crate) fn text_bytes_max(&self) -> usize {
        self.text_bytes_max
    }

    pub(crate) fn is_null(&self, code: u32) -> bool {
        self.entry(code) == Entry::Null
    }

    /// The values with these codes, as they would be read from the column.
    ///
    /// # Panics
    /// If a value is a list or an object.
    pub(crate) fn cells(&self, codes: &[u32]) -> Vec<Cell> {
        // In a loop without branches, the processor waits for many entries at a time.
        let entries: Vec<Entry> = codes.iter().map(|code| self.entry(*code)).collect();
        entries.into_iter().map(|entry| self.cell(entry)).collect()
    }

    fn cell(&self, entry: Entry) -> Cell {
        match entry.scalar(&self.values.texts) {
            None => Cell::Null,
            Some(Scalar::Bool(truth)) if self.is_json => Cell::of_json(Some(truth.into())),
            Some(Scalar::Float(float)) if self.is_json => Cell::of_json_float(float),
            Some(Scalar::Bool(truth)) => Cell::Int(truth.into()),
            Some(Scalar::Float(float)) => Cell::Float(float),
            Some(Scalar::Int(int)) => Cell::Int(int),
            Some(Scalar::Str(text)) => Cell::Text(text.into()),
            Some(Scalar::Other) => panic!("a dictionary does not keep lists and objects"),
        }
    }

    /// The value with this code as the key of a group. Panics as [`Self::cells`] does.
    pub(crate) fn group(&self, code: u32) -> GroupValue {
        match self.entry(code) {
            Entry::Bool(truth) if !self.is_json => GroupValue::Bool(truth),
            entry => self.cell(entry).into_group(),
        }
    }

    fn entry(&self, code: u32) -> Entry {
        self.values.entries[code as usize]
    }

    /// The codes of the values that are equal to a row's value.
    fn codes_equal_to_row(&self, row: usize) -> Range<usize> {
        match self.entry(self.code(row)).scalar(&self.values.texts) {
            Some(value) => self.values.codes_equal_to(value),
            None => self.values.codes_of_kind(Kind::Null),
        }
    }

    /// The rows without a list or an object, in the order that [`Direction::compare`] gives their values.
    fn rows_in_order(&self, direction: Direction) -> impl Iterator<Item = usize> {
        let mut kinds = [Kind::Text, Kind::Number, Kind::Bool, Kind::Null];
        if direction.descending {
            kinds[..3].reverse();
        }
        if direction.nulls_first {
            kinds.rotate_right(1);
        }
        kinds.into_iter().flat_map(move |kind| {
            let mut rows = self.values.rows_in(&self.values.codes_of_kind(kind)).iter();
            std::iter::from_fn(move || {
                let next = if direction.descending {
                    rows.next_back()
                } else {
                    rows.next()
                };
                next.map(|row| *row as usize)
            })
        })
    }

    /// Moves the rows with a list or an object to another set. The dictionary has neither the contents
    /// nor the order of those values.
    fn move_lists_and_objects(&self, from: &mut BitSet, to: &mut BitSet) {
        let kinds = [Kind::Object, Kind::List];
        let codes = CodeSet::union(kinds.map(|kind| self.values.codes_of_kind(kind)));
        if !codes.ranges().is_empty() {
            let mut moved = from.clone();
            self.retain_codes(&codes, &mut moved);
            from.and_not(&moved);
            to.or(&moved);
        }
    }
}
