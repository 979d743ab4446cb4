//! The typed filter: the condition that a row must satisfy.
//!
//! Conditions have three values: true, false and *unknown*. A comparison is unknown if an operand
//! is null, or a JSON path that is absent or JSON null. `not unknown` is unknown. A row passes only
//! if the whole predicate is true. `is null` and `exists` are never unknown. If a JSON value and
//! the literal have different types (text and a number), they are simply different: `!=` is true,
//! while every other comparison, `in` and `like` are false.

mod complement;
mod elements;
mod function;
mod in_list;
mod like;
mod missing_keys;
mod number;
mod plan;
mod regex;
mod substrings;
mod text;

use std::sync::Arc;

use holdfast_geometry::SpatialCondition;
use holdfast_types::{Category, DataType, FieldId, Value};

pub use self::regex::{MAX_REGEX_BYTES, Regex};
pub use elements::Quantifier;
pub use function::{BloomFilter, Function, MAX_BLOOM_BYTES, Sample};
pub use in_list::InList;
pub use like::LikePattern;
pub use number::{compare_int_float, exact_float, exact_int};
pub use substrings::{Substrings, fold_case};
pub(crate) use text::PathText;
pub use text::PredicateText;

/// A condition on one row.
///
/// [`crate::parse`] guarantees:
/// - `And` and `Or` have at least two children. None of them is a `Const` or the same operator as
///   its parent.
/// - `Not` contains neither a `Const` nor a `Not`.
/// - No tree is nested deeper than [`crate::MAX_DEPTH`] levels, so recursion over it is safe.
/// - Every `Float` is finite.
#[derive(Clone, Debug, PartialEq)]
pub enum Predicate {
    /// A constant result for every row.
    Const(bool),
    /// True if every child is true.
    And(Vec<Predicate>),
    /// True if any child is true.
    Or(Vec<Predicate>),
    /// True if the child is false.
    Not(Box<Predicate>),
    /// Enough elements of an array of structs satisfy a condition. Unknown if the array is null.
    Elements {
        /// The id of the array of structs.
        parent: FieldId,
        /// The whole column of one of the struct's fields, which gives the number of elements in
        /// each row.
        array: FieldAccess,
        /// How many elements must satisfy the condition. A filter has at most one
        /// [`Quantifier::Filter`], which is one of its [conjuncts](Self::conjuncts).
        quantifier: Quantifier,
        /// A condition on one element. It reads only scalar fields of the struct, each with the
        /// type of one element, and contains no other `Elements`.
        predicate: Box<Predicate>,
    },
    /// Compares two operands. A literal is always on the right, and the two are never both
    /// literals.
    ///
    /// Integers and floats are compared by numeric value, text by bytes. `Bool` is compared by `Eq`
    /// and `Ne` only, and so is a whole array column, with a [`Value::List`] of its element type. A
    /// dynamic operand ([`Operand::result_type`] is `None`) is compared only with a literal or with
    /// arithmetic.
    Compare {
        /// The left operand, which is never a literal.
        left: Operand,
        /// The comparison.
        op: CompareOp,
        /// The right operand, which may be a literal.
        right: Operand,
    },
    /// The operand is one of the values. `not in` is a `Not` around it.
    In {
        /// The operand to look up in `values`. Never a literal.
        operand: Operand,
        /// The values. They have the operand's type (floats for any float type); for a dynamic
        /// operand, types may be mixed.
        values: InList,
    },
    /// The text matches the pattern of `like`, or the regular expression of `=~`. For a JSON value
    /// that is not text, `like` is false and `=~` unknown.
    Like {
        /// A `VarChar` or dynamic column.
        operand: Operand,
        /// The pattern.
        pattern: LikePattern,
    },
    /// A call of a boolean function.
    Call {
        /// The function.
        function: Function,
        /// The function's arguments. Their number is its arity, and at least one is not a literal.
        arguments: Vec<Operand>,
    },
    /// The column is null; for a JSON path: it is absent or JSON null. `is not null` is a `Not`
    /// around it. The only condition that can be applied to a vector.
    IsNull {
        /// The column or path.
        access: FieldAccess,
    },
    /// The JSON path is present and not JSON null.
    Exists {
        /// A JSON column with at least one step.
        access: FieldAccess,
    },
    /// The array, or JSON array, contains the values. Unknown if it is null or absent; false for a
    /// JSON value that is not an array.
    Contains {
        /// An array column, or a JSON column with or without a path.
        access: FieldAccess,
        /// How many of `values` the array must contain.
        mode: ContainsMode,
        /// The values to look for. For an array column, they have the element type (floats for any
        /// float type). [`ContainsMode::One`] has exactly one value. With no values, `All` is true
        /// and `Any` is false.
        values: Vec<Value>,
    },
    /// The value of a `Bool` column or of a JSON path. False for a JSON value of another type.
    BoolColumn(FieldAccess),
    /// One of the `st_…` functions. Unknown for a row without a geometry.
    Spatial {
        /// A `Geometry` column.
        access: FieldAccess,
        /// The spatial condition that the row's geometry must satisfy.
        condition: Arc<SpatialCondition>,
    },
    /// The column's text contains the terms of another text. The field's analyzer splits both into
    /// terms.
    TextMatch {
        /// A whole `VarChar` column. Its field has `enable_match`.
        access: FieldAccess,
        /// The text to look for, as the client wrote it. A text without terms matches no row.
        text: String,
        /// How the terms of `text` must occur in the column.
        mode: MatchMode,
    },
}

/// How a query's terms must occur in a row's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MatchMode {
    /// The query's terms may occur anywhere, in any order.
    Terms {
        /// How many of the terms must occur: at least 1, at most [`crate::MAX_MINIMUM_MATCH`].
        minimum: u32,
    },
    /// Any of the query's terms must occur, exactly or within an edit distance.
    Fuzzy {
        /// How many characters may be inserted, removed, replaced, or swapped with the next: from 1
        /// to [`crate::MAX_EDIT_DISTANCE`].
        distance: u32,
    },
    /// All of the query's terms must occur, adjacent and in order.
    Phrase {
        /// The total number of positions by which the phrase's terms may be moved.
        slop: u32,
    },
}

/// An expression that has a value for each row.
#[derive(Clone, Debug, PartialEq)]
pub enum Operand {
    /// The same value for every row.
    Literal(Value),
    /// The row's value in a column, or at a path within a column.
    Column(FieldAccess),
    /// Arithmetic. Both sides are numeric or dynamic, and at most one is a literal.
    ///
    /// Integer arithmetic is on 64 bits; see [`ArithOp::integers`] and [`ArithOp::floats`].
    Arith {
        /// The operation.
        op: ArithOp,
        /// Left side.
        left: Box<Operand>,
        /// Right side.
        right: Box<Operand>,
    },
    /// Number of elements of an array column or of a JSON array; unknown if there is no array.
    ArrayLength(FieldAccess),
}

impl Operand {
    /// Type of the value. `None` for JSON, whose type can differ from row to row; an
    /// [`Operand::Arith`] without a type is still a number. A literal null or list has none either.
    #[must_use]
    pub fn result_type(&self) -> Option<&DataType> {
        match self {
            Self::Literal(value) => literal_type(value),
            Self::Column(access) => access.result_type(),
            Self::Arith { left, right, .. } => {
                let left = left.result_type()?;
                let right = right.result_type()?;
                if left.is_integer() && right.is_integer() {
                    Some(&DataType::Int64)
                } else {
                    Some(&DataType::Double)
                }
            }
            Self::ArrayLength(_) => Some(&DataType::Int64),
        }
    }
}

fn literal_type(value: &Value) -> Option<&'static DataType> {
    match value {
        Value::Null | Value::List(_) => None,
        Value::Bool(_) => Some(&DataType::Bool),
        Value::Int(_) => Some(&DataType::Int64),
        Value::Float(_) => Some(&DataType::Double),
        Value::Str(_) => Some(&DataType::VarChar),
    }
}

/// A field, or a path into a JSON or array field.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FieldAccess {
    /// The field.
    pub field: FieldId,
    /// Type of the field. A vector type only in [`Predicate::IsNull`].
    pub data_type: DataType,
    /// Empty for the whole column. An array column has at most one step, an `Index`. Only a JSON
    /// column can have more.
    pub path: Vec<PathStep>,
}

impl FieldAccess {
    /// The whole column.
    #[must_use]
    pub fn column(field: &holdfast_types::FieldSchema) -> Self {
        Self {
            field: field.id,
            data_type: field.data_type.clone(),
            path: Vec::new(),
        }
    }

    /// Type of the value: that of the field or of its element. `None` for JSON, whose type can
    /// differ from row to row.
    #[must_use]
    pub fn result_type(&self) -> Option<&DataType> {
        if self.path.is_empty() && self.data_type != DataType::Json {
            Some(&self.data_type)
        } else {
            self.data_type.element()
        }
    }

    /// Whether the path is valid for the field's type.
    #[must_use]
    pub fn has_valid_path(&self) -> bool {
        match self.data_type.category() {
            _ if self.path.is_empty() => true,
            Category::Json => true,
            Category::Array => matches!(self.path[..], [PathStep::Index(_)]),
            Category::Bool
            | Category::Integer
            | Category::Floating
            | Category::Text
            | Category::Timestamp
            | Category::Geometry
            | Category::Vector => false,
        }
    }
}

/// One step into a JSON document or an array.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum PathStep {
    /// Member of an object.
    Key(String),
    /// Element of an array, counted from 0. Beyond the end there is no value.
    Index(usize),
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CompareOp {
    /// `==`
    Eq,
    /// `!=`
    Ne,
    /// `<`
    Lt,
    /// `<=`
    Le,
    /// `>`
    Gt,
    /// `>=`
    Ge,
}

impl CompareOp {
    /// Whether the comparison is true for two values that are in this order.
    #[must_use]
    #[inline]
    pub fn holds(self, order: std::cmp::Ordering) -> bool {
        match self {
            Self::Eq => order.is_eq(),
            Self::Ne => order.is_ne(),
            Self::Lt => order.is_lt(),
            Self::Le => order.is_le(),
            Self::Gt => order.is_gt(),
            Self::Ge => order.is_ge(),
        }
    }

    /// The operator that gives the same result when the two sides are swapped.
    #[must_use]
    pub fn flipped(self) -> Self {
        match self {
            Self::Eq => Self::Eq,
            Self::Ne => Self::Ne,
            Self::Lt => Self::Gt,
            Self::Le => Self::Ge,
            Self::Gt => Self::Lt,
            Self::Ge => Self::Le,
        }
    }

    /// Whether this is `==` or `!=`.
    #[must_use]
    pub fn is_equality(self) -> bool {
        matches!(self, Self::Eq | Self::Ne)
    }
}

/// An arithmetic operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ArithOp {
    /// `+`
    Add,
    /// `-`
    Sub,
    /// `*`
    Mul,
    /// `/`, truncating for two integers
    Div,
    /// `%`, integers only, with the sign of the left side
    Mod,
    /// `&`
    BitAnd,
    /// `|`
    BitOr,
    /// `^`
    BitXor,
    /// `<<`, which discards the bits that are shifted out
    ShiftLeft,
    /// `>>`, which keeps the sign
    ShiftRight,
}

impl ArithOp {
    /// Whether the operation accepts only integers.
    #[must_use]
    pub fn needs_integers(self) -> bool {
        !matches!(self, Self::Add | Self::Sub | Self::Mul | Self::Div)
    }

    /// The result for two integers. `None` (unknown) on overflow, on division by zero, and for a
    /// shift that is not by 0 to 63 bits.
    #[must_use]
    #[inline]
    pub fn integers(self, left: i64, right: i64) -> Option<i64> {
        match self {
            Self::Add => left.checked_add(right),
            Self::Sub => left.checked_sub(right),
            Self::Mul => left.checked_mul(right),
            Self::Div => left.checked_div(right),
            Self::Mod => left.checked_rem(right),
            Self::BitAnd => Some(left & right),
            Self::BitOr => Some(left | right),
            Self::BitXor => Some(left ^ right),
            Self::ShiftLeft => left.checked_shl(right.try_into().ok()?),
            Self::ShiftRight => left.checked_shr(right.try_into().ok()?),
        }
    }

    /// The result if one side is a float. `None` (unknown) on division by zero, for integer-only
    /// operations, and if the result is not finite.
    #[must_use]
    #[inline]
    pub fn floats(self, left: f64, right: f64) -> Option<f64> {
        let result = match self {
            Self::Add => left + right,
            Self::Sub => left - right,
            Self::Mul => left * right,
            Self::Div if right != 0.0 => left / right,
            Self::Div
            | Self::Mod
            | Self::BitAnd
            | Self::BitOr
            | Self::BitXor
            | Self::ShiftLeft
            | Self::ShiftRight => return None,
        };
        result.is_finite().then_some(result)
    }
}

/// How many of the listed values an array must contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ContainsMode {
    /// The one listed value.
    One,
    /// The array must contain every listed value.
    All,
    /// At least one of the listed values.
    Any,
}
