//! Searches that see only one tenant.
//!
//! If a collection has the property `partitionkey.isolation`, each search must contain
//! `key == value` literally. A forgotten filter is then an error, instead of returning the rows of
//! all tenants. As in Milvus, queries and deletes need no such filter.

use holdfast_expr::{CompareOp, FieldAccess, Operand, Predicate};
use holdfast_meta::CollectionMeta;
use holdfast_types::{Failure, FieldId};

/// If the collection isolates its tenants, refuses a search whose filter does not name exactly one
/// value of the partition key.
pub(crate) fn check(meta: &CollectionMeta, filter: Option<&Predicate>) -> Result<(), Failure> {
    let Some(key) = meta.isolating_key() else {
        return Ok(());
    };
    let problem = match filter.map(|filter| names_one(filter, key.id)) {
        Some(Ok(true)) => return Ok(()),
        Some(Err(how)) => format!("partition key isolation does not support {how}"),
        Some(Ok(false)) | None => "partition key not found in expr or the expr is invalid when validating partition key isolation".to_owned(),
    };
    Err(Failure::invalid(format!(
        "{problem}: write `{} == ...` in the filter, combined with other conditions by `and` only",
        key.name
    )))
}

/// Whether the condition restricts the field to one value that it names. Fails with the name of the
/// operator if the condition uses the field in another way.
fn names_one(condition: &Predicate, key: FieldId) -> Result<bool, &'static str> {
    match condition {
        Predicate::And(parts) => {
            let mut named = false;
            for part in parts {
                named |= names_one(part, key)?;
            }
            Ok(named)
        }
        Predicate::Compare {
            left: Operand::Column(access),
            op: CompareOp::Eq,
            right: Operand::Literal(_),
        } => Ok(access.field == key),
        other if reads(other, key) => Err(way(other, key)),
        _ => Ok(false),
    }
}

fn reads(condition: &Predicate, key: FieldId) -> bool {
    let mut found = false;
    condition.visit_accesses(&mut |access: &FieldAccess| found |= access.field == key);
    found
}

/// The name of a condition that reads the key in a way that is not allowed.
fn way(condition: &Predicate, key: FieldId) -> &'static str {
    match condition {
        // `not in` and `!=` are named after what is inside.
        Predicate::Not(inner) => match &**inner {
            Predicate::In { .. } => "IN",
            _ => "NOT",
        },
        Predicate::Or(parts) => {
            let inside = parts.iter().filter(|part| reads(part, key));
            let mut others = inside.filter_map(|part| names_one(part, key).err());
            others.next().unwrap_or("OR")
        }
        Predicate::In { .. } => "IN",
        Predicate::Compare { op, .. } => match op {
            CompareOp::Eq => "a comparison with anything but a value",
            CompareOp::Ne => "NotEqual",
            CompareOp::Lt => "LessThan",
            CompareOp::Le => "LessEqual",
            CompareOp::Gt => "GreaterThan",
            CompareOp::Ge => "GreaterEqual",
        },
        Predicate::Like { .. } => "LIKE",
        Predicate::IsNull { .. } => "IS NULL",
        Predicate::And(_)
        | Predicate::Elements { .. }
        | Predicate::Const(_)
        | Predicate::Call { .. }
        | Predicate::Exists { .. }
        | Predicate::Contains { .. }
        | Predicate::BoolColumn(_)
        | Predicate::Spatial { .. }
        | Predicate::TextMatch { .. } => "such a condition",
    }
}

#[cfg(test)]
mod tests;
