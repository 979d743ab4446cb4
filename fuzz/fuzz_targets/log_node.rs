//! See `holdfast_fuzz::node::log_node`.
#![cfg_attr(not(test), no_main)]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    holdfast_fuzz::node::log_node(input);
});
