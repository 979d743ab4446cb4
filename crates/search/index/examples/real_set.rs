//! Builds, opens and searches an HNSW index over a real data set, and prints queries per second
//! with recall.
//!
//! Usage: `real_set BASE.npy QUERIES.npy [M] [EF_CONSTRUCTION]`. BASE has float16 or float32 rows,
//! QUERIES float32 rows. Rows are converted to f32 and normalised. The ground truth is computed by
//! exact search.

#[path = "../benches/methods/npy.rs"]
mod npy;

use std::{hint::black_box, path::Path, time::Instant};

use bytes::Bytes;
use holdfast_index::{
    AllowedRows, BitSet, Cancel, DistanceRange, HnswIndex, HnswParams, QueryVector, VectorData,
    build_hnsw, flat_search,
};
use holdfast_types::Metric;
use rand::{RngExt, SeedableRng, rngs::StdRng};

const K: usize = 10;

/// The rows of a file, normalised.
fn read_npy(path: &Path) -> (Vec<f32>, usize) {
    let (mut data, dim) = npy::read(path);
    for row in data.chunks_mut(dim) {
        let norm = row.iter().map(|x| x * x).sum::<f32>().sqrt();
        row.iter_mut().for_each(|x| *x /= norm);
    }
    (data, dim)
}

fn main() {
    let args: Vec<String> = std::env::args().collect();
    let number = |i: usize, default| {
        args.get(i)
            .map_or(default, |a| a.parse().expect("the argument is a number"))
    };
    let (base, dim) = read_npy(Path::new(&args[1]));
    let (queries, _) = read_npy(Path::new(&args[2]));
    let data = VectorData::F32 { dim, data: &base };
    let params = HnswParams {
        m: number(3, 16),
        ef_construction: number(4, 200),
    };
    let queries: Vec<QueryVector> = queries
        .chunks(dim)
        .map(|q| QueryVector::F32(q.to_vec()))
        .collect();
    let cancel = Cancel::new();

    let start = Instant::now();
    let bytes = build_hnsw(&data, None, Metric::Ip, params, &cancel).expect("the build succeeds");
    println!(
        "{} x {dim}: built in {:.1} s on {} threads, {:.1} MiB",
        data.len(),
        start.elapsed().as_secs_f64(),
        rayon::current_num_threads(),
        bytes.len() as f64 / 1048576.0
    );
    let bytes = Bytes::from(bytes);
    let start = Instant::now();
    let index = HnswIndex::open(bytes).expect("the file is valid");
    println!(
        "opened in {:.1} ms, quantized: {}",
        start.elapsed().as_secs_f64() * 1e3,
        index.is_quantized()
    );

    let mut rng = StdRng::seed_from_u64(1);
    for share in [1.0, 0.5, 0.1] {
        let mut bits = BitSet::new(data.len());
        (0..data.len())
            .filter(|_| rng.random_bool(share))
            .for_each(|row| bits.set(row));
        let allow = if share == 1.0 {
            AllowedRows::All
        } else {
            AllowedRows::Bits(&bits)
        };
        let start = Instant::now();
        let truth: Vec<Vec<u32>> = queries
            .iter()
            .map(|q| {
                let exact =
                    flat_search(&data, q, Metric::Ip, allow, K, &DistanceRange::ALL, &cancel);
                exact
                    .expect("the search is not cancelled")
                    .iter()
                    .map(|hit| hit.row)
                    .collect()
            })
            .collect();
        let flat = queries.len() as f64 / start.elapsed().as_secs_f64();
        println!("filter passes {:3.0} %: exact {flat:.0} QPS", share * 100.0);
        for ef in [10, 16, 32, 64, 128, 256] {
            let mut best = f64::MAX;
            let mut found = 0;
            for _ in 0..3 {
                found = 0;
                let start = Instant::now();
                for (q, truth) in queries.iter().zip(&truth) {
                    let hits = index
                        .search(&data, q, K, ef, allow, &DistanceRange::ALL, &cancel)
                        .expect("the search is not cancelled");
                    found += black_box(hits)
                        .iter()
                        .filter(|hit| truth.contains(&hit.row))
                        .count();
                }
                best = best.min(start.elapsed().as_secs_f64());
            }
            println!(
                "  ef {ef:3}: recall@{K} {:.4}, {:.0} QPS on one thread",
                found as f64 / (K * queries.len()) as f64,
                queries.len() as f64 / best
            );
        }
    }
}
