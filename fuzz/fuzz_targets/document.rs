//! See `holdfast_fuzz::documents::read`.
#![cfg_attr(not(test), no_main)]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    holdfast_fuzz::documents::read(input);
});
