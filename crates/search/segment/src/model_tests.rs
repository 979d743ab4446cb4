//! Compares growing, sealed and merged segments with a simple model, at every timestamp, after
//! random writes.

use std::sync::Arc;

use holdfast_index::{Cancel, QueryVector, SparseScoring, TermStatistics};
use holdfast_types::{
    CollectionSchema, DataType, IndexId, Lsn, Metric, Pk, PkList, Timestamp, time::visible,
};
use proptest::prelude::*;

use crate::{
    Compression, GrowingSegment, Hit, IndexBuild, IndexFile, Merged, QuerySpec, SealedSegment,
    SearchParams, SearchSpec, TermSpec, build_index,
    fixture::{
        ID, field, frequencies, growing, keys_of, number, open, pk, predicate, query_spec, rows,
        schema_of, search_spec, vector,
    },
    merge, merge_hits, merge_rows,
};

#[derive(Clone, Debug)]
enum Op {
    /// Upserts rows with these keys.
    Write(Vec<i64>),
    Delete(Vec<i64>),
    /// Turns the growing segment into a sealed one.
    Seal,
    /// Merges all sealed segments. Drops rows that were deleted in the first `n` quarters of the
    /// time so far.
    Merge(u64),
}

fn op() -> impl Strategy<Value = Op> {
    let keys = || prop::collection::vec(0_i64..12, 1..6);
    prop_oneof![
        5 => keys().prop_map(Op::Write),
        2 => keys().prop_map(Op::Delete),
        1 => Just(Op::Seal),
        1 => (0_u64..4).prop_map(Op::Merge),
    ]
}

/// A row of the model. Its content depends on key and timestamp.
#[derive(Debug)]
struct Row {
    key: i64,
    ts: u64,
    deleted: Option<u64>,
}

struct World {
    schema: Arc<CollectionSchema>,
    model: Vec<Row>,
    growing: GrowingSegment,
    sealed: Vec<Arc<SealedSegment>>,
    next_segment: i64,
    now: u64,
    /// The earliest timestamp at which reads are still complete.
    floor: u64,
}

impl World {
    fn new(key_type: DataType) -> Self {
        let schema = schema_of(vec![
            field(ID.0, "id", key_type),
            field(101, "n", DataType::Int64),
            vector(120, "v", DataType::FLOAT_VECTOR, 3),
            vector(121, "terms", DataType::SPARSE_VECTOR, 0),
        ]);
        Self {
            growing: growing(&schema, 0),
            schema,
            model: Vec::new(),
            sealed: Vec::new(),
            next_segment: 1,
            now: 10,
            floor: 0,
        }
    }

    fn keys(&self, keys: &[i64]) -> PkList {
        match self.schema.primary().data_type {
            DataType::Int64 => PkList::Int(keys.to_vec()),
            _ => PkList::Str(
                keys.iter()
                    .map(|k| crate::fixture::text_key(*k).into())
                    .collect(),
            ),
        }
    }

    fn delete(&mut self, keys: &[i64]) {
        for row in &mut self.model {
            if keys.contains(&row.key) && row.ts < self.now && row.deleted.is_none() {
                row.deleted = Some(self.now);
            }
        }
        let keys = self.keys(keys);
        self.growing.delete(&keys, Timestamp(self.now));
        for segment in &self.sealed {
            segment.delete(&keys, Timestamp(self.now));
            // Each delete is applied twice, as it can be during replay.
            segment.delete(&keys, Timestamp(self.now));
        }
    }

    fn apply(&mut self, op: &Op) {
        self.now += 2;
        match op {
            Op::Write(keys) => {
                let batch = rows(&self.schema, keys, self.now);
                self.growing
                    .append(&batch, Timestamp(self.now), Lsn(self.now))
                    .unwrap();
                self.delete(keys);
                for (i, key) in keys.iter().enumerate() {
                    if !keys[i + 1..].contains(key) {
                        self.model.push(Row {
                            key: *key,
                            ts: self.now,
                            deleted: None,
                        });
                    }
                }
            }
            Op::Delete(keys) => self.delete(keys),
            Op::Seal => {
                let files = self
                    .growing
                    .seal(Compression::Always, &Cancel::new())
                    .unwrap();
                if files.stats.is_some() {
                    self.sealed
                        .push(indexed(&open(&self.schema, self.next_segment, files)));
                }
                self.growing = growing(&self.schema, self.next_segment + 1);
                self.next_segment += 2;
            }
            Op::Merge(share) => {
                let drop_before = self.now * share / 4;
                let Merged { files, dropped, .. } = merge(
                    &self.sealed,
                    Timestamp(drop_before),
                    &self.schema,
                    None,
                    &Cancel::new(),
                )
                .unwrap();
                self.sealed.clear();
                if files.stats.is_some() {
                    self.sealed
                        .push(indexed(&open(&self.schema, self.next_segment, files)));
                }
                self.next_segment += 1;
                // Not `drop_before`: `dropped` is the exact timestamp as of which reads are
                // complete.
                self.floor = self.floor.max(dropped.unwrap_or_default().0);
            }
        }
    }

    fn check(&self, at: u64, ttl_before: Option<u64>, filter: Option<i64>) {
        let mut expect: Vec<(Pk, u64)> = self
            .model
            .iter()
            .filter(|row| {
                visible(Timestamp(row.ts), row.deleted.map(Timestamp), Timestamp(at))
                    && ttl_before.is_none_or(|expired| row.ts > expired)
                    && filter
                        .is_none_or(|below| ((number(row.ts, row.key, 101) % 10) as i64) < below)
            })
            .map(|row| (pk(&self.schema, row.key), row.ts))
            .collect();
        expect.sort();
        let filter = filter.map(|below| predicate(&self.schema, &format!("n < {below}")));
        let query = QuerySpec {
            filter: filter.clone(),
            at: Timestamp(at),
            ttl_before: ttl_before.map(|ts| Timestamp(ts).into()),
            ..query_spec()
        };
        let cancel = Cancel::new();
        let mut count = self.growing.count(&query, &cancel).unwrap();
        let mut parts = vec![self.growing.query(&query, &cancel).unwrap()];
        for segment in &self.sealed {
            count += segment.count(&query, &cancel).unwrap();
            parts.push(segment.query(&query, &cancel).unwrap());
        }
        let found = merge_rows(parts, None).unwrap();
        let keys: Vec<Pk> = expect.iter().map(|(key, _)| key.clone()).collect();
        assert_eq!(keys_of(&found), keys, "query at {at}");
        assert_eq!(count, expect.len() as u64, "count at {at}");
        let timestamps = crate::table::timestamps(&found.batch).unwrap();
        let timestamps: Vec<u64> = timestamps.values().to_vec();
        assert_eq!(timestamps, expect.iter().map(|e| e.1).collect::<Vec<_>>());

        let search = |top_k: usize| -> Vec<Hit> {
            let spec = SearchSpec {
                filter: filter.clone(),
                at: Timestamp(at),
                ttl_before: ttl_before.map(|ts| Timestamp(ts).into()),
                ..search_spec(self.schema.field("v").unwrap(), Metric::L2, top_k)
            };
            let mut parts = self.growing.search(&spec, &cancel).unwrap();
            for segment in &self.sealed {
                parts.extend(segment.search(&spec, &cancel).unwrap());
            }
            merge_hits(parts, top_k, None)
        };
        let all = search(1_000);
        let mut found: Vec<(Pk, u64)> = all.iter().map(|h| (h.pk.clone(), h.ts.0)).collect();
        found.sort();
        assert_eq!(found, expect, "search at {at}");
        let best: Vec<f32> = search(3).iter().map(|h| h.distance).collect();
        let expect: Vec<f32> = all.iter().take(3).map(|h| h.distance).collect();
        assert_eq!(best, expect, "top 3 at {at}");
    }
}

/// The segment with an index over its terms.
fn indexed(segment: &Arc<SealedSegment>) -> Arc<SealedSegment> {
    let field = segment.schema().field("terms").unwrap().id;
    let build = IndexBuild::SparseBm25;
    let bytes = build_index(
        segment,
        field,
        &build,
        &crate::GraphOptions::default(),
        &Cancel::new(),
    )
    .unwrap();
    let file = IndexFile {
        index: IndexId(1),
        field,
        build,
        name: "terms".to_owned(),
        bytes,
    };
    Arc::new(segment.with_index(file).unwrap())
}

const TERMS: [u32; 4] = [7, 21, 35, 63];
const K1: f64 = 1.2;
const B: f64 = 0.75;

impl World {
    /// Compares statistics and scores of terms with the formula in f64 over the visible rows.
    fn check_terms(&self, at: u64, ttl_before: Option<u64>) {
        let visible = self.model.iter().filter(|row| {
            visible(Timestamp(row.ts), row.deleted.map(Timestamp), Timestamp(at))
                && ttl_before.is_none_or(|expired| row.ts > expired)
        });
        let texts: Vec<(Pk, Vec<(u32, f32)>)> = visible
            .map(|row| (pk(&self.schema, row.key), frequencies(row.ts, row.key)))
            .collect();
        let length = |text: &[(u32, f32)]| text.iter().map(|(_, f)| f64::from(*f)).sum::<f64>();
        let total: f64 = texts.iter().map(|(_, text)| length(text)).sum();
        let has = |term: u32| move |(_, t): &&(Pk, Vec<_>)| t.iter().any(|(i, _)| *i == term);
        let rows_with = TERMS.map(|term| texts.iter().filter(has(term)).count() as u64);

        let field = self.schema.field("terms").unwrap();
        let at = Timestamp(at);
        let ttl_before = ttl_before.map(|ts| Timestamp(ts).into());
        let spec = TermSpec {
            field: field.id,
            terms: TERMS.into(),
            at,
            ttl_before,
        };
        let cancel = Cancel::new();
        // The second iteration is served from the cache.
        for _ in 0..2 {
            let mut sum: TermStatistics = self.growing.term_statistics(&spec, &cancel).unwrap();
            for segment in &self.sealed {
                sum.add(&segment.term_statistics(&spec, &cancel).unwrap());
            }
            assert_eq!(sum.rows, texts.len() as u64, "rows at {at}");
            assert_eq!(sum.rows_with, rows_with, "terms at {at}");
            assert!((sum.total_length - total).abs() < 1e-3, "length at {at}");
        }
        if texts.is_empty() {
            return;
        }
        // Keep the average positive even if no text has a term.
        let average = (total / texts.len() as f64).max(f64::MIN_POSITIVE);
        let weight = |n: u64| ((texts.len() as f64 - n as f64 + 0.5) / (n as f64 + 0.5)).ln_1p();
        let weights: Vec<(u32, f64)> = TERMS.into_iter().zip(rows_with.map(weight)).collect();
        let query = weights.iter().map(|(term, weight)| (*term, *weight as f32));
        let search = SearchSpec {
            queries: [QueryVector::Sparse(query.collect())].into(),
            params: SearchParams {
                scoring: SparseScoring::Bm25 {
                    k1: K1 as f32,
                    b: B as f32,
                    average_length: average as f32,
                },
                ..SearchParams::default()
            },
            at,
            ttl_before,
            ..search_spec(field, Metric::Bm25, 1_000)
        };
        let mut hits = self.growing.search(&search, &cancel).unwrap().remove(0);
        for segment in &self.sealed {
            hits.extend(segment.search(&search, &cancel).unwrap().remove(0));
        }
        for (key, text) in &texts {
            let norm = K1 * (1.0 - B + B * length(text) / average);
            let part = |(term, weight): &(u32, f64)| {
                let found = text.iter().find(|(i, _)| i == term);
                let f = found.map_or(0.0, |(_, f)| f64::from(*f));
                weight * f * (K1 + 1.0) / (f + norm)
            };
            let expect: f64 = weights.iter().map(part).sum();
            let found = hits.iter().find(|hit| hit.pk == *key);
            let score = found.map_or(0.0, |hit| -f64::from(hit.distance));
            assert!(
                (score - expect).abs() < 1e-4,
                "{key} at {at}: {score}, not {expect}"
            );
        }
    }
}

fn run(key_type: DataType, ops: &[Op]) {
    let mut world = World::new(key_type);
    for op in ops {
        world.apply(op);
    }
    for at in (world.floor..=world.now + 1).chain([u64::MAX]) {
        world.check(at, None, None);
        world.check_terms(at, None);
    }
    world.check_terms(world.now, Some(world.now / 2));
    world.check(world.now, None, Some(5));
    world.check(world.now, Some(world.now / 2), None);
    world.check(world.floor, Some(world.floor / 2), Some(7));
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        rng_seed: proptest::test_runner::RngSeed::Fixed(20_261_121),
        ..ProptestConfig::default()
    })]

    #[test]
    fn segments_with_integer_keys_agree_with_the_model(
        ops in prop::collection::vec(op(), 1..30)
    ) {
        run(DataType::Int64, &ops);
    }

    #[test]
    fn segments_with_text_keys_agree_with_the_model(
        ops in prop::collection::vec(op(), 1..30)
    ) {
        run(DataType::VarChar, &ops);
    }
}
