//! Tests of leaving segments out. A growing segment, which evaluates every row, is the oracle.

use arrow_array::{ArrayRef, Float32Array, Float64Array, Int64Array, StringArray};
use holdfast_types::columns;

use super::*;
use crate::Compression;

const INTS: [i64; 7] = [i64::MIN + 1, -3, 0, 1, 2, (1 << 53) + 1, i64::MAX];
const FLOATS: [f64; 9] = [
    f64::NAN,
    f64::NEG_INFINITY,
    -0.0,
    0.0,
    0.1,
    0.3,
    2.0,
    f64::INFINITY,
    f64::NAN,
];
const TEXTS: [&str; 5] = ["", "a", "ab", "b", "é"];

/// A deterministic source of random choices.
struct Choices(u64, i64);

impl Choices {
    fn below(&mut self, n: usize) -> usize {
        self.1 += 1;
        (number(self.0, self.1, 0) % n as u64) as usize
    }

    fn one<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.below(of.len())]
    }

    /// A column with up to three neighbours among `of`, so that its range is narrow.
    fn column<T: Copy>(&mut self, of: &[T], rows: usize) -> Vec<Option<T>> {
        let from = self.below(of.len());
        let near = &of[from..of.len().min(from + 1 + self.below(3))];
        let nulls = self.one(&[0, 0, 0, 2, 4]);
        let value = |_| (self.below(4) >= nulls).then(|| self.one(near));
        (0..rows).map(value).collect()
    }

    fn filter(&mut self, depth: usize) -> String {
        match self.below(if depth == 0 { 1 } else { 5 }) {
            2 => format!("not ({})", self.filter(depth - 1)),
            3 => format!(
                "({}) and ({})",
                self.filter(depth - 1),
                self.filter(depth - 1)
            ),
            4 => format!(
                "({}) or ({})",
                self.filter(depth - 1),
                self.filter(depth - 1)
            ),
            _ => self.condition(),
        }
    }

    fn condition(&mut self) -> String {
        let ints: &[&str] = &["-3", "0", "1", "2", "7", "9007199254740993"];
        let floats: &[&str] = &["-1", "0", "0.1", "0.3", "0.30000001", "2", "1e30"];
        let texts: &[&str] = &["''", "'a'", "'aa'", "'b'", "'z'"];
        let (name, literals) = self.one(&[
            ("id", ints),
            ("i", ints),
            ("f", floats),
            ("d", floats),
            ("s", texts),
            ("added_i", ints),
            ("added_f", floats),
            ("added_s", texts),
        ]);
        let a = self.one(literals);
        let b = self.one(literals);
        match self.below(10) {
            0 if name != "id" => format!("{name} is null"),
            1 => format!("{name} in [{a}, {b}]"),
            2 => format!("{name} not in [{a}]"),
            3 if name == "i" => format!("i > {}", self.one(&["0.5", "9007199254740992.0"])),
            _ => format!(
                "{name} {} {a}",
                self.one(&["==", "!=", "<", "<=", ">", ">="])
            ),
        }
    }
}

/// The schema that rows are written with, and a later one with more fields.
fn schemas() -> (Arc<CollectionSchema>, Arc<CollectionSchema>) {
    let nullable = |id, name, data_type, default| FieldSchema {
        nullable: true,
        default,
        ..field(id, name, data_type)
    };
    let first = schema_of(vec![
        field(ID.0, "id", DataType::Int64),
        nullable(101, "i", DataType::Int64, None),
        nullable(102, "f", DataType::Float, None),
        nullable(103, "d", DataType::Double, None),
        nullable(104, "s", DataType::VarChar, None),
        vector(120, "v", DataType::FLOAT_VECTOR, 2),
    ]);
    let mut later = CollectionSchema::clone(&first);
    later.version += 1;
    later.fields.extend([
        nullable(121, "added_i", DataType::Int32, Some(Value::Int(2))),
        nullable(122, "added_f", DataType::Float, Some(Value::Float(0.1))),
        nullable(123, "added_s", DataType::VarChar, None),
    ]);
    (first, Arc::new(later))
}

fn narrow_rows(schema: &CollectionSchema, choices: &mut Choices) -> RecordBatch {
    let first = choices.below(8) as i64 - 4;
    let len = 1 + choices.below(5);
    let keys: Vec<i64> = (first..).take(len).collect();
    let plain = rows(schema, &keys, 1);
    let floats = choices.column(&FLOATS.map(|x| x as f32), len);
    let arrays: Vec<ArrayRef> = vec![
        plain.column(0).clone(),
        Arc::new(Int64Array::from(choices.column(&INTS, len))),
        Arc::new(Float32Array::from(floats)),
        Arc::new(Float64Array::from(choices.column(&FLOATS, len))),
        Arc::new(StringArray::from(choices.column(&TEXTS, len))),
        plain.column(5).clone(),
    ];
    RecordBatch::try_new(columns::row_schema(schema), arrays).unwrap()
}

#[test]
fn answers_are_the_same_with_and_without_pruning() {
    let (first, later) = schemas();
    let cancel = &Cancel::new();
    let mut empty = 0;
    let mut pruned = 0;
    for seed in 0..60 {
        let choices = &mut Choices(seed, 0);
        let oracle = growing(&first, 1);
        let batch = narrow_rows(&first, choices);
        oracle.append(&batch, Timestamp(10), Lsn(1)).unwrap();
        let segment = open(&first, 1, oracle.seal(Compression::Off, cancel).unwrap());
        oracle.update_schema(&later);
        segment.update_schema(&later);
        for _ in 0..40 {
            let text = choices.filter(2);
            let filter = predicate(&later, &text);
            let key = |choices: &mut Choices| choices.below(12) as i64 - 4;
            let spec = QuerySpec {
                filter: Some(filter.clone()),
                after: (choices.below(8) == 0).then(|| Pk::Int(key(choices))),
                keys: (choices.below(8) == 0).then(|| PkList::Int(vec![key(choices)])),
                ..query_spec()
            };
            let expected = oracle.find(&spec, cancel).unwrap();
            let case = || format!("seed {seed}: {text} in {batch:?}");
            assert_eq!(segment.find(&spec, cancel).unwrap(), expected, "{}", case());
            let count = segment.count(&spec, cancel).unwrap();
            assert_eq!(count, expected.len() as u64, "{}", case());
            let search = crate::SearchSpec {
                filter: Some(filter.clone()),
                ..search_spec(first.field("v").unwrap(), Metric::L2, 5)
            };
            let hits = hit_ids(&oracle.search(&search, cancel).unwrap()[0]);
            let found = hit_ids(&segment.search(&search, cancel).unwrap()[0]);
            assert_eq!(found, hits, "{}", case());
            assert!(hits.is_empty() || !segment.is_ruled_out(&filter));
            empty += usize::from(hits.is_empty());
            pruned += usize::from(segment.is_ruled_out(&filter));
        }
    }
    assert!(
        pruned > 500 && 10 * pruned > 8 * empty,
        "{pruned} of {empty}"
    );
}

#[test]
fn the_range_of_a_field_is_known_after_a_read_and_that_of_the_keys_at_once() {
    let schema = dense();
    let segment = sealed(&schema, &descending(100), 5);
    let by_key = predicate(&schema, "id > 99");
    let by_field = predicate(&schema, "n > 9");
    assert!(segment.is_ruled_out(&by_key) && !segment.is_ruled_out(&by_field));
    let spec = QuerySpec {
        filter: Some(predicate(&schema, "n == 3")),
        ..query_spec()
    };
    assert!(segment.count(&spec, &Cancel::new()).unwrap() > 0);
    assert!(segment.is_ruled_out(&by_field));
    // Conditions beyond the limit are not examined, and so may be true.
    let many: Vec<String> = (0..100).map(|i| format!("n > {}", 107 - i)).collect();
    assert!(!segment.is_ruled_out(&predicate(&schema, &many.join(" or "))));
}
