//! The slice of a namespace answers as a segment that has only its rows.

use holdfast_types::{Namespace, columns};

use super::*;
use crate::Compression;
use crate::GrowingSegment;

fn with_namespaces(plain: &CollectionSchema) -> Arc<CollectionSchema> {
    let mut schema = plain.clone();
    schema.fields[0].is_primary = false;
    schema
        .fields
        .push(FieldSchema::stored_key(FieldId(200), plain.primary()));
    Arc::new(schema)
}

fn append(
    segment: &GrowingSegment,
    plain: &CollectionSchema,
    namespace: &Namespace,
    keys: &[i64],
    ts: u64,
) {
    let mut arrays = rows(plain, keys, namespace.stable_hash().into())
        .columns()
        .to_vec();
    arrays.push(
        namespace
            .stored_keys(&PkList::from_array(&*arrays[0]).unwrap())
            .to_array(),
    );
    let batch = RecordBatch::try_new(columns::row_schema(segment.schema()), arrays).unwrap();
    segment.append(&batch, Timestamp(ts), Lsn(ts)).unwrap();
}

#[test]
fn a_slice_has_the_rows_and_deletes_of_its_namespace_alone() {
    let cancel = &Cancel::new();
    let namespaces = ["a", "ab", "b"].map(|name| Namespace::new(name).unwrap());
    for key_type in [DataType::Int64, DataType::VarChar] {
        let plain = every_type(key_type);
        let schema = with_namespaces(&plain);
        let shared = growing(&schema, 1);
        let alone = namespaces.each_ref().map(|_| growing(&schema, 1));
        for (keys, ts) in [(0..40, 10), (40..75, 20)] {
            let keys: Vec<i64> = keys.collect();
            for (namespace, alone) in namespaces.iter().zip(&alone) {
                append(&shared, &plain, namespace, &keys, ts);
                append(alone, &plain, namespace, &keys, ts);
            }
        }
        let pair = Pair::new(
            &schema,
            &shared.seal(Compression::Always, cancel).unwrap(),
            None,
        );
        for ((first, namespace), alone) in (0..).zip(&namespaces).zip(&alone) {
            // The delete at 15 comes before its second key is written.
            for (keys, ts) in [([first, first + 40], 15), ([first + 10, first + 50], 30)] {
                let keys =
                    namespace.stored_keys(&keys.into_iter().map(|key| pk(&plain, key)).collect());
                pair.delete(&keys, ts);
                shared.delete(&keys, Timestamp(ts));
                alone.delete(&keys, Timestamp(ts));
            }
        }
        for segment in [pair.whole, pair.ranged].map(Arc::new) {
            let absent = Namespace::new("abc").unwrap();
            assert!(segment.in_namespace(&absent, None).unwrap().is_none());
            for (namespace, alone) in namespaces.iter().zip(&alone) {
                let slice = cold(|| segment.in_namespace(namespace, None))
                    .0
                    .unwrap()
                    .unwrap();
                let fresh = shared.in_namespace(namespace).unwrap();
                assert_eq!(alone.count(&query_spec(), cancel).unwrap(), 72);
                for (filter, at) in [
                    ("", 12),
                    ("", 30),
                    ("flag and i8 > 0", 25),
                    ("text like '%1%' or array_length(ints) > 1", 30),
                    ("doc is not null and v16 is null", 30),
                ] {
                    let spec = QuerySpec {
                        filter: Some(predicate(&schema, filter)),
                        fields: plain.fields.iter().map(|field| field.id).collect(),
                        at: Timestamp(at),
                        ..query_spec()
                    };
                    let expected = alone.query(&spec, cancel).unwrap();
                    assert_eq!(
                        cold(|| slice.query(&spec, cancel)).0.unwrap(),
                        expected,
                        "{filter}"
                    );
                    assert_eq!(fresh.query(&spec, cancel).unwrap(), expected, "{filter}");
                }
                for field in schema.vectors() {
                    let is_binary = field.data_type.vector() == Some(VectorType::Binary);
                    let spec = search_spec(
                        field,
                        if is_binary {
                            Metric::Hamming
                        } else {
                            Metric::Ip
                        },
                        100,
                    );
                    let scored = |hits: &[Hit]| {
                        hits.iter()
                            .map(|hit| (hit.pk.clone(), hit.distance.to_bits()))
                            .collect::<HashSet<_>>()
                    };
                    let expected = scored(&alone.search(&spec, cancel).unwrap()[0]);
                    let hits = cold(|| in_steps(&slice, &spec, cancel))
                        .0
                        .unwrap()
                        .remove(0);
                    assert_eq!(scored(&hits), expected, "{}", field.name);
                    assert_eq!(scored(&fresh.search(&spec, cancel).unwrap()[0]), expected);
                    // The fields of hits are fetched from the whole segment.
                    let rows: Vec<_> = hits.iter().map(|hit| hit.row.row).collect();
                    let fetched =
                        cold(|| segment.fetch(&rows, &[schema.primary().id], Timestamp::MAX))
                            .0
                            .unwrap();
                    let keys = PkList::from_array(&**fetched.column(0)).unwrap();
                    assert!(keys.iter().eq(hits.into_iter().map(|hit| hit.pk)));
                }
            }
        }
    }
}

#[test]
fn a_slice_may_span_chunks_and_fetches_only_its_own_blocks() {
    let cancel = &Cancel::new();
    let plain = dense();
    let schema = with_namespaces(&plain);
    let mut namespaces = ["a", "b"].map(|name| Namespace::new(name).unwrap());
    namespaces.sort();
    let shared = growing(&schema, 1);
    for (namespace, rows) in namespaces.iter().zip([65_500, 100]) {
        append(&shared, &plain, namespace, &Vec::from_iter(0..rows), 10);
    }
    let pair = Pair::new(
        &schema,
        &shared.seal(Compression::Off, cancel).unwrap(),
        None,
    );
    let spec = QuerySpec {
        filter: Some(predicate(&schema, "id % 25 == 0")),
        ..query_spec()
    };
    for segment in [pair.whole, pair.ranged].map(Arc::new) {
        let (found, _, bytes) = cold(|| {
            segment
                .in_namespace(&namespaces[1], None)?
                .unwrap()
                .query(&spec, cancel)
        });
        assert_eq!(
            keys_of(&found.unwrap()),
            [0, 25, 50, 75].map(|key| namespaces[1].stored_key(&Pk::Int(key)))
        );
        assert!(bytes <= 6 << 16, "{bytes}");
    }
}
