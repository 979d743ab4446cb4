//! Recall on awkward distributions, for all metrics and both layouts: never more than 0.02 below that of
//! `hnsw_rs` at the same `ef`, and complete with a large one. The IVF index is nearly complete with
//! its defaults, and complete with all lists. A scan without an index reaches its target.
//! [`builder`] tests the graph builder on clustered rows.

mod builder;
mod distributions;
mod reference;

use std::{ops::Bound, sync::Arc};

use holdfast_index::{
    AllowedRows, BuildProgress, Cancel, DistanceRange, Forced, HnswIndex, HnswParams, IvfIndex,
    IvfParams, IvfSearch, Neighbor, QueryVector, ScannedColumn, SignCodes, SignEncoder, SignScan,
    VectorData, build_hnsw, build_ivf, flat_search, lay_out_derived_and_calibrate, lay_out_fast,
};
use holdfast_types::Metric;

use self::{
    distributions::{Set, Source},
    reference::Reference,
};

/// How much lower than that of `hnsw_rs` recall may be.
const LOSS_MAX: f64 = 0.02;

struct Size {
    seed: u64,
    rows: usize,
    dim: usize,
    ef_construction: usize,
    /// The number of hits, and `ef`.
    searches: &'static [(usize, usize)],
}

const SMALL: Size = Size {
    seed: 2,
    rows: 2_000,
    dim: 32,
    ef_construction: 64,
    searches: &[(10, 16), (10, 64), (40, 40)],
};

const LARGE: Size = Size {
    seed: 3,
    rows: 8_000,
    dim: 64,
    ef_construction: 100,
    searches: &[(10, 16), (10, 64), (10, 200), (100, 100)],
};

/// For each query, the exact `k` hits and the rows that tie with the last one.
fn exact_hits(set: &Set, data: &VectorData<'_>, metric: Metric, k: usize) -> Vec<Vec<Neighbor>> {
    let hits = |query: &Vec<f32>| {
        let query = QueryVector::F32(query.clone());
        let all = AllowedRows::All;
        let search = |k, to| {
            let from = Bound::Unbounded;
            let within = DistanceRange { from, to };
            flat_search(data, &query, metric, all, k, &within, &Cancel::new()).expect("no cancel")
        };
        let hits = search(k + 1, Bound::Unbounded);
        if hits[k].distance == hits[k - 1].distance {
            search(data.len(), Bound::Included(hits[k].distance))
        } else {
            hits
        }
    };
    set.queries.iter().map(hits).collect()
}

/// Returns the recall of `search`. Rows at the same distance count as equally good.
fn recall(
    set: &Set,
    exact: &[Vec<Neighbor>],
    k: usize,
    search: impl Fn(&[f32]) -> Vec<u32>,
) -> f64 {
    let mut found = 0;
    for (query, exact) in set.queries.iter().zip(exact) {
        let rows = search(query);
        let right = exact
            .iter()
            .take_while(|hit| hit.distance <= exact[k - 1].distance);
        found += right.filter(|hit| rows.contains(&hit.row)).count();
    }
    found as f64 / (k * set.queries.len()) as f64
}

/// Describes each search of this set whose recall is too low.
fn shortfalls(set: &Set, metric: Metric, size: &Size) -> Vec<String> {
    let dim = size.dim;
    let values = set.rows.concat();
    let cancel = &Cancel::new();
    let data = &VectorData::F32 { dim, data: &values };
    let params = HnswParams {
        m: 16,
        ef_construction: size.ef_construction,
    };
    let compact = build_hnsw(data, None, metric, params, cancel).expect("valid parameters");
    let fast = lay_out_fast(compact.clone(), data, cancel).expect("the same vectors");
    let derived =
        lay_out_derived_and_calibrate(compact.clone(), data, cancel).expect("the same vectors");
    let [compact, fast, derived] =
        [compact, fast, derived].map(|file| HnswIndex::open(file.into()).expect("a valid file"));
    let derived = derived.with_derived_blocks(cancel).expect("no cancel");
    let mut indexes = vec![("compact", compact), ("fast", fast)];
    indexes.extend(derived.map(|index| ("derived", index)));
    let reference = Reference::build(&set.rows, metric, params);
    let most = size.searches.iter().map(|&(k, _)| k).max().unwrap_or(1);
    let exact = exact_hits(set, data, metric, most);

    let beside_reference = size.searches.iter().map(|&(k, ef)| {
        let theirs = recall(set, &exact, k, |query| reference.search(query, k, ef));
        (k, ef, theirs - LOSS_MAX, true)
    });
    // At these widths, codes are scanned, and then vectors.
    let scans = [
        (10, size.rows / 16, 0.995, false),
        (10, size.rows / 4, 1.0, false),
    ];
    let mut shortfalls = Vec::new();
    for (k, ef, least, is_walk) in beside_reference.chain(scans) {
        for (layout, index) in &indexes {
            // So few rows would mostly be scanned.
            let walking = index.forced(Forced::Walk);
            let index = if is_walk { &walking } else { index };
            let ours = recall(set, &exact, k, |query| {
                let query = QueryVector::F32(query.to_vec());
                let all = AllowedRows::All;
                let hits = index.search(data, &query, k, ef, all, &DistanceRange::ALL, cancel);
                hits.expect("no cancel").iter().map(|hit| hit.row).collect()
            });
            if ours < least {
                shortfalls.push(format!(
                    "{layout}, {k} hits, ef {ef}: {ours:.3} < {least:.3}"
                ));
            }
        }
    }
    let params = IvfParams {
        nlist: Some(size.rows as u32 / 64),
        refine: true,
    };
    let file = build_ivf(data, metric, params, &BuildProgress::new(), cancel).expect("dense rows");
    let clustered = IvfIndex::open(file.into()).expect("a valid file");
    for (nprobe, least) in [(None, 0.95), (Some(size.rows), 1.0)] {
        let search = IvfSearch {
            k: 10,
            nprobe,
            recall: None,
            allow: AllowedRows::All,
            passing: data.len(),
            rows: None,
            within: &DistanceRange::ALL,
        };
        let ours = recall(set, &exact, search.k, |query| {
            let found = clustered.search(data, &QueryVector::F32(query.to_vec()), &search, cancel);
            let (hits, _) = found.expect("no cancel");
            hits.iter().map(|hit| hit.row).collect()
        });
        if ours < least {
            shortfalls.push(format!(
                "clustered, nprobe {nprobe:?}: {ours:.3} < {least:.3}"
            ));
        }
    }
    shortfalls
}

fn check(metrics: &[Metric], size: &Size) {
    let mut failures = Vec::new();
    for (name, distribution) in distributions::ALL {
        let set = distribution(&mut Source::new(size.seed, size.dim), size.rows);
        for &metric in metrics {
            let found = shortfalls(&set, metric, size);
            failures.extend(
                found
                    .iter()
                    .map(|text| format!("{name} by {metric}, {text}")),
            );
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn by_euclidean_distance() {
    check(&[Metric::L2], &SMALL);
}

#[test]
fn by_inner_product() {
    check(&[Metric::Ip], &SMALL);
}

#[test]
fn by_cosine() {
    check(&[Metric::Cosine], &SMALL);
}

#[test]
fn scans_without_an_index_reach_their_target() {
    const TARGET: f32 = 0.98;
    let (dim, k) = (64, 10);
    let mut failures = Vec::new();
    for (name, distribution) in distributions::ALL {
        let set = distribution(&mut Source::new(SMALL.seed, dim), SMALL.rows);
        let values = set.rows.concat();
        let data = VectorData::F32 { dim, data: &values };
        for metric in [Metric::L2, Metric::Ip, Metric::Cosine] {
            let column = ScannedColumn {
                data,
                codes: Some(&SignCodes::default()),
                allow: AllowedRows::All,
                first: 0,
            };
            let scan = SignScan {
                columns: &[column],
                encoder: &Arc::new(SignEncoder::of_first_rows(&[data], metric)),
                k,
                recall: Some(TARGET),
                within: &DistanceRange::ALL,
                bound: f32::INFINITY,
                read_ahead: &|_| {},
                cancel: &Cancel::new(),
            };
            let ours = recall(&set, &exact_hits(&set, &data, metric, k), k, |query| {
                let hits = scan.run(&QueryVector::F32(query.to_vec()));
                hits.expect("no cancel")
                    .iter()
                    .map(|hit| hit.neighbor.row)
                    .collect()
            });
            if ours < f64::from(TARGET) {
                failures.push(format!("{name} by {metric}: {ours:.3}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
#[ignore = "takes minutes: cargo test -p holdfast-index --test awkward -- --ignored"]
fn with_more_rows_and_dimensions() {
    check(&[Metric::L2, Metric::Ip, Metric::Cosine], &LARGE);
}
