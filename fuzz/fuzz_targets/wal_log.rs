//! See `holdfast_fuzz::log::directory`.
#![cfg_attr(not(test), no_main)]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    holdfast_fuzz::log::directory(input);
});
