//! Compares segments that have updates with a model, which keeps all rows as they were at each
//! timestamp.

use std::collections::BTreeMap;

use arrow_array::{
    Int64Array,
    types::{Int64Type, UInt64Type},
};
use holdfast_expr::PathStep;
use holdfast_index::{Cancel, ScalarIndexKind};
use holdfast_types::{DataType, FileRole, IndexId, Lsn, Metric};
use serde_json::{Map, Value, json};

use super::*;
use crate::{
    Compression, GraphOptions, GrowingSegment, IndexBuild, IndexFile, JsonCast, QuerySpec, Rows,
    SealedSegment, SearchSpec, build_index,
    fixture::{
        self, ID, field, growing, hit_ids, ints_of, number, open, predicate, query_spec, schema_of,
        search_spec, spare, vector,
    },
    merge::tests::merge,
};

const PRICE: FieldId = FieldId(101);
const BODY: FieldId = FieldId(102);
const DYNAMIC: FieldId = FieldId(103);
const VECTOR: FieldId = FieldId(104);

/// Enough rows for layers.
const KEYS: i64 = 700;

fn schema() -> Arc<CollectionSchema> {
    let nullable = |id: FieldId, name, data_type| FieldSchema {
        nullable: true,
        ..field(id.0, name, data_type)
    };
    let mut body = nullable(BODY, "body", DataType::VarChar);
    let on = |param: &str| (param.to_owned(), "true".to_owned());
    body.type_params = vec![on("enable_analyzer"), on("enable_match")];
    holdfast_text::version::assign(&mut body);
    schema_of(vec![
        field(ID.0, "id", DataType::Int64),
        nullable(PRICE, "price", DataType::Int64),
        body,
        FieldSchema {
            is_dynamic: true,
            ..nullable(DYNAMIC, "$meta", DataType::Json)
        },
        vector(VECTOR.0, "v", DataType::FLOAT_VECTOR, fixture::DIM),
    ])
}

#[derive(Clone, Debug, PartialEq)]
struct Row {
    written: u64,
    price: Option<i64>,
    body: Option<String>,
    dynamic: Map<String, Value>,
}

impl Row {
    fn drawn(seed: u64, key: i64, written: u64) -> Self {
        let draw = |salt: u64, below: u64| number(seed + written, key, salt) % below;
        let word = |salt| ["ant", "bee", "cat"][draw(salt, 3) as usize];
        let keys = [("size", json!(draw(5, 4))), ("color", json!(word(6)))];
        let keys = keys
            .into_iter()
            .zip(7..)
            .filter(|(_, salt)| draw(*salt, 3) > 0);
        Self {
            written,
            price: (draw(0, 6) > 0).then(|| draw(1, 10) as i64),
            body: (draw(2, 6) > 0).then(|| format!("{} {}", word(3), word(4))),
            dynamic: keys
                .map(|((key, value), _)| (key.to_owned(), value))
                .collect(),
        }
    }

    fn has_word(&self, word: &str) -> bool {
        self.body.as_ref().is_some_and(|body| body.contains(word))
    }
}

type Table = BTreeMap<i64, Row>;
type Filter = (&'static str, fn(&Row) -> bool);

const FILTERS: [Filter; 10] = [
    ("id >= 0", |_| true),
    ("price == 3", |row| row.price == Some(3)),
    ("not (price < 5)", |row| row.price.is_some_and(|it| it >= 5)),
    ("price is null", |row| row.price.is_none()),
    ("body == 'ant bee'", |row| {
        row.body.as_deref() == Some("ant bee")
    }),
    ("phrase_match(body, 'bee cat')", |row| {
        row.has_word("bee cat")
    }),
    ("text_match(body, 'ant') and price > 6", |row| {
        row.has_word("ant") && row.price > Some(6)
    }),
    ("size == 2 or price == 0", |row| {
        row.dynamic.get("size") == Some(&json!(2)) || row.price == Some(0)
    }),
    ("color == 'cat'", |row| {
        row.dynamic.get("color") == Some(&json!("cat"))
    }),
    ("not exists size", |row| !row.dynamic.contains_key("size")),
];

enum Segment {
    Growing(GrowingSegment),
    Sealed(Arc<SealedSegment>),
}

/// A segment and its model. The table at position n of `past` has the rows at timestamp n.
struct Pair {
    schema: Arc<CollectionSchema>,
    seed: u64,
    segment: Segment,
    past: Vec<Table>,
    cancel: Cancel,
}

impl Pair {
    fn new(seed: u64, spare_bytes: u64) -> Self {
        let schema = schema();
        Self {
            segment: Segment::Growing(growing(&schema, 1)),
            schema,
            seed,
            past: vec![Table::new()],
            cancel: spare(spare_bytes).1,
        }
    }

    /// Begins the next timestamp, and draws about one key in `one_in` for it.
    fn next(&mut self, one_in: u64) -> (Timestamp, Vec<i64>) {
        let ts = self.past.len() as u64;
        self.past.push(self.past[ts as usize - 1].clone());
        let is_drawn = |key: &i64| number(self.seed + ts, *key, 99).is_multiple_of(one_in);
        (Timestamp(ts), (0..KEYS).filter(is_drawn).collect())
    }

    fn now(&self) -> Timestamp {
        Timestamp(self.past.len() as u64 - 1)
    }

    fn upsert(&mut self, one_in: u64) {
        let (ts, keys) = self.next(one_in);
        let rows = Vec::from_iter(keys.iter().map(|key| Row::drawn(self.seed, *key, ts.0)));
        let mut arrays = fixture::rows(&self.schema, &keys, 1).columns().to_vec();
        arrays[1] = prices(&rows);
        arrays[2] = bodies(&rows);
        let documents = rows.iter().map(|row| json!(row.dynamic).to_string());
        arrays[3] = Arc::new(StringArray::from_iter_values(documents));
        let batch = RecordBatch::try_new(columns::row_schema(&self.schema), arrays).unwrap();
        let Segment::Growing(segment) = &self.segment else {
            panic!("a sealed segment takes no rows");
        };
        segment.delete(&PkList::Int(keys.clone()), ts);
        segment.append(&batch, ts, Lsn(ts.0)).unwrap();
        self.past[ts.0 as usize].extend(keys.into_iter().zip(rows));
    }

    fn delete(&mut self, one_in: u64) {
        let (ts, keys) = self.next(one_in);
        self.past[ts.0 as usize].retain(|key, _| !keys.contains(key));
        let keys = PkList::Int(keys);
        match &self.segment {
            Segment::Growing(segment) => segment.delete(&keys, ts),
            Segment::Sealed(segment) => segment.delete(&keys, ts),
        };
    }

    /// Updates some fields, also for keys without a row. Of the dynamic keys, one is set or removed.
    fn update(&mut self, one_in: u64, fields: &[FieldId]) -> Arc<Updates> {
        let (ts, keys) = self.next(one_in);
        let new = Vec::from_iter(keys.iter().map(|key| Row::drawn(self.seed, *key, ts.0)));
        let name = ["size", "color"][ts.0 as usize % 2];
        for (key, new) in keys.iter().zip(&new) {
            let Some(row) = self.past[ts.0 as usize].get_mut(key) else {
                continue;
            };
            row.written = ts.0;
            for field in fields {
                match (*field, new.dynamic.get(name)) {
                    (PRICE, _) => row.price = new.price,
                    (BODY, _) => row.body.clone_from(&new.body),
                    (_, Some(value)) => drop(row.dynamic.insert(name.to_owned(), value.clone())),
                    (_, None) => drop(row.dynamic.remove(name)),
                }
            }
        }

        let patch_of =
            |row: &Row| patch::new("{}", &[(name, row.dynamic.get(name).map(Value::to_string))]);
        let changed = fields.iter().map(|field| {
            let values = match *field {
                PRICE => prices(&new),
                BODY => bodies(&new),
                _ => Arc::new(StringArray::from_iter(new.iter().map(patch_of))),
            };
            (self.schema.field_by_id(*field).unwrap(), values)
        });
        let batch = update_batch(&self.schema, &PkList::Int(keys), changed.collect()).unwrap();
        let updates = Arc::new(Updates::logged(&batch, ts).unwrap());
        match &self.segment {
            Segment::Growing(segment) => drop(segment.update(&updates)),
            Segment::Sealed(segment) => segment.update(&updates),
        }
        updates
    }

    /// Updates of few and of many rows, with a delete among them and reads between them.
    fn change(&mut self) {
        for round in 0..4 {
            let draw = number(self.seed, self.now().0 as i64, 98);
            let fields: [&[FieldId]; 4] = [&[PRICE], &[BODY], &[DYNAMIC], &[PRICE, BODY, DYNAMIC]];
            self.update(
                [2, 3, 40][(draw % 3) as usize],
                fields[(draw / 3 % 4) as usize],
            );
            if round == 2 {
                self.delete(12);
            }
            self.check_at(self.now());
        }
    }

    fn seal(&mut self) {
        let Segment::Growing(segment) = &self.segment else {
            panic!("the segment is sealed");
        };
        let files = segment.seal(Compression::Always, &self.cancel).unwrap();
        self.segment = Segment::Sealed(open(&self.schema, 2, files));
    }

    fn sealed(&self) -> &Arc<SealedSegment> {
        match &self.segment {
            Segment::Sealed(segment) => segment,
            Segment::Growing(_) => panic!("the segment is growing"),
        }
    }

    fn index(&mut self) {
        let size = IndexBuild::JsonPath {
            path: vec![PathStep::Key("size".to_owned())],
            cast: JsonCast::Double,
            kind: ScalarIndexKind::Inverted,
        };
        let price = IndexBuild::Scalar(ScalarIndexKind::Sorted);
        for (field, build) in [(PRICE, price), (BODY, IndexBuild::Text), (DYNAMIC, size)] {
            let options = GraphOptions::default();
            let file = IndexFile {
                index: IndexId(field.0),
                field,
                bytes: build_index(self.sealed(), field, &build, &options, &self.cancel).unwrap(),
                build,
                name: format!("index of {field}"),
            };
            self.segment = Segment::Sealed(Arc::new(self.sealed().with_index(file).unwrap()));
        }
    }

    /// Merges the segment by itself. Returns whether the new one has an Updates file.
    fn fold(&mut self, until: Timestamp) -> bool {
        let sources = std::slice::from_ref(self.sealed());
        let merged = merge(sources, until, &self.schema, None, &self.cancel).unwrap();
        assert!(merged.dropped <= Some(until));
        let has_updates = merged
            .files
            .files
            .iter()
            .any(|file| file.role == FileRole::Updates);
        self.segment = Segment::Sealed(open(&self.schema, 3, merged.files));
        has_updates
    }

    /// Reads at every timestamp from `first` on. The latest comes first, so that layers are too new.
    fn check_from(&self, first: Timestamp) {
        (first.0..=self.now().0)
            .rev()
            .for_each(|at| self.check_at(Timestamp(at)));
    }

    fn check_at(&self, at: Timestamp) {
        let table = &self.past[at.0 as usize];
        let all = QuerySpec {
            fields: vec![PRICE, BODY, DYNAMIC],
            at,
            ..query_spec()
        };
        assert!(
            table_of(&self.query(&all)) == *table,
            "seed {} at {at}",
            self.seed
        );

        for (text, passes) in FILTERS {
            let expected = table
                .iter()
                .filter(|(_, row)| passes(row))
                .map(|(key, _)| *key);
            let expected = Vec::from_iter(expected);
            let filter = Some(predicate(&self.schema, text));
            let spec = QuerySpec {
                filter: filter.clone(),
                at,
                ..query_spec()
            };
            let case = format!("seed {} at {at}: {text}", self.seed);
            assert_eq!(ints_of(&self.query(&spec)), expected, "{case}");

            let vectors = self.schema.field_by_id(VECTOR).unwrap();
            let search = SearchSpec {
                filter,
                at,
                ..search_spec(vectors, Metric::L2, KEYS as usize)
            };
            let (count, hits) = match &self.segment {
                Segment::Growing(it) => (
                    it.count(&spec, &self.cancel),
                    it.search(&search, &self.cancel),
                ),
                Segment::Sealed(it) => (
                    it.count(&spec, &self.cancel),
                    it.search(&search, &self.cancel),
                ),
            };
            let mut found = hit_ids(&hits.unwrap()[0]);
            found.sort_unstable();
            assert_eq!(
                (count.unwrap(), found),
                (expected.len() as u64, expected),
                "{case}"
            );
        }
    }

    fn query(&self, spec: &QuerySpec) -> Rows {
        match &self.segment {
            Segment::Growing(segment) => segment.query(spec, &self.cancel).unwrap(),
            Segment::Sealed(segment) => segment.query(spec, &self.cancel).unwrap(),
        }
    }
}

fn prices(rows: &[Row]) -> ArrayRef {
    Arc::new(Int64Array::from_iter(rows.iter().map(|row| row.price)))
}

fn bodies(rows: &[Row]) -> ArrayRef {
    Arc::new(StringArray::from_iter(
        rows.iter().map(|row| row.body.as_deref()),
    ))
}

fn table_of(rows: &Rows) -> Table {
    let column = |at| rows.batch.column(at);
    let written = column(1).as_primitive::<UInt64Type>().values().iter();
    let prices = column(2).as_primitive::<Int64Type>().iter();
    let texts = column(3)
        .as_string::<i32>()
        .iter()
        .zip(column(4).as_string::<i32>());
    let values = written
        .zip(prices)
        .zip(texts)
        .map(|((written, price), (body, dynamic))| Row {
            written: *written,
            price,
            body: body.map(str::to_owned),
            dynamic: serde_json::from_str(dynamic.unwrap()).unwrap(),
        });
    ints_of(rows).into_iter().zip(values).collect()
}

#[test]
fn reads_have_the_values_of_their_timestamp_in_every_stage() {
    // Without spare memory there are neither layers nor dictionaries.
    for (seed, spare_bytes) in [(1, u64::MAX / 2), (3, 0)] {
        let mut pair = Pair::new(seed, spare_bytes);
        pair.upsert(1);
        pair.change();
        pair.upsert(5);
        pair.change();
        pair.check_from(Timestamp(0));

        pair.seal();
        pair.check_from(Timestamp(0));
        pair.index();
        let before_changes = pair.now();
        pair.change();
        pair.check_from(Timestamp(0));

        assert!(pair.fold(before_changes));
        pair.index();
        pair.check_from(before_changes);
        assert!(!pair.fold(pair.now()));
        pair.check_from(pair.now());
    }
}

#[test]
fn updates_that_are_applied_again_or_in_another_order_change_nothing() {
    let mut pair = Pair::new(4, u64::MAX / 2);
    pair.upsert(1);
    let mut all = vec![pair.update(2, &[PRICE])];
    // The first update must not reach the rows that this upsert writes.
    pair.upsert(2);
    all.push(pair.update(2, &[PRICE, DYNAMIC]));
    pair.seal();
    all.extend([pair.update(2, &[PRICE]), pair.update(3, &[DYNAMIC])]);
    let bytes = pair.sealed().updates().bytes();

    let stored = Updates::decode("log", &Updates::encode(&all).unwrap()).unwrap();
    assert_eq!(stored.len(), 3, "the updates of the price share a batch");
    stored.iter().rev().for_each(|it| pair.sealed().update(it));
    assert_eq!(pair.sealed().updates().bytes(), bytes);
    pair.check_from(Timestamp(0));
}

#[test]
fn damaged_updates_are_refused() {
    let mut pair = Pair::new(5, 0);
    let bytes = Updates::encode(&[pair.update(50, &[PRICE, DYNAMIC])]).unwrap();
    for at in (0..bytes.len()).step_by(7) {
        let mut damaged = bytes.to_vec();
        damaged[at] ^= 0x10;
        assert_eq!(
            Updates::decode("log", &damaged.into()).unwrap_err().file,
            "log",
            "{at}"
        );
        assert!(Updates::decode("log", &bytes.slice(..at)).is_err(), "{at}");
    }
}
