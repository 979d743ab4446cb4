//! Rewrites chains of comparisons as lists: `a == 1 or a == 2 or …` as `a == 1 or a in [2, …]`, and
//! `a != 1 and a != 2 and …` as `a != 1 and a not in [2, …]`.
//!
//! Each term of a chain takes a pass over the rows, and a list takes one. The first term stays, so
//! that a chain is never mistaken for a list that the client wrote: a delete by a list of keys
//! counts the keys, and one by any other filter counts the rows.

use std::collections::HashMap;

use holdfast_types::Value;

use crate::predicate::{CompareOp, FieldAccess, InList, Operand, Predicate};

/// Minimum number of comparisons that are rewritten as a list. Fewer are faster as they are,
/// because each is a vectorised loop.
const TERMS_MIN: usize = 8;

/// For each column with many `op` comparisons, keeps the first and replaces the rest with a list.
/// `op` is `Eq` for the parts of an `or`, and `Ne` for the parts of an `and`.
pub(super) fn to_lists(parts: Vec<Predicate>, op: CompareOp) -> Vec<Predicate> {
    if parts.len() < TERMS_MIN {
        return parts;
    }
    let mut chains: HashMap<&FieldAccess, Vec<usize>> = HashMap::new();
    for (at, part) in parts.iter().enumerate() {
        if let Some((access, _)) = term(part, op) {
            chains.entry(access).or_default().push(at);
        }
    }
    let chains = chains.into_values().filter(|at| at.len() >= TERMS_MIN);
    let chains: Vec<Vec<usize>> = chains.collect();
    let mut parts: Vec<Option<Predicate>> = parts.into_iter().map(Some).collect();
    for chain in chains {
        let others = &chain[1..];
        let terms: Vec<Predicate> = others.iter().filter_map(|&at| parts[at].take()).collect();
        parts[others[0]] = list(&terms, op);
    }
    parts.into_iter().flatten().collect()
}

/// Builds the `in` or `not in` condition that replaces these comparisons of one column.
fn list(terms: &[Predicate], op: CompareOp) -> Option<Predicate> {
    let terms = || terms.iter().filter_map(|part| term(part, op));
    let list = Predicate::In {
        operand: Operand::Column(terms().next()?.0.clone()),
        values: InList::new(terms().map(|(_, value)| value.clone())),
    };
    Some(match op {
        CompareOp::Ne => Predicate::Not(Box::new(list)),
        _ => list,
    })
}

/// Returns the column and the literal if `part` is an `op` comparison that can be moved into a
/// list.
fn term(part: &Predicate, op: CompareOp) -> Option<(&FieldAccess, &Value)> {
    let Predicate::Compare {
        left: Operand::Column(access),
        op: found,
        right: Operand::Literal(value),
    } = part
    else {
        return None;
    };
    let fits = match value {
        Value::Null | Value::List(_) => false,
        Value::Float(_) => !access.result_type().is_some_and(|t| t.is_integer()),
        Value::Bool(_) | Value::Int(_) | Value::Str(_) => true,
    };
    (*found == op && fits).then_some((access, value))
}
