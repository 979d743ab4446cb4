//! See `holdfast_fuzz::stored::catalog`.
#![cfg_attr(not(test), no_main)]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    holdfast_fuzz::stored::catalog(input);
});
