//! See `holdfast_fuzz::stored::archive_object`.
#![cfg_attr(not(test), no_main)]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    holdfast_fuzz::stored::archive_object(input);
});
