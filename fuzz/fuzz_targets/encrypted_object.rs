//! See `holdfast_fuzz::stored::encrypted_object`.
#![cfg_attr(not(test), no_main)]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    holdfast_fuzz::stored::encrypted_object(input);
});
