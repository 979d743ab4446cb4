//! All values in a JSON document. A term is the hash of a path, the type of the value there, and the
//! value, written so that the terms of one path and type are in the order of their values.

use holdfast_expr::{CompareOp, ContainsMode, FieldAccess, Operand, PathStep, Predicate};
use holdfast_index::Cancel;
use holdfast_text::inverted::TextIndex;
use holdfast_types::{FieldId, Value};
use roaring::RoaringBitmap;
use serde_json::Value as Json;

use super::ngram::intersection;

/// Characters of a string that are in its term.
const TEXT_CHARS: usize = 32;
/// Bytes of a term before the value: the hash, and the type.
const HEAD_BYTES: usize = 9;

/// The hash of a JSON path, relative to the index's root path.
#[derive(Clone, Copy, Default)]
struct Place(u32);

impl Place {
    fn then(self, tag: u8, bytes: &[u8]) -> Self {
        Self(crc32c::crc32c_append(
            crc32c::crc32c_append(self.0, &[tag]),
            bytes,
        ))
    }

    fn member(self, key: &str) -> Self {
        self.then(b'k', key.as_bytes())
    }

    fn element(self, index: usize) -> Self {
        self.then(b'i', &(index as u64).to_le_bytes())
    }

    /// The path hash that all elements of the array at this path share, whatever their position.
    fn any_element(self) -> Self {
        self.then(b'*', &[])
    }

    /// The prefix of all terms for this path.
    fn prefix(self) -> String {
        format!("{:08x}", self.0)
    }

    fn truth(self, value: bool) -> String {
        self.prefix() + if value { "t" } else { "f" }
    }

    fn number(self, value: f64) -> String {
        // Adding zero turns -0 into 0.
        let bits = (value + 0.0).to_bits();
        let ordered = if value < 0.0 { !bits } else { bits | 1 << 63 };
        format!("{:08x}n{ordered:016x}", self.0)
    }

    fn text(self, value: &str) -> String {
        let mut term = self.prefix() + "s";
        term.extend(value.chars().take(TEXT_CHARS));
        term
    }

    /// The term of any array or object.
    fn container(self) -> String {
        self.prefix() + "o"
    }

    fn of_json(self, value: &Json) -> Option<String> {
        Some(match value {
            Json::Null => return None,
            Json::Bool(value) => self.truth(*value),
            Json::Number(value) => self.number(value.as_f64()?),
            Json::String(value) => self.text(value),
            Json::Array(_) | Json::Object(_) => self.container(),
        })
    }

    fn of_value(self, value: &Value) -> Option<String> {
        Some(match value {
            Value::Null => return None,
            Value::Bool(value) => self.truth(*value),
            Value::Int(_) | Value::Float(_) => self.number(value.as_float()?),
            Value::Str(value) => self.text(value),
            Value::List(_) => self.container(),
        })
    }
}

pub(super) fn for_each_term(value: &Json, each: &mut dyn FnMut(&str)) {
    visit(Place::default(), value, each);
}

/// Calls `each` with the terms of `value` and its nested values. The JSON parser's nesting limit
/// bounds the recursion.
fn visit(place: Place, value: &Json, each: &mut dyn FnMut(&str)) {
    if let Some(term) = place.of_json(value) {
        each(&term);
    }
    for (key, member) in value.as_object().into_iter().flatten() {
        visit(place.member(key), member, each);
    }
    for (index, element) in value.as_array().into_iter().flatten().enumerate() {
        if let Some(term) = place.any_element().of_json(element) {
            each(&term);
        }
        visit(place.element(index), element, each);
    }
}

/// An index over the values below `root` in a field.
pub(super) struct Lookup<'a> {
    pub(super) index: &'a TextIndex,
    pub(super) field: FieldId,
    pub(super) root: &'a [PathStep],
    pub(super) cancel: &'a Cancel,
}

impl Lookup<'_> {
    pub(super) fn candidates(&self, condition: &Predicate) -> Option<RoaringBitmap> {
        match condition {
            Predicate::Compare {
                left: Operand::Column(access),
                op,
                right: Operand::Literal(value),
            } => self.compared(self.place(access)?, *op, value),
            Predicate::In {
                operand: Operand::Column(access),
                values,
            } => self.with_any(self.place(access)?, values.values()),
            Predicate::Like {
                operand: Operand::Column(access),
                pattern,
            } => Some(self.beginning(&self.place(access)?.text(pattern.literal_prefix()))),
            Predicate::BoolColumn(access) => {
                Some(self.index.rows_with(&self.place(access)?.truth(true)))
            }
            Predicate::Exists { access } => Some(self.beginning(&self.place(access)?.prefix())),
            Predicate::Contains {
                access,
                mode,
                values,
            } => {
                let place = self.place(access)?.any_element();
                if *mode == ContainsMode::Any {
                    return self.with_any(place, values.iter().cloned());
                }
                let terms = values.iter().filter_map(|value| place.of_value(value));
                let terms = terms.take_while(|_| !self.cancel.is_cancelled());
                intersection(terms.map(|term| self.index.rows_with(&term)))
            }
            _ => None,
        }
    }

    fn place(&self, access: &FieldAccess) -> Option<Place> {
        let below = access.path.strip_prefix(self.root);
        let steps = below.filter(|_| access.field == self.field)?.iter();
        Some(steps.fold(Place::default(), |place, step| match step {
            PathStep::Key(key) => place.member(key),
            PathStep::Index(index) => place.element(*index),
        }))
    }

    /// Returns the candidates for a comparison with `value`. Bounds are inclusive, because
    /// different values may have the same term.
    fn compared(&self, place: Place, op: CompareOp, value: &Value) -> Option<RoaringBitmap> {
        let term = place.of_value(value)?;
        let head = &term[..HEAD_BYTES];
        Some(match op {
            CompareOp::Eq => self.index.rows_with(&term),
            CompareOp::Ne => self.beginning(&place.prefix()),
            CompareOp::Lt | CompareOp::Le => self.run(head, |other| other <= term.as_bytes()),
            CompareOp::Gt | CompareOp::Ge => {
                self.run(&term, |other| other.starts_with(head.as_bytes()))
            }
        })
    }

    fn with_any(&self, place: Place, values: impl Iterator<Item = Value>) -> Option<RoaringBitmap> {
        let mut rows = RoaringBitmap::new();
        for value in values {
            self.cancel.check().ok()?;
            rows |= self.index.rows_with(&place.of_value(&value)?);
        }
        Some(rows)
    }

    /// The rows with a term that begins with `prefix`.
    fn beginning(&self, prefix: &str) -> RoaringBitmap {
        self.run(prefix, |term| term.starts_with(prefix.as_bytes()))
    }

    /// The rows with the terms from `first` on, as long as `continues` is true for them.
    fn run(&self, first: &str, continues: impl Fn(&[u8]) -> bool) -> RoaringBitmap {
        self.index.rows_where(first, |term| {
            (continues(term) && !self.cancel.is_cancelled()).then_some(true)
        })
    }
}
