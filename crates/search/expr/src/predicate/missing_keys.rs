//! The meaning that filters on a missing JSON key have in earlier versions of Milvus.

use holdfast_types::DataType;

use super::{CompareOp, FieldAccess, Operand, Predicate};

impl Predicate {
    /// Rewrites a filter so that a missing or null JSON key differs from every value, instead of being unknown: `!=` is
    /// true for it, and other conditions are false, so their negations are true.
    #[must_use]
    pub fn with_missing_keys_different(self) -> Self {
        self.decide_missing_keys(false)
    }

    fn decide_missing_keys(self, is_negated: bool) -> Self {
        let each = |children: Vec<Self>| {
            children
                .into_iter()
                .map(|it| it.decide_missing_keys(is_negated))
                .collect()
        };
        let leaf = match self {
            Self::And(children) => return Self::And(each(children)),
            Self::Or(children) => return Self::Or(each(children)),
            Self::Not(child) => return Self::Not(Box::new(child.decide_missing_keys(!is_negated))),
            leaf => leaf,
        };
        let Some(access) = leaf
            .tested_value()
            .filter(|it| it.data_type == DataType::Json && !it.path.is_empty())
            .cloned()
        else {
            return leaf;
        };
        if matches!(
            leaf,
            Self::Compare {
                op: CompareOp::Ne,
                ..
            }
        ) {
            Self::Or(vec![leaf, Self::IsNull { access }])
        } else if is_negated {
            Self::And(vec![leaf, Self::Exists { access }])
        } else {
            // Without a negation above it, an unknown condition passes the same rows as a false one.
            leaf
        }
    }

    /// Returns the column or path that a leaf condition tests.
    fn tested_value(&self) -> Option<&FieldAccess> {
        match self {
            Self::Compare { left: operand, .. }
            | Self::In { operand, .. }
            | Self::Like { operand, .. } => first_column(operand),
            Self::Contains { access, .. } | Self::BoolColumn(access) => Some(access),
            _ => None,
        }
    }
}

fn first_column(operand: &Operand) -> Option<&FieldAccess> {
    match operand {
        Operand::Literal(_) => None,
        Operand::Column(access) | Operand::ArrayLength(access) => Some(access),
        Operand::Arith { left, right, .. } => first_column(left).or_else(|| first_column(right)),
    }
}
