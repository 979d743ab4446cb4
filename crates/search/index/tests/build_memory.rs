//! Index builds allocate no more than their memory estimates, and not much less.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use holdfast_index::{
    BuildProgress, Cancel, GraphBuilder, HnswBuild, HnswLayout, HnswParams, IvfParams, VectorData,
    build_bytes, build_ivf, lay_out_derived_and_calibrate, lay_out_fast,
};
use holdfast_types::Metric;
use rand::{RngExt, SeedableRng, rngs::StdRng};

/// Counts what is allocated.
struct Counting;

static NOW: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);

// SAFETY: every call is forwarded to the system's allocator with the same arguments.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let now = NOW.fetch_add(layout.size(), Relaxed) + layout.size();
        PEAK.fetch_max(now, Relaxed);
        // SAFETY: the caller keeps the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        NOW.fetch_sub(layout.size(), Relaxed);
        // SAFETY: the caller keeps the contract of `dealloc`, and `memory` came from `System`.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Random vectors.
fn vectors(rows: usize, dim: usize, seed: u64) -> Vec<f32> {
    let mut random = StdRng::seed_from_u64(seed);
    (0..rows * dim)
        .map(|_| random.random_range(-1.0..1.0_f32))
        .collect()
}

#[test]
fn a_build_needs_about_what_it_says() {
    let cases = [
        (30_000, 8, 16, HnswLayout::Compact, GraphBuilder::Holdfast),
        (20_000, 32, 16, HnswLayout::Compact, GraphBuilder::Holdfast),
        (6_000, 384, 16, HnswLayout::Compact, GraphBuilder::Holdfast),
        (6_000, 64, 48, HnswLayout::Compact, GraphBuilder::Holdfast),
        (20_000, 32, 16, HnswLayout::Derived, GraphBuilder::Holdfast),
        (6_000, 384, 16, HnswLayout::Derived, GraphBuilder::Holdfast),
        (6_000, 128, 16, HnswLayout::Fast, GraphBuilder::Holdfast),
        (4_000, 384, 24, HnswLayout::Fast, GraphBuilder::Holdfast),
        (6_000, 8, 4, HnswLayout::Compact, GraphBuilder::HnswRs),
        (6_000, 32, 16, HnswLayout::Compact, GraphBuilder::HnswRs),
        (3_000, 384, 48, HnswLayout::Fast, GraphBuilder::HnswRs),
    ];
    for (rows, dim, m, layout, builder) in cases {
        let params = HnswParams {
            m,
            ef_construction: 60,
        };
        let values = vectors(rows, dim, 7);
        let data = VectorData::F32 { dim, data: &values };
        let cancel = Cancel::new();
        let before = NOW.load(Relaxed);
        PEAK.store(before, Relaxed);
        let build = HnswBuild {
            builder,
            ..HnswBuild::new(Metric::L2, params)
        };
        let index = build.run(&data, None, &cancel).unwrap();
        let index = match layout {
            HnswLayout::Compact => index,
            HnswLayout::Derived => lay_out_derived_and_calibrate(index, &data, &cancel).unwrap(),
            HnswLayout::Fast => lay_out_fast(index, &data, &cancel).unwrap(),
        };
        let needed = (PEAK.load(Relaxed) - before) as u64;
        drop(index);
        let said = build_bytes(rows as u64, dim, params, layout, builder);
        let case = format!(
            "{rows} rows x {dim}, M {m}, {layout:?} by {builder:?}: {needed} bytes, {said} said"
        );
        assert!(needed <= said, "{case}");
        assert!(said < needed * 2 + (2 << 20), "{case}");
    }
    // IVF builds are measured in the same test, because all threads share the allocation counters.
    for (rows, dim, nlist, refine) in [
        (20_000, 8, None, false),
        (6_000, 768, None, false),
        (6_000, 384, Some(65_536), true),
    ] {
        let params = IvfParams { nlist, refine };
        let values = vectors(rows, dim, 7);
        let data = VectorData::F32 { dim, data: &values };
        let before = NOW.load(Relaxed);
        PEAK.store(before, Relaxed);
        let progress = BuildProgress::new();
        let cancel = Cancel::new();
        build_ivf(&data, Metric::L2, params, &progress, &cancel).unwrap();
        let needed = (PEAK.load(Relaxed) - before) as u64;
        let said = params.build_bytes(rows as u64, dim);
        let case = format!("{rows} rows x {dim}, {params:?}: {needed} bytes, {said} said");
        assert!(needed <= said, "{case}");
        assert!(said < needed * 2 + (2 << 20), "{case}");
    }
}
