//! The functions of a chain that compute a value from the columns of a row.

use holdfast_segment::Cell;

use super::Column;
use crate::{decay::Decay, params};

/// A function with its arguments.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Expr {
    /// Combines numbers.
    Combine {
        /// The input columns, each with its weight. A weight is 1 unless `mode` is
        /// [`Combine::Sum`].
        inputs: Vec<(Column, f64)>,
        mode: Combine,
        nulls: Nulls,
    },
    /// The decay factor for a column's value.
    Decay(Column, Decay),
    /// Rounds to this many decimal places.
    Round(Column, u32),
}

/// How numbers are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Combine {
    /// The sum, weighted if there are weights.
    Sum,
    Product,
    Largest,
    Smallest,
    Average,
}

/// What happens if a number is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Nulls {
    /// A missing input makes the result missing.
    Propagate,
    AsZero,
    /// Missing inputs are ignored.
    Skip,
}

impl Expr {
    /// The value for a row; `None` if it is missing.
    pub(super) fn value(&self, cells: &[Cell]) -> Option<f64> {
        match self {
            Self::Combine {
                inputs,
                mode,
                nulls,
            } => {
                let mut numbers = Vec::with_capacity(inputs.len());
                for (Column(at), weight) in inputs {
                    match (cells[*at].number(), nulls) {
                        (Some(number), _) => numbers.push(number * weight),
                        (None, Nulls::Propagate) => return None,
                        (None, Nulls::AsZero) => numbers.push(0.0),
                        (None, Nulls::Skip) => {}
                    }
                }
                combine(*mode, &numbers)
            }
            Self::Decay(Column(at), decay) => Some(decay.factor(cells[*at].number())),
            Self::Round(Column(at), digits) => cells[*at]
                .number()
                .map(|number| params::round_number(number, *digits)),
        }
    }
}

fn combine(mode: Combine, numbers: &[f64]) -> Option<f64> {
    let all = || numbers.iter().copied();
    if numbers.is_empty() {
        return None;
    }
    match mode {
        Combine::Sum => Some(all().sum()),
        Combine::Product => Some(all().product()),
        Combine::Largest => all().max_by(f64::total_cmp),
        Combine::Smallest => all().min_by(f64::total_cmp),
        Combine::Average => Some(all().sum::<f64>() / numbers.len() as f64),
    }
}
