//! Tests that dictionaries agree with row-by-row evaluation, are built only when they pay off, and
//! stay within their memory.

mod arithmetic;
mod calculations;
mod groups;
mod patterns;
mod summaries;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use holdfast_expr::{FieldAccess, Predicate};
use holdfast_index::{BitSet, Cancel};
use holdfast_types::{CollectionSchema, DataType, FieldSchema, Lsn, PkList, Timestamp, columns};
use proptest::{collection::vec, option, prelude::*, sample::select};

use super::{Dictionaries, Dictionary, Lookup, cache::PATHS_MAX, plan};
use crate::{
    Compression, QuerySpec, fields, filter,
    fixture::{self, ID, field, predicate, schema_of, spare},
};

/// Values that are written the same in JSON and in filters.
#[rustfmt::skip]
const SCALARS: &[&str] = &[
    "0", "-0.0", "1", "1.0", "2", "2.5", "-3", "9007199254740992", "9007199254740993", "9007199254740992.0",
    "9223372036854775807", "1e300", r#""""#, r#""1""#, r#""a""#, r#""ab""#, r#""b""#, r#""é""#, "true", "false",
];
const OPERATORS: &[&str] = &["==", "!=", "<", "<=", ">", ">="];

struct Table {
    schema: Arc<CollectionSchema>,
    batch: RecordBatch,
}

impl Table {
    /// Rows with the JSON field `j`.
    fn of_documents(documents: impl IntoIterator<Item = Option<String>>) -> Self {
        let json = FieldSchema {
            nullable: true,
            ..field(101, "j", DataType::Json)
        };
        let schema = schema_of(vec![field(ID.0, "id", DataType::Int64), json]);
        let documents: ArrayRef = Arc::new(StringArray::from_iter(documents));
        let ids = Arc::new(Int64Array::from_iter_values(0..documents.len() as i64));
        let batch = RecordBatch::try_new(columns::row_schema(&schema), vec![ids, documents]);
        Self {
            schema,
            batch: batch.unwrap(),
        }
    }

    /// 2,000 rows in which `j["a"]` has ten values.
    fn of_digits() -> Self {
        Self::of_documents((0..2_000).map(|row| Some(format!(r#"{{"a":{}}}"#, row % 10))))
    }

    fn dictionary(&self, access: &FieldAccess) -> Arc<Dictionary> {
        let rows = self.batch.num_rows();
        let column = fields::column(&self.batch, &self.schema, access.field).unwrap();
        let mut chunks = [column.slice(0, 7), column.slice(7, rows - 7)]
            .into_iter()
            .map(Some);
        Arc::new(Dictionary::build(access, rows, &mut chunks, &Cancel::new()).unwrap())
    }

    /// Rows with these JSON values in `j["a"]`, and the dictionary of that path.
    fn of_values(values: impl IntoIterator<Item = String>) -> (Self, Arc<Dictionary>) {
        let table = Self::of_documents(
            values
                .into_iter()
                .map(|it| Some(format!(r#"{{"a":{it}}}"#))),
        );
        let dictionary = table.dictionary(&table.access("a"));
        (table, dictionary)
    }

    /// The path to a key of `j`.
    fn access(&self, key: &str) -> FieldAccess {
        let mut found = None;
        predicate(&self.schema, &format!(r#"exists j["{key}"]"#))
            .visit_accesses(&mut |access| found = Some(access.clone()));
        found.unwrap()
    }

    /// Like [`Self::check_with`], with new dictionaries.
    fn check(&self, filter: &Predicate) {
        let mut built = std::collections::HashMap::new();
        filter.visit_accesses(&mut |access| {
            built
                .entry(access.clone())
                .or_insert_with(|| self.dictionary(access));
        });
        self.check_with(filter, &|access| built.get(access).cloned());
    }

    /// Compares the rows in which a filter is true, and those in which it is false, with the row-by-row
    /// evaluation. Few candidates make a lookup take other methods than many do.
    fn check_with(
        &self,
        filter: &Predicate,
        dictionary_of: &dyn Fn(&FieldAccess) -> Option<Arc<Dictionary>>,
    ) {
        let rows = self.batch.num_rows();
        let truth = filter::eval(filter, &self.batch, &self.schema).unwrap();
        let text = filter.to_text(&self.schema);
        for wanted in [true, false] {
            let lookup = plan::lookup(filter, wanted, dictionary_of);
            let lookup = lookup.unwrap_or_else(|| panic!("no lookup for {text}"));
            for step in [1, 3, 97] {
                let mut found = BitSet::new(rows);
                (0..rows).step_by(step).for_each(|row| found.set(row));
                let expected = found.ones().filter(|row| truth.get(*row) == Some(wanted));
                let expected: Vec<usize> = expected.collect();
                lookup.retain(&mut found, &Cancel::new()).unwrap();
                assert_eq!(
                    found.ones().collect::<Vec<_>>(),
                    expected,
                    "{text} is {wanted}"
                );
            }
        }
    }

    /// Does what a read does, and returns whether dictionaries have answered it.
    fn read(&self, dictionaries: &Dictionaries, filter: &str, cancel: &Cancel) -> bool {
        let filter = predicate(&self.schema, filter);
        dictionaries.build_due(&filter, &self.schema, &self.batch, cancel);
        let is_answered = dictionaries.lookup(&filter, &self.schema).is_some();
        if !is_answered {
            dictionaries.record_scan(&filter, &self.schema, self.batch.num_rows());
        }
        is_answered
    }
}

/// Objects whose keys may be missing or repeated.
fn object(value: impl Strategy<Value = String>) -> impl Strategy<Value = String> {
    let member = (select(&["a", "b"][..]), value).prop_map(|(k, v)| format!(r#""{k}":{v}"#));
    vec(member, 0..5).prop_map(|members| format!("{{{}}}", members.join(",")))
}

fn document() -> impl Strategy<Value = String> {
    let only_in_json = ["null", "18446744073709551615", r#""\u0061""#];
    let scalar = select([SCALARS, &only_in_json].concat()).prop_map(str::to_owned);
    let list = |item| vec(item, 0..5).prop_map(|it: Vec<String>| format!("[{}]", it.join(",")));
    let item = prop_oneof![5 => scalar.clone(), 1 => list(scalar.clone().boxed())].boxed();
    let value = prop_oneof![3 => scalar, 2 => list(item.clone()), 1 => object(item)].boxed();
    prop_oneof![9 => object(value.clone()), 1 => value]
}

fn json_filter() -> impl Strategy<Value = String> {
    let paths = select(&[r#"j["a"]"#, r#"j["b"]"#, r#"j["a"]["b"]"#, r#"j["a"][1]"#][..]);
    let forms = select(
        &[
            "PATH OP ONE",
            "PATH OP ONE and PATH < 2.5",
            "PATH in [SOME]",
            "PATH not in [SOME]",
            "PATH is null",
            "exists PATH",
            r#"PATH like "a%""#,
            r#"PATH like "%b""#,
            r#"PATH =~ "^a""#,
            "PATH / 2 OP 0",
            "PATH % 2 OP 0",
            "array_length(PATH) OP 2",
            "json_contains(PATH, ONE)",
            "json_contains_any(PATH, [SOME])",
            "json_contains_all(PATH, [SOME])",
        ][..],
    );
    let values = (select(SCALARS), vec(select(SCALARS), 0..4));
    let leaf =
        (forms, paths, select(OPERATORS), values).prop_map(|(form, path, op, (one, some))| {
            // Booleans have no order.
            let op = if one.parse::<bool>().is_ok() && op != "!=" {
                "=="
            } else {
                op
            };
            let text = form.replace("PATH", path).replace("OP", op);
            text.replace("ONE", one).replace("SOME", &some.join(","))
        });
    leaf.prop_recursive(3, 6, 2, |inner| {
        prop_oneof![
            inner.clone().prop_map(|it| format!("not ({it})")),
            (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("({a}) and ({b})")),
            (inner.clone(), inner).prop_map(|(a, b)| format!("({a}) or ({b})")),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn filters_on_json_give_the_answers_of_the_rows(
        documents in vec(option::weighted(0.95, document()), 200..260),
        filters in vec(json_filter(), 1..60),
    ) {
        let table = Table::of_documents(documents);
        for filter in filters {
            table.check(&predicate(&table.schema, &filter));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3))]

    /// The first filters scan shredded keys, and later ones use dictionaries that were built from those.
    #[test]
    fn segments_with_shredded_keys_give_the_answers_of_the_documents(
        documents in vec(option::weighted(0.95, document()), 128),
        filters in vec(json_filter(), 12),
    ) {
        const COPIES: usize = 32;
        // Only keys that are a small part of their documents are shredded.
        let pad = |it: String| it.replacen("{\"", &format!(r#"{{"long":"{:0999}",""#, 0), 1);
        let documents: Vec<_> = documents.into_iter().map(|it| it.map(pad)).collect();
        let table = Table::of_documents(documents.clone());
        let copies = Table::of_documents(vec![documents; COPIES].concat());
        let growing = fixture::growing(&table.schema, 1);
        growing.append(&copies.batch, Timestamp(1), Lsn(1)).unwrap();
        let files = growing.seal(Compression::Off, &Cancel::new()).unwrap();
        let stored = crate::file::arrow::read("columns", &files.files[0].bytes).unwrap().schema;
        let names: Vec<_> = stored.fields().iter().map(|it| it.name()).collect();
        prop_assert_eq!(names, ["$ts", "id", "j", "$key/101/61", "$key/101/62"]);

        let sealed = fixture::open(&table.schema, 1, files);
        // No dictionary tells a null column from the document `null`.
        let mixed = filters[..3].iter().map(|it| format!("({it}) or j is null"));
        for text in filters.iter().cloned().chain(mixed) {
            let filter = predicate(&table.schema, &text);
            let truth = filter::eval(&filter, &table.batch, &table.schema).unwrap();
            let expected = (0..128 * COPIES).filter(|row| truth.get(row % 128) == Some(true));
            let spec = QuerySpec { filter: Some(filter), ..fixture::query_spec() };
            let found = sealed.find(&spec, &Cancel::new()).unwrap();
            prop_assert!(found.iter().map(|it| it.row.0 as usize).eq(expected), "{text}");
        }
    }
}

#[test]
fn filters_on_declared_fields_give_the_answers_of_the_rows() {
    let schema = fixture::every_type(DataType::Int64);
    let batch = fixture::rows(&schema, &(0..400).collect::<Vec<_>>(), 1);
    let table = Table { schema, batch };
    let check = |filter: &str| table.check(&predicate(&table.schema, filter));
    // A value that some row has, as a user would write it.
    let stored = |name: &str| {
        let field = table.schema.fields.iter().find(|it| it.name == name);
        let column = fields::column(&table.batch, &table.schema, field.unwrap().id).unwrap();
        let lists = arrow_array::cast::AsArray::as_list_opt::<i32>(&column);
        let cells = crate::Cell::of_column(lists.map_or(&column, |it| it.values())).unwrap();
        let mut texts = cells.into_iter().filter_map(|cell| match cell {
            crate::Cell::Null | crate::Cell::Json(_) => None,
            crate::Cell::Int(value) => Some(value.to_string()),
            // Only its rounding makes this literal equal to the stored value.
            crate::Cell::Float(value) if name == "f32" => {
                Some(format!("{:?}", value * (1.0 + 1e-12)))
            }
            crate::Cell::Float(value) => Some(format!("{value:?}")),
            crate::Cell::Text(value) => Some(format!("{value:?}")),
        });
        [texts.next().unwrap(), texts.next_back().unwrap()]
    };
    for operand in [
        "i8", "i16", "i32", "i64", "f32", "f64", "text", "ints[1]", "texts[0]",
    ] {
        let [a, b] = stored(operand.split('[').next().unwrap());
        for op in OPERATORS {
            check(&format!("{operand} {op} {a}"));
        }
        check(&format!("{operand} in [{a}, {b}] or flag"));
    }
    for list in ["ints", "texts"] {
        let [a, b] = stored(list);
        check(&format!("array_contains({list}, {a})"));
        check(&format!("array_contains_any({list}, [{a}, {b}])"));
        check(&format!("array_contains_all({list}, [{a}, {b}, {a}])"));
        check(&format!("array_length({list}) > 1 or {list} is null"));
    }
    check("i32 % 3 == 1 and f32 * 2 > 0.5 and text is not null");
    check(&format!(
        "i32 in {:?}",
        (0..1_000).step_by(2).collect::<Vec<_>>()
    ));
}

#[test]
fn the_second_read_of_a_segment_builds_a_dictionary_that_ends_with_the_segment() {
    let table = Table::of_digits();
    let (memory, cancel) = spare(u64::MAX);
    let growing = fixture::growing(&table.schema, 1);
    growing.append(&table.batch, Timestamp(1), Lsn(1)).unwrap();
    let sealed = fixture::open(
        &table.schema,
        1,
        growing.seal(Compression::Off, &Cancel::new()).unwrap(),
    );
    let spec = |digit: u32| QuerySpec {
        filter: Some(predicate(
            &table.schema,
            &format!(r#"j["a"] == {digit} and id >= 10"#),
        )),
        ..fixture::query_spec()
    };
    let bytes_per_row = || memory.used.load(Relaxed) / 2_000;

    assert_eq!(growing.count(&spec(1), &cancel).unwrap(), 199);
    assert_eq!(sealed.count(&spec(1), &cancel).unwrap(), 199);
    assert_eq!(bytes_per_row(), 0);
    assert_eq!(
        sealed.filter_cost(&spec(2).filter.unwrap(), Timestamp::MAX),
        None
    );

    assert_eq!(growing.count(&spec(2), &cancel).unwrap(), 199);
    assert_eq!(bytes_per_row(), 8);
    sealed.delete(
        &PkList::from_array(&Int64Array::from(vec![12])).unwrap(),
        Timestamp(2),
    );
    let found = fixture::ints_of(&sealed.query(&spec(2), &cancel).unwrap());
    assert_eq!(found, (22..2_000).step_by(10).collect::<Vec<_>>());
    assert_eq!(bytes_per_row(), 16);
    assert!(
        sealed
            .filter_cost(&spec(3).filter.unwrap(), Timestamp::MAX)
            .is_some()
    );
    assert!(sealed.query_cost(&spec(77)).unwrap() < sealed.query_cost(&spec(3)).unwrap() / 10);

    drop((growing, sealed));
    assert_eq!(memory.used.load(Relaxed), 0);
}

#[test]
fn json_filters_on_unflushed_rows_and_small_segments_have_a_known_cost() {
    let table = Table::of_digits();
    let cancel = Cancel::new();
    let growing = fixture::growing(&table.schema, 1);
    // The second chunk is too small for a dictionary.
    for rows in [table.batch.slice(0, 900), table.batch.slice(900, 5)] {
        growing.append(&rows, Timestamp(1), Lsn(1)).unwrap();
    }
    let sealed = fixture::open(
        &table.schema,
        1,
        growing.seal(Compression::Off, &cancel).unwrap(),
    );
    let costs = |filter: &str| {
        let spec = QuerySpec {
            filter: Some(predicate(&table.schema, filter)),
            ..fixture::query_spec()
        };
        let costs = [growing.query_cost(&spec), sealed.query_cost(&spec)];
        growing.count(&spec, &cancel).unwrap();
        sealed.count(&spec, &cancel).unwrap();
        costs
    };
    let [scan, _] = costs(r#"j["a"] == 1"#);
    assert_eq!(costs(r#"j["a"] == 2"#), [None; 2], "dictionaries are built");
    for lookup in costs(r#"j["a"] == 3"#) {
        assert!(lookup.unwrap() < scan.unwrap() / 5);
    }
    assert_eq!(costs(r#"j["a"] like "%1%""#), [None; 2]);
}

#[test]
fn without_memory_builds_become_rare_and_succeed_once_there_is_some() {
    let table = Table::of_digits();
    let dictionaries = Dictionaries::new(2_000);
    let (memory, cancel) = spare(1_000);
    let is_answered = |_| table.read(&dictionaries, r#"j["a"] == 1"#, &cancel);
    assert!(!(0..100).any(is_answered));
    assert_eq!(memory.refusals.load(Relaxed), 4);
    memory.limit.store(1 << 20, Relaxed);
    assert!((0..100).any(is_answered));
}

#[test]
fn long_distinct_texts_get_no_dictionary_but_passages_and_repeated_ones_do() {
    let document = |row| {
        Some(format!(
            r#"{{"own":"{row:03000}","passage":"{row:02000}","shared":"{:03000}"}}"#,
            row % 3
        ))
    };
    let table = Table::of_documents((0..100).map(document));
    let dictionaries = Dictionaries::new(100);
    let (memory, cancel) = spare(u64::MAX);
    assert!(!(0..5).any(|_| table.read(&dictionaries, r#"j["own"] == "x""#, &cancel)));
    assert_eq!(memory.used.load(Relaxed), 0);
    assert!((0..5).any(|_| table.read(&dictionaries, r#"j["shared"] == "x""#, &cancel)));
    assert!((0..5).any(|_| table.read(&dictionaries, r#"j["passage"] like "%7%""#, &cancel)));
}

#[test]
fn filters_on_ever_new_keys_displace_only_unused_dictionaries() {
    let table = Table::of_digits();
    let dictionaries = Dictionaries::new(2_000);
    let read = |filter: &str| table.read(&dictionaries, filter, &Cancel::new());
    let on_key = |key: usize| format!(r#"j["k{key}"] == 1"#);
    for key in [0, 1] {
        assert!(!read(&on_key(key)) && read(&on_key(key)));
    }
    let wide: Vec<String> = (2..200).map(on_key).collect();
    assert!(!read(&wide.join(" or ")) && read(&on_key(1)));
    for key in 2..=PATHS_MAX {
        assert!(read(&on_key(0)) && !read(&on_key(key)));
    }
    assert!(read(&on_key(0)) && !read(&on_key(1)));
}

#[test]
fn ranges_of_a_declared_number_get_a_dictionary_after_many_scans() {
    let table = Table::of_digits();
    let dictionaries = Dictionaries::new(2_000);
    let read = |_| table.read(&dictionaries, "id >= 5 and id < 90", &Cancel::new());
    assert!(!(0..50).any(read));
    assert!((0..50).any(read));
}

#[test]
fn a_filter_on_thirty_keys_gets_its_dictionaries() {
    let table = Table::of_digits();
    let dictionaries = Dictionaries::new(2_000);
    let filter = Vec::from_iter((0..30).map(|key| format!(r#"j["k{key}"] == 1"#))).join(" or ");
    assert!((0..30).any(|_| table.read(&dictionaries, &filter, &Cancel::new())));
}

#[test]
fn a_dictionary_does_not_outlive_its_schema() {
    let mut table = Table::of_digits();
    let dictionaries = Dictionaries::new(2_000);
    let (memory, cancel) = spare(u64::MAX);
    assert!((0..2).any(|_| table.read(&dictionaries, r#"j["a"] == 1"#, &cancel)));
    Arc::make_mut(&mut table.schema).version += 1;
    assert!(!table.read(&dictionaries, r#"j["a"] == 1"#, &cancel));
    assert_eq!(memory.used.load(Relaxed), 0);
}

#[test]
fn a_list_is_compared_only_with_lists_of_the_same_length_and_elements() {
    let lists = [
        "[1,2]", "[2,1]", "[1.0,2]", "[1,2,3]", "[1,3]", "[]", "1", "null",
    ];
    let (table, _) = Table::of_values(lists.repeat(10).into_iter().map(str::to_owned));
    let dictionaries = Dictionaries::new(80);
    let cancel = &Cancel::new();
    for (list, expected) in [("[1,2]", &[0, 1, 2][..]), ("[]", &[5])] {
        let text = format!(r#"j["a"] == {list}"#);
        assert!(!(0..2).any(|_| table.read(&dictionaries, &text, cancel)));
        let filter = predicate(&table.schema, &text);
        let trace = crate::explain::FilterTrace::default();
        let applied = dictionaries.apply(
            [&*filter],
            &table.schema,
            BitSet::full(80),
            |_, rows| Ok(rows),
            trace,
            cancel,
        );
        let (rows, rest) = applied.unwrap();
        assert!(
            rows.ones()
                .eq((0..80).filter(|row| expected.contains(&(row % 8))))
        );
        assert_eq!(rest, [&*filter]);
    }
}
