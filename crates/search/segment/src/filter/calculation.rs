//! Evaluates a comparison of calculated numbers, such as `price * count > budget`, for 64 rows at a time.
//!
//! All numbers become f64, so that one vectorised loop serves integers, floats and JSON keys that have
//! both. That is exact while every value stays below [`EXACT_MAX`]. Any other value becomes
//! [`UNDECIDED`], and its row is evaluated alone, by the rules of [`Scalar`].

use arrow_array::{Array, PrimitiveArray, types::ArrowPrimitiveType};
use holdfast_expr::{ArithOp, CompareOp, FieldAccess, Operand};
use holdfast_index::{Cancel, with_wide_vectors};

use super::{
    Truth,
    operand::{Scalar, ScalarColumn},
};

/// Number of rows of a block, which is one word of a bit set.
const BLOCK_ROWS: usize = u64::BITS as usize;
/// In a block with fewer selected rows than this, they are evaluated one by one.
const SELECTED_MIN: u32 = 6;
/// Integers below 2^52 are exact as f64, and their quotient is never rounded up to the next integer.
const EXACT_MAX: f64 = (1_u64 << 52) as f64;
/// Stands for a null, a value that is no number, and a result that may not be exact. Every operation
/// passes it on.
pub(super) const UNDECIDED: f64 = f64::NAN;

/// What is known about the type of an operand's numbers. Division depends on it. The result of an
/// operation has the later type of its operands.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NumberType {
    Int,
    IntOrFloat,
    Float,
}

/// Fills a slice with the numbers of consecutive rows, beginning at the given one.
type ReadNumbers<'a> = Box<dyn Fn(usize, &mut [f64]) + 'a>;

/// The numbers of an operand in all rows.
pub(super) struct Numbers<'a> {
    pub(super) number_type: NumberType,
    pub(super) read: ReadNumbers<'a>,
}

/// Returns the numbers of a field or path, or `None` if they can't be read in blocks.
type NumbersOf<'f, 'a> = &'f dyn Fn(&FieldAccess) -> Option<Numbers<'a>>;

impl<'a> Numbers<'a> {
    /// `None` unless the column is numeric.
    pub(super) fn of_column(column: &'a dyn Array) -> Option<Self> {
        Some(match ScalarColumn::new(column).ok()? {
            ScalarColumn::Int8(array) => Self::of_array(array, f64::from),
            ScalarColumn::Int16(array) => Self::of_array(array, f64::from),
            ScalarColumn::Int32(array) => Self::of_array(array, f64::from),
            ScalarColumn::Int64(array) => Self::of_array(array, |value| value as f64),
            ScalarColumn::Float(array) => Self::of_array(array, f64::from),
            ScalarColumn::Double(array) => Self::of_array(array, f64::from),
            ScalarColumn::Bool(_) | ScalarColumn::Str(_) => return None,
        })
    }

    fn of_array<T: ArrowPrimitiveType>(
        array: &'a PrimitiveArray<T>,
        convert: impl Fn(T::Native) -> f64 + 'a,
    ) -> Self {
        Self {
            number_type: if T::DATA_TYPE.is_integer() {
                NumberType::Int
            } else {
                NumberType::Float
            },
            read: Box::new(move |first, numbers| {
                for (number, &value) in numbers.iter_mut().zip(&array.values()[first..]) {
                    *number = convert(value);
                }
                if let Some(nulls) = array.nulls() {
                    for (row, number) in (first..).zip(numbers) {
                        if nulls.is_null(row) {
                            *number = UNDECIDED;
                        }
                    }
                }
            }),
        }
    }

    /// `None` if the operand can't be calculated in blocks. The parser's nesting limit bounds the
    /// recursion.
    fn of(operand: &Operand, numbers_of: NumbersOf<'_, 'a>) -> Option<Self> {
        match operand {
            Operand::Literal(value) => match Scalar::of_value(value)? {
                Scalar::Int(value) => Some(Self::constant(NumberType::Int, value as f64)),
                Scalar::Float(value) => Some(Self::constant(NumberType::Float, value)),
                _ => None,
            },
            Operand::Column(access) => numbers_of(access),
            Operand::Arith { op, left, right } => {
                Self::of(left, numbers_of)?.apply(*op, Self::of(right, numbers_of)?)
            }
            Operand::ArrayLength(_) => None,
        }
    }

    fn constant(number_type: NumberType, value: f64) -> Self {
        Self {
            number_type,
            read: Box::new(move |_, numbers| numbers.fill(value)),
        }
    }

    fn apply(self, op: ArithOp, right: Self) -> Option<Self> {
        let number_type = self.number_type.max(right.number_type);
        let read = match (op, number_type) {
            (ArithOp::Add, _) => self.combine(right, |a, b| a + b),
            (ArithOp::Sub, _) => self.combine(right, |a, b| a - b),
            (ArithOp::Mul, _) => self.combine(right, |a, b| a * b),
            (ArithOp::Div, NumberType::Float) => self.combine(right, |a, b| a / b),
            (ArithOp::Div, NumberType::Int) => self.combine(right, |a, b| (a / b).trunc()),
            (ArithOp::Div, NumberType::IntOrFloat) => self.combine(right, |a, b| {
                let has_float = (a.fract() != 0.0) | (b.fract() != 0.0);
                if has_float { a / b } else { UNDECIDED }
            }),
            (ArithOp::Mod, NumberType::Int) => self.combine(right, |a, b| a - (a / b).trunc() * b),
            _ => return None,
        };
        Some(Self { number_type, read })
    }

    /// Applies an operation to the numbers of two operands. A result that is too large or not finite
    /// becomes [`UNDECIDED`] when the next operation reads it.
    fn combine(self, right: Self, operation: impl Fn(f64, f64) -> f64 + 'a) -> ReadNumbers<'a> {
        Box::new(move |first, numbers| {
            let others = &mut [0.0; BLOCK_ROWS][..numbers.len()];
            (self.read)(first, numbers);
            (right.read)(first, others);
            with_wide_vectors(
                #[inline(always)]
                || {
                    for (a, &b) in numbers.iter_mut().zip(&*others) {
                        let are_exact = (a.abs() < EXACT_MAX) & (b.abs() < EXACT_MAX);
                        let result = operation(*a, b);
                        *a = if are_exact { result } else { UNDECIDED };
                    }
                },
            );
        })
    }
}

/// The comparison `left <op> right`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Calculation<'p> {
    pub(super) left: &'p Operand,
    pub(super) op: CompareOp,
    pub(super) right: &'p Operand,
}

impl Calculation<'_> {
    /// Evaluates the `selected` of `rows` rows. `one_row` evaluates those that blocks do not decide.
    /// If the work is cancelled, the result is undefined.
    pub(super) fn evaluate(
        self,
        rows: usize,
        selected: &[u64],
        numbers_of: NumbersOf<'_, '_>,
        one_row: impl Fn(usize) -> Option<bool>,
        cancel: &Cancel,
    ) -> Truth {
        let mut truth = Truth::unknown(rows);
        let mut undecided = selected.to_vec();
        if let Some(left) = Numbers::of(self.left, numbers_of)
            && let Some(right) = Numbers::of(self.right, numbers_of)
        {
            // The difference of two floats is zero only if they are equal, and always has the right sign.
            let read_differences = left.combine(right, |a, b| a - b);
            let mut differences = [0.0; BLOCK_ROWS];
            for (block, word) in undecided.iter_mut().enumerate() {
                if word.count_ones() >= SELECTED_MIN && !cancel.is_cancelled() {
                    let first = block * BLOCK_ROWS;
                    read_differences(first, &mut differences[..BLOCK_ROWS.min(rows - first)]);
                    let (yes, no) = self.compare_with_zero(&differences);
                    truth.set_word(block, yes & *word, no & *word);
                    *word &= !(yes | no);
                }
            }
        }
        let others = Truth::of_selected(rows, &undecided, cancel, one_row);
        truth.set_from(&others, &undecided);
        truth
    }

    /// Returns a bit for each difference that makes the comparison true, and for each that makes it false.
    fn compare_with_zero(self, differences: &[f64; BLOCK_ROWS]) -> (u64, u64) {
        let (at_most, at_least) = with_wide_vectors(
            #[inline(always)]
            || {
                let mut at_most = 0;
                let mut at_least = 0;
                for (i, &difference) in differences.iter().enumerate() {
                    at_most |= u64::from(difference <= 0.0) << i;
                    at_least |= u64::from(difference >= 0.0) << i;
                }
                (at_most, at_least)
            },
        );
        let yes = match self.op {
            CompareOp::Eq => at_most & at_least,
            CompareOp::Ne => at_most ^ at_least,
            CompareOp::Lt => at_most & !at_least,
            CompareOp::Le => at_most,
            CompareOp::Gt => at_least & !at_most,
            CompareOp::Ge => at_least,
        };
        (yes, (at_most | at_least) & !yes)
    }
}
