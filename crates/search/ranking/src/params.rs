//! Helpers for the request parameters of searches and queries.

use holdfast_types::Failure;

/// Rounds to this many decimal places.
pub fn round_number(number: f64, digits: u32) -> f64 {
    let factor = 10f64.powi(digits.cast_signed());
    (number * factor).round() / factor
}

/// The error for a Milvus feature that Holdfast does not support.
pub fn unsupported(what: &str) -> Failure {
    Failure::new(
        holdfast_types::Code::Unsupported,
        format!("{what} is not supported by this version of Holdfast"),
    )
}
