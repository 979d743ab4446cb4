//! Tests that grouping searches find the right groups without ranking the rows of full ones.

use holdfast_types::Metric;

use super::*;
use crate::{Compression, GroupBy, GroupCast, GrowingSegment, SealedSegment, SearchSpec, grouping};

const ROWS: usize = 600;

/// The same rows in a growing and a sealed segment, with these documents in `j`.
fn segments(documents: Vec<Option<String>>) -> (Table, GrowingSegment, Arc<SealedSegment>) {
    let documents = Table::of_documents(documents);
    let mut fields = documents.schema.fields.clone();
    fields.push(FieldSchema {
        nullable: true,
        ..fixture::vector(102, "v", DataType::FLOAT_VECTOR, 8)
    });
    let schema = schema_of(fields);
    let generated = fixture::rows(&schema, &Vec::from_iter(0..ROWS as i64), 1);
    let columns = [documents.batch.columns(), &generated.columns()[2..]].concat();
    let batch = RecordBatch::try_new(generated.schema(), columns).unwrap();
    let growing = fixture::growing(&schema, 1);
    for rows in [batch.slice(0, ROWS - 10), batch.slice(ROWS - 10, 10)] {
        growing.append(&rows, Timestamp(1), Lsn(1)).unwrap();
    }
    let sealed = fixture::open(
        &schema,
        1,
        growing.seal(Compression::Off, &Cancel::new()).unwrap(),
    );
    (Table { schema, batch }, growing, sealed)
}

fn search(table: &Table, group_by: Option<&GroupBy>, top_k: usize) -> SearchSpec {
    SearchSpec {
        group_by: group_by.cloned(),
        ..fixture::search_spec(&table.schema.fields[2], Metric::L2, top_k)
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn groups_are_those_of_all_rows_in_order(
        rare in vec(option::weighted(0.9, document()), 60),
        frequent in vec(option::weighted(0.7, object(select(&["1", "1.0", "[1]"][..]).prop_map(str::to_owned))), 3),
        (top_k, group_size, has_two_keys) in (1..40_usize, 1..4_usize, any::<bool>()),
        cast in option::of(any::<bool>()),
    ) {
        let documents = rare.into_iter().chain(frequent.into_iter().cycle());
        let (table, growing, sealed) = segments(documents.take(ROWS).collect());
        let group_by = GroupBy {
            others: Vec::from_iter(has_two_keys.then(|| table.access("b"))),
            cast: cast.map(|is_strict| GroupCast { to: Some(DataType::Int64), is_strict }),
            ..GroupBy::new(table.access("a"), group_size, true)
        };
        let cancel = &Cancel::new();
        let groups = grouping::groups_of(&group_by, |_| Ok(table.batch.column(1).clone())).unwrap();
        let all = fixture::hit_ids(&sealed.search(&search(&table, None, ROWS), cancel).unwrap()[0]);
        let all = all.into_iter().map(|id| (id, &groups[id as usize]));
        let best = grouping::best_groups(all, top_k, group_size);
        let expected: Vec<i64> = best.into_iter().flatten().map(|(id, _)| id).collect();
        let spec = search(&table, Some(&group_by), top_k);
        // The first searches have no memory for dictionaries, and must leave out the same rows.
        let answers = [&fixture::spare(0).1, cancel].map(|cancel| {
            [growing.search_explained(&spec, cancel), sealed.search_explained(&spec, cancel)]
                .map(|answer| answer.map(|(hits, work)| (fixture::hit_ids(&hits[0]), work.distances)).unwrap())
        });
        prop_assert_eq!(&answers[0], &answers[1]);
        for (hits, _) in &answers[1] {
            prop_assert_eq!(hits, &expected);
        }
    }
}

#[test]
fn a_search_for_more_groups_than_there_are_ends_after_two_scans() {
    let documents = (0..ROWS).map(|row| Some(format!(r#"{{"a":{}}}"#, row % 3)));
    let (table, growing, sealed) = segments(documents.collect());
    let spec = search(&table, Some(&GroupBy::new(table.access("a"), 1, false)), 10);
    let cancel = &Cancel::new();
    let vectors = (ROWS - table.batch.column(2).null_count()) as u64;
    for answer in [
        growing.search_explained(&spec, cancel),
        sealed.search_explained(&spec, cancel),
    ] {
        let (hits, work) = answer.unwrap();
        assert_eq!(hits[0].len(), 3);
        assert_eq!(work.distances, 2 * vectors);
    }
}
