//! An empty library between each crate and `holdfast-features`, whose manifest explains the purpose.
//! Cargo would warn about a direct dependency on that package, because it has no library.
