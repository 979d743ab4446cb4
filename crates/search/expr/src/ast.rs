//! The syntax tree of a filter, before its names and types are known.

use std::sync::Arc;

use holdfast_types::{Interval, Value};

use crate::predicate::{ArithOp, CompareOp, ContainsMode, PathStep, Quantifier};

/// The name of the element in a condition on elements.
pub(crate) const ELEMENT: &str = "$";

/// A filter or a part of it. Trees are nested at most [`crate::MAX_DEPTH`] levels, which limits
/// every recursion over them, including that of `drop`.
#[derive(Debug)]
pub(crate) struct Expr<'a> {
    /// Byte offset in the text: of the operator for binary expressions, else of the first token.
    pub(crate) at: usize,
    /// Number of levels; 1 for a leaf.
    pub(crate) depth: usize,
    pub(crate) kind: Kind<'a>,
}

#[derive(Debug)]
pub(crate) enum Kind<'a> {
    Literal(Value),
    /// 2^63: too large for a literal, but with a minus before it the smallest integer.
    TwoPow63,
    /// `ISO '…'`, in microseconds
    Time(i64),
    /// `INTERVAL '…'`
    Interval(Interval),
    /// `{name}`
    Template {
        name: &'a str,
        value: &'a Value,
    },
    /// `{name}`, whose value is bytes
    Blob {
        name: &'a str,
        bytes: &'a Arc<[u8]>,
    },
    List(Vec<Expr<'a>>),
    FieldAccess(Box<UnresolvedAccess<'a>>),
    Not(Box<Expr<'a>>),
    Negate(Box<Expr<'a>>),
    /// `+x`
    Plus(Box<Expr<'a>>),
    And(Vec<Expr<'a>>),
    Or(Vec<Expr<'a>>),
    Compare(CompareOp, Box<[Expr<'a>; 2]>),
    /// `low < access < high`, or `high > access > low`
    Range(Box<Range<'a>>),
    Arith(ArithOp, Box<[Expr<'a>; 2]>),
    Power(Box<[Expr<'a>; 2]>),
    In {
        sides: Box<[Expr<'a>; 2]>,
        negated: bool,
    },
    Like(Box<[Expr<'a>; 2]>),
    /// `=~`, or `!~`
    Regex {
        sides: Box<[Expr<'a>; 2]>,
        negated: bool,
    },
    Call(Box<Call<'a>>),
    IsNull {
        access: Box<UnresolvedAccess<'a>>,
        negated: bool,
    },
    Exists(Box<Expr<'a>>),
    Spatial(Box<SpatialCall<'a>>),
    Elements(Box<Elements<'a>>),
    Contains(ContainsMode, Box<[Expr<'a>; 2]>),
    ArrayLength(Box<Expr<'a>>),
    TextMatch(Box<TextMatch<'a>>),
}

/// A call of a built-in function, with the right number of arguments.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    pub(crate) function: Builtin,
    pub(crate) arguments: Vec<Expr<'a>>,
}

/// The built-in functions that take only positional arguments. Their names are case-insensitive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Builtin {
    Empty,
    StartsWith,
    BloomMatch,
    RandomSample,
}

impl Builtin {
    /// The function of this name, and the number of its arguments.
    pub(crate) fn named(name: &str) -> Option<(Self, usize)> {
        Some(match name.to_ascii_lowercase().as_str() {
            "empty" => (Self::Empty, 1),
            "starts_with" => (Self::StartsWith, 2),
            "bloom_match" | "membership_match" => (Self::BloomMatch, 2),
            "random_sample" => (Self::RandomSample, 1),
            _ => return None,
        })
    }
}

/// A function that looks for the terms of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextFunction {
    /// `text_match(column, text, minimum_should_match=option)`
    Terms,
    /// `text_match_fuzzy(column, text, max_edit_distance=option)`
    Fuzzy,
    /// `phrase_match(column, text, option)`
    Phrase,
}

/// A call of a [`TextFunction`].
#[derive(Debug)]
pub(crate) struct TextMatch<'a> {
    pub(crate) function: TextFunction,
    pub(crate) column: Expr<'a>,
    pub(crate) text: Expr<'a>,
    pub(crate) option: Option<Expr<'a>>,
}

/// `element_filter(name, condition)`, or `match_…(name, condition, threshold=threshold)`
#[derive(Debug)]
pub(crate) struct Elements<'a> {
    pub(crate) function: Function,
    pub(crate) name_at: usize,
    pub(crate) name: &'a str,
    pub(crate) condition: Expr<'a>,
    pub(crate) threshold: Option<Expr<'a>>,
}

/// A function over the elements of an array of structs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Function {
    Plain(Quantifier),
    WithThreshold(fn(u64) -> Quantifier),
}

/// `function(column, geometry, distance)`, with as many arguments as were written.
#[derive(Debug)]
pub(crate) struct SpatialCall<'a> {
    pub(crate) function: &'static str,
    pub(crate) column: Expr<'a>,
    pub(crate) geometry: Option<Expr<'a>>,
    pub(crate) distance: Option<Expr<'a>>,
}

/// A name and the path steps after it, not yet resolved against the schema.
#[derive(Debug)]
pub(crate) struct UnresolvedAccess<'a> {
    pub(crate) at: usize,
    pub(crate) name: &'a str,
    pub(crate) steps: Vec<PathStep>,
    /// The field of a struct that ends the path, as in `name[0][member]`.
    pub(crate) member: Option<&'a str>,
}

/// `first first_op access last_op last`; both operators point the same way.
#[derive(Debug)]
pub(crate) struct Range<'a> {
    pub(crate) first: Expr<'a>,
    pub(crate) first_op: CompareOp,
    pub(crate) access: UnresolvedAccess<'a>,
    pub(crate) last_op: CompareOp,
    pub(crate) last: Expr<'a>,
}
