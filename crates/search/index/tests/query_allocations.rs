//! A query in a graph allocates next to nothing, once its thread has answered one.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
};

use holdfast_index::{
    AllowedRows, Cancel, Forced, HnswEffort, HnswIndex, HnswParams, QueryVector, RecallTarget,
    SearchMethod, VectorData, build_hnsw, lay_out_derived_and_calibrate,
};
use holdfast_types::Metric;
use rand::{RngExt, SeedableRng, rngs::StdRng};

const ROWS: usize = 2_000;
const DIM: usize = 16;
const QUERIES: usize = 100;

/// Counts the bytes that each thread allocates.
struct Counting;

thread_local! {
    static ALLOCATED: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: every call is forwarded to the system's allocator with the same arguments.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.set(ALLOCATED.get() + layout.size());
        // SAFETY: the caller keeps the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the contract of `dealloc`, and `memory` came from `System`.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[test]
fn a_query_allocates_little_more_than_its_candidates() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut random = |len| Vec::from_iter((0..len).map(|_| rng.random_range(-1.0..1.0_f32)));
    let rows = random(ROWS * DIM);
    let queries = Vec::from_iter((0..QUERIES).map(|_| QueryVector::F32(random(DIM))));
    let data = &VectorData::F32 {
        dim: DIM,
        data: &rows,
    };
    let cancel = &Cancel::new();
    let file = build_hnsw(data, None, Metric::L2, HnswParams::nearest(16, 60), cancel).unwrap();
    let file = lay_out_derived_and_calibrate(file, data, cancel).unwrap();
    let index = HnswIndex::open(file.into()).unwrap();
    let index = index.with_derived_blocks(cancel).unwrap().unwrap();
    let index = index.forced(Forced::Walk);

    let effort = HnswEffort::Recall(RecallTarget::new(0.98, 10));
    let plan = index.plan(data, 10, effort, AllowedRows::All);
    let bytes_per_query = || {
        let before = ALLOCATED.get();
        for query in &queries {
            let found = index.estimate(data, query, &plan, AllowedRows::All, cancel);
            assert_eq!(found.unwrap().1.method, SearchMethod::RankedWalk);
        }
        (ALLOCATED.get() - before) / QUERIES
    };
    bytes_per_query();
    let bytes = bytes_per_query();
    assert!(bytes < 2_000, "{bytes}");
}
