//! Tests of the builder. `hnsw_rs` is the reference for the quality of graphs.

use bytes::Bytes;
use holdfast_index::{
    AllowedRows, BuildError, Cancel, Cancelled, DistanceRange, Forced, GraphBuilder, HnswBuild,
    HnswIndex, HnswParams, MergedIndex, QueryVector, VectorData, flat_search,
};
use holdfast_types::Metric;
use rand::{RngExt, SeedableRng, rngs::StdRng};

const PARAMS: HnswParams = HnswParams {
    m: 16,
    ef_construction: 100,
};
const DIM: usize = 32;

/// Points around 100 centres. Those of a centre are next to each other if `sorted`.
fn clustered(rng: &mut StdRng, n: usize, sorted: bool) -> Vec<f32> {
    let centres: Vec<f32> = (0..100 * DIM)
        .map(|_| rng.random_range(-1.0..1.0))
        .collect();
    let mut data = Vec::with_capacity(n * DIM);
    for i in 0..n {
        let centre = if sorted {
            i * 100 / n
        } else {
            rng.random_range(0..100)
        };
        let centre = &centres[centre * DIM..(centre + 1) * DIM];
        data.extend(centre.iter().map(|c| c + rng.random_range(-0.6..0.6_f32)));
    }
    data
}

fn build(
    builder: GraphBuilder,
    threads: usize,
    data: &[f32],
    metric: Metric,
    params: HnswParams,
) -> Vec<u8> {
    let pool = rayon::ThreadPoolBuilder::new().num_threads(threads).build();
    let rows = VectorData::F32 { dim: DIM, data };
    let build = HnswBuild {
        builder,
        ..HnswBuild::new(metric, params)
    };
    let run = || {
        build
            .run(&rows, None, &Cancel::new())
            .expect("valid parameters")
    };
    let bytes = pool.expect("a thread pool").install(run);
    assert_eq!(build.progress.rows(), data.len() / DIM);
    bytes
}

/// Recall@10 with beam width `ef` for 200 queries from the same clusters.
fn recall(file: Vec<u8>, data: &[f32], metric: Metric, ef: usize) -> f64 {
    let index = HnswIndex::open(Bytes::from(file)).expect("a valid file");
    let index = index.forced(Forced::Walk);
    let rows = VectorData::F32 { dim: DIM, data };
    let all = DistanceRange::ALL;
    let cancel = Cancel::new();
    let mut rng = StdRng::seed_from_u64(2);
    let mut found = 0;
    for _ in 0..200 {
        let near = rng.random_range(0..data.len() / DIM) * DIM;
        let near = data[near..near + DIM].iter();
        let query = near.map(|x| x + rng.random_range(-0.3..0.3_f32)).collect();
        let query = QueryVector::F32(query);
        let exact = flat_search(&rows, &query, metric, AllowedRows::All, 10, &all, &cancel)
            .expect("no cancel");
        let got = index.search(&rows, &query, 10, ef, AllowedRows::All, &all, &cancel);
        let far = exact[9].distance;
        found += got
            .expect("no cancel")
            .iter()
            .filter(|hit| hit.distance <= far)
            .count();
    }
    found as f64 / 2000.0
}

#[test]
fn graphs_are_as_good_as_those_of_hnsw_rs() {
    let mut rng = StdRng::seed_from_u64(1);
    for sorted in [false, true] {
        let data = clustered(&mut rng, 6000, sorted);
        for metric in [Metric::L2, Metric::Ip, Metric::Cosine] {
            let by = |builder| {
                let file = build(builder, 1, &data, metric, PARAMS);
                recall(file, &data, metric, 20)
            };
            let own = by(GraphBuilder::Holdfast);
            let reference = by(GraphBuilder::HnswRs);
            assert!(own > 0.85, "{metric}, sorted {sorted}: {own}");
            assert!(
                own > reference - 0.02,
                "{metric}, sorted {sorted}: {own}, hnsw_rs {reference}"
            );
        }
    }
}

#[test]
fn the_number_of_threads_does_not_change_the_file() {
    let data = clustered(&mut StdRng::seed_from_u64(3), 2000, false);
    let by = |threads| build(GraphBuilder::Holdfast, threads, &data, Metric::L2, PARAMS);
    assert!(by(1) == by(4));
}

#[test]
fn larger_parameters_build_better_graphs() {
    let data = clustered(&mut StdRng::seed_from_u64(4), 6000, false);
    let by = |m, ef_construction| {
        let params = HnswParams { m, ef_construction };
        let file = build(GraphBuilder::Holdfast, 2, &data, Metric::L2, params);
        recall(file, &data, Metric::L2, 12)
    };
    let small = by(4, 16);
    let more_links = by(16, 16);
    let wider = by(16, 200);
    assert!(small + 0.05 < more_links, "{small} {more_links}");
    assert!(more_links + 0.01 < wider, "{more_links} {wider}");
}

#[test]
fn rows_among_many_equal_ones_are_found() {
    let mut rng = StdRng::seed_from_u64(5);
    let mut data = clustered(&mut rng, 4000, false);
    // Every other row is the same.
    let same = data[..DIM].to_vec();
    for row in data.chunks_mut(DIM).step_by(2) {
        row.copy_from_slice(&same);
    }
    for metric in [Metric::L2, Metric::Cosine] {
        let file = build(GraphBuilder::Holdfast, 1, &data, metric, PARAMS);
        let got = recall(file, &data, metric, 64);
        assert!(got > 0.98, "{metric}: {got}");
    }
}

#[test]
fn a_build_ends_soon_after_it_is_cancelled() {
    let data = clustered(&mut StdRng::seed_from_u64(6), 100_000, false);
    let rows = VectorData::F32 {
        dim: DIM,
        data: &data,
    };
    let build = HnswBuild::new(Metric::L2, PARAMS);
    let cancel = Cancel::new();
    let built = std::thread::scope(|scope| {
        let running = scope.spawn(|| build.run(&rows, None, &cancel));
        while build.progress.rows() == 0 && !running.is_finished() {
            std::thread::yield_now();
        }
        cancel.cancel();
        running.join().unwrap()
    });
    assert_eq!(built, Err(BuildError::Cancelled(Cancelled)));
    assert!(build.progress.rows() < 100_000);
}

/// Builds an index for each part, then one over all rows that uses them. Row `i` is in part `part_of(i)`; without a part,
/// it is new. Some rows of the parts are not in the merged index.
fn merge(data: &[f32], metric: Metric, parts: usize, gone: f64) -> (Vec<f32>, Vec<u8>) {
    let mut rng = StdRng::seed_from_u64(7);
    let mut all: Vec<f32> = Vec::new();
    let mut files = Vec::new();
    let length = data.len() / DIM / parts * DIM;
    for part in data.chunks(length) {
        let mut rows = Vec::new();
        for row in part.chunks(DIM) {
            let left = !rng.random_bool(gone);
            rows.push(left.then_some((all.len() / DIM) as u32));
            all.extend(row.iter().filter(|_| left));
        }
        let file = build(GraphBuilder::Holdfast, 1, part, metric, PARAMS);
        files.push((
            HnswIndex::open(Bytes::from(file)).expect("a valid file"),
            rows,
        ));
    }
    let merged: Vec<MergedIndex<'_>> = files
        .iter()
        .map(|(index, rows)| MergedIndex {
            index,
            rows: rows.clone(),
        })
        .collect();
    let build = HnswBuild {
        merged: &merged,
        ..HnswBuild::new(metric, PARAMS)
    };
    let rows = VectorData::F32 {
        dim: DIM,
        data: &all,
    };
    let file = build
        .run(&rows, None, &Cancel::new())
        .expect("valid parameters");
    (all, file)
}

#[test]
fn merged_graphs_are_as_good_as_new_ones() {
    let mut rng = StdRng::seed_from_u64(8);
    for sorted in [false, true] {
        let data = clustered(&mut rng, 6000, sorted);
        for (parts, gone) in [(1, 0.0), (2, 0.0), (5, 0.1), (3, 0.6)] {
            let (data, merged) = merge(&data, Metric::L2, parts, gone);
            let new = build(GraphBuilder::Holdfast, 1, &data, Metric::L2, PARAMS);
            let merged = recall(merged, &data, Metric::L2, 10);
            let new = recall(new, &data, Metric::L2, 10);
            assert!(
                merged > new - 0.02,
                "{parts} parts, {gone} gone, sorted {sorted}: {merged}, new {new}"
            );
        }
    }
}
