//! See `holdfast_fuzz::geometry::rtree`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    holdfast_fuzz::geometry::rtree(input);
});
