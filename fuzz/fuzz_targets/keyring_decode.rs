//! See `holdfast_fuzz::keyring::decode`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    holdfast_fuzz::keyring::decode(input);
});
