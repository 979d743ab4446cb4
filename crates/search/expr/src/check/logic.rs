//! Builds `and`, `or` and `not`, simplified.
//!
//! Every simplification preserves three-valued logic:
//! `false and unknown` is false, `true or unknown` is true.

use super::chain;
use crate::predicate::{CompareOp, Predicate};

pub(crate) fn and(parts: Vec<Predicate>) -> Predicate {
    let mut flat = Vec::with_capacity(parts.len());
    for part in parts {
        match part {
            Predicate::Const(true) => {}
            Predicate::Const(false) => return Predicate::Const(false),
            Predicate::And(inner) => flat.extend(inner),
            other => flat.push(other),
        }
    }
    let mut flat = chain::to_lists(flat, CompareOp::Ne);
    match flat.len() {
        0 => Predicate::Const(true),
        1 => flat.remove(0),
        _ => Predicate::And(flat),
    }
}

pub(crate) fn or(parts: Vec<Predicate>) -> Predicate {
    let mut flat = Vec::with_capacity(parts.len());
    for part in parts {
        match part {
            Predicate::Const(false) => {}
            Predicate::Const(true) => return Predicate::Const(true),
            Predicate::Or(inner) => flat.extend(inner),
            other => flat.push(other),
        }
    }
    let mut flat = chain::to_lists(flat, CompareOp::Eq);
    match flat.len() {
        0 => Predicate::Const(false),
        1 => flat.remove(0),
        _ => Predicate::Or(flat),
    }
}

pub(crate) fn not(part: Predicate) -> Predicate {
    match part {
        Predicate::Const(truth) => Predicate::Const(!truth),
        Predicate::Not(inner) => *inner,
        other => Predicate::Not(Box::new(other)),
    }
}
