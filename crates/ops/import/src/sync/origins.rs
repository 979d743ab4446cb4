//! Finds the **origin** of each new passage of a known document: the stored passage whose values it gets
//! in the fields that documents don't fill, such as who may read it.
//!
//! The origin is a passage of the same document with the same text. Otherwise it is the nearest of those
//! whose text is gone, because an edit has changed one of these. Otherwise it is the nearest of all.

use std::collections::{HashMap, HashSet};

use holdfast_copy::Key;
use holdfast_proto::milvus::schema::{FieldData, field_data::Field, scalar_field::Data};
use xxhash_rust::xxh3::xxh3_64;

use super::{matching::Action, values::texts_in};

/// What is kept of a stored or a new passage.
#[derive(Clone, Copy)]
struct Passage {
    /// A hash of its document's path.
    document: u64,
    position: i64,
    /// A hash of its text.
    text: u64,
}

/// Takes the stored passages, and the new ones in order.
pub(super) struct Origins<'f> {
    path_field: &'f str,
    /// The names of these two fields are empty if the collection lacks them.
    position_field: &'f str,
    text_field: &'f str,
    stored: HashMap<u64, Vec<(Passage, Key)>>,
    new: Vec<Passage>,
}

impl<'f> Origins<'f> {
    pub(super) fn new(path_field: &'f str, position_field: &'f str, text_field: &'f str) -> Self {
        Self {
            path_field,
            position_field,
            text_field,
            stored: HashMap::new(),
            new: Vec::new(),
        }
    }

    pub(super) fn add_stored(&mut self, columns: &[FieldData], keys: &[Key]) {
        for (passage, key) in self.passages(columns, keys.len()).into_iter().zip(keys) {
            let of_document = self.stored.entry(passage.document).or_default();
            of_document.push((passage, key.clone()));
        }
    }

    pub(super) fn add_new(&mut self, columns: &[FieldData], rows: usize) {
        let passages = self.passages(columns, rows);
        self.new.extend(passages);
    }

    /// Names the origins in the actions for the new passages.
    pub(super) fn assign(mut self, mut actions: &mut [Action]) {
        for new in self.new.chunk_by(|a, b| a.document == b.document) {
            let own = actions.split_off_mut(..new.len()).unwrap_or_default();
            let Some(mut stored) = self.stored.remove(&new[0].document) else {
                continue;
            };
            stored.sort_by_key(|(passage, _)| passage.position);
            let texts: HashSet<u64> = new.iter().map(|passage| passage.text).collect();
            let mut by_text: HashMap<u64, Vec<_>> = HashMap::new();
            stored
                .iter()
                .for_each(|it| by_text.entry(it.0.text).or_default().push(it));
            let edited = Vec::from_iter(stored.iter().filter(|(it, _)| !texts.contains(&it.text)));
            let all = Vec::from_iter(&stored);
            for (passage, action) in new.iter().zip(own) {
                if let Action::Add { origin, .. } = action {
                    let same = by_text.get(&passage.text).map_or(&[][..], Vec::as_slice);
                    let mut candidates = [same, &edited, &all].into_iter();
                    *origin = candidates.find_map(|it| nearest(it, passage.position));
                }
            }
        }
    }

    fn passages(&self, columns: &[FieldData], rows: usize) -> Vec<Passage> {
        let hash =
            |texts: &[String], row: usize| texts.get(row).map_or(0, |it| xxh3_64(it.as_bytes()));
        let (paths, texts) = (
            texts_in(columns, self.path_field),
            texts_in(columns, self.text_field),
        );
        let positions = numbers_in(columns, self.position_field);
        let passage = |row| Passage {
            document: hash(paths, row),
            position: positions.get(row).copied().unwrap_or(0),
            text: hash(texts, row),
        };
        (0..rows).map(passage).collect()
    }
}

/// The key of the passage nearest to a position. The passages ascend.
fn nearest(passages: &[&(Passage, Key)], position: i64) -> Option<Key> {
    let after = passages.partition_point(|(it, _)| it.position < position);
    let around = passages[after.saturating_sub(1)..].iter().take(2);
    let (_, key) = around.min_by_key(|(it, _)| it.position.abs_diff(position))?;
    Some(key.clone())
}

fn numbers_in<'c>(columns: &'c [FieldData], field: &str) -> &'c [i64] {
    let column = columns.iter().find(|it| it.field_name == field);
    if let Some(Field::Scalars(scalars)) = column.and_then(|it| it.field.as_ref())
        && let Some(Data::LongData(numbers)) = &scalars.data
    {
        return &numbers.data;
    }
    &[]
}
