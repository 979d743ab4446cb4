//! Cargo accepts no package without a target, and this one must not have a library. The manifest
//! says why, and `tidy` has the tests.

fn main() {}
