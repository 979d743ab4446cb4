//! See `holdfast_fuzz::import::numpy`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    holdfast_fuzz::import::numpy(input);
});
