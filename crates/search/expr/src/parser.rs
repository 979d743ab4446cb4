//! Parses text to a syntax tree, by precedence climbing over the lexer's tokens.
//!
//! Precedences are those of the Milvus grammar, where the order of the alternatives defines them.
//! All binary operators associate to the left. Nesting is counted on the way down, so that text
//! that is nested too deep causes an error, not a stack overflow. A chain of `and` or of `or` is
//! one node with many children.

mod elements;
mod operand;
mod spatial;
mod time;

use std::collections::HashMap;

use holdfast_types::{Value, Zone, schema::struct_field_name};

use crate::{
    Blobs, MAX_DEPTH, MAX_LIST_VALUES, MAX_OPERANDS, MAX_REGEX_COST, MAX_REGEXES,
    ast::{Expr, Kind, Range},
    error::ExprError,
    lexer::{Lexer, Symbol, Token},
    predicate::{ArithOp, CompareOp, PathStep, Regex},
};

/// Maximum recursion depth of [`Parser::expression`]. A level of nesting normally takes two calls
/// (`b or (...)`), at worst a dozen (`1 or 1 and 1 == 1 < ...(`). This limits the stack for both.
const MAX_CALLS: usize = 2 * MAX_DEPTH + 8;

/// How tightly an operator binds its operands, loosest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    Or,
    And,
    BitOr,
    BitXor,
    BitAnd,
    Equality,
    Relation,
    Range,
    In,
    Shift,
    Sum,
    Product,
    Unary,
    Power,
    Like,
    Exists,
}

impl Precedence {
    /// The next tighter precedence, for the right side of a left-associative operator.
    fn tighter(self) -> Self {
        match self {
            Self::Or => Self::And,
            Self::And => Self::BitOr,
            Self::BitOr => Self::BitXor,
            Self::BitXor => Self::BitAnd,
            Self::BitAnd => Self::Equality,
            Self::Equality => Self::Relation,
            Self::Relation => Self::Range,
            Self::Range => Self::In,
            Self::In => Self::Shift,
            Self::Shift => Self::Sum,
            Self::Sum => Self::Product,
            Self::Product => Self::Unary,
            Self::Unary => Self::Power,
            Self::Power => Self::Like,
            Self::Like | Self::Exists => Self::Exists,
        }
    }
}

/// A binary operator.
#[derive(Clone, Copy, Debug)]
enum Infix {
    Or,
    And,
    Compare(CompareOp),
    /// `not in` and `! in` are read as one operator: the `not` or `!` is the current token.
    In {
        negated: bool,
    },
    Arith(ArithOp),
    Power,
    Like,
    Regex {
        negated: bool,
    },
}

impl Infix {
    fn of(token: &Token<'_>) -> Option<(Self, Precedence)> {
        Some(match token {
            Token::Symbol(Symbol::Or) | Token::Word("or" | "OR") => (Self::Or, Precedence::Or),
            Token::Symbol(Symbol::And) | Token::Word("and" | "AND") => (Self::And, Precedence::And),
            Token::Symbol(Symbol::Bar) => (Self::Arith(ArithOp::BitOr), Precedence::BitOr),
            Token::Symbol(Symbol::Caret) => (Self::Arith(ArithOp::BitXor), Precedence::BitXor),
            Token::Symbol(Symbol::Ampersand) => (Self::Arith(ArithOp::BitAnd), Precedence::BitAnd),
            Token::Symbol(Symbol::Equal) => (Self::Compare(CompareOp::Eq), Precedence::Equality),
            Token::Symbol(Symbol::NotEqual) => (Self::Compare(CompareOp::Ne), Precedence::Equality),
            Token::Symbol(Symbol::Less) => (Self::Compare(CompareOp::Lt), Precedence::Relation),
            Token::Symbol(Symbol::AtMost) => (Self::Compare(CompareOp::Le), Precedence::Relation),
            Token::Symbol(Symbol::Greater) => (Self::Compare(CompareOp::Gt), Precedence::Relation),
            Token::Symbol(Symbol::AtLeast) => (Self::Compare(CompareOp::Ge), Precedence::Relation),
            Token::Word("in" | "IN") => (Self::In { negated: false }, Precedence::In),
            Token::Symbol(Symbol::Bang) | Token::Word("not" | "NOT") => {
                (Self::In { negated: true }, Precedence::In)
            }
            Token::Symbol(Symbol::ShiftLeft) => {
                (Self::Arith(ArithOp::ShiftLeft), Precedence::Shift)
            }
            Token::Symbol(Symbol::ShiftRight) => {
                (Self::Arith(ArithOp::ShiftRight), Precedence::Shift)
            }
            Token::Symbol(Symbol::Plus) => (Self::Arith(ArithOp::Add), Precedence::Sum),
            Token::Symbol(Symbol::Minus) => (Self::Arith(ArithOp::Sub), Precedence::Sum),
            Token::Symbol(Symbol::Star) => (Self::Arith(ArithOp::Mul), Precedence::Product),
            Token::Symbol(Symbol::Slash) => (Self::Arith(ArithOp::Div), Precedence::Product),
            Token::Symbol(Symbol::Percent) => (Self::Arith(ArithOp::Mod), Precedence::Product),
            Token::Symbol(Symbol::Power) => (Self::Power, Precedence::Power),
            Token::Word("like" | "LIKE") => (Self::Like, Precedence::Like),
            Token::Symbol(Symbol::Matches) => (Self::Regex { negated: false }, Precedence::Like),
            Token::Symbol(Symbol::MatchesNot) => (Self::Regex { negated: true }, Precedence::Like),
            _ => return None,
        })
    }
}

/// Parses a whole filter that is not blank.
pub(crate) fn parse<'a>(
    text: &'a str,
    params: &'a HashMap<String, Value>,
    blobs: &'a Blobs,
    zone: &Zone,
) -> Result<Expr<'a>, ExprError> {
    let mut parser = Parser::new(text, params, blobs)?;
    parser.zone = zone.clone();
    let expr = parser.expression(Precedence::Or)?;
    match &parser.token {
        Token::End => Ok(expr),
        Token::Symbol(Symbol::Assign) => {
            Err(parser.wrong("expected an operator, found `=`; equality is `==`"))
        }
        Token::Word("is" | "IS" | "Is") => {
            Err(parser.wrong("`is null` and `is not null` follow a field or a JSON path only"))
        }
        _ => Err(parser.expected("an operator or the end of the expression")),
    }
}

/// Parses a name and its path steps, with nothing after them.
pub(crate) fn parse_path(text: &str) -> Result<(String, Vec<PathStep>), ExprError> {
    let params = HashMap::new();
    let blobs = Blobs::new();
    let mut parser = Parser::new(text, &params, &blobs)?;
    let Token::Word(name) = parser.token else {
        return Err(parser.expected("the name of a field"));
    };
    parser.advance()?;
    let (steps, member) = parser.steps()?;
    let name = member.map_or_else(|| name.to_owned(), |m| struct_field_name(name, m));
    match parser.token {
        Token::End => Ok((name, steps)),
        _ => Err(parser.expected("`[` or the end of the path")),
    }
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    /// Where `token` starts.
    at: usize,
    /// The current token, not yet consumed.
    token: Token<'a>,
    params: &'a HashMap<String, Value>,
    /// The zone of times without an offset.
    zone: Zone,
    blobs: &'a Blobs,
    /// Total size of the binary template values so far, counting each use.
    blob_bytes: usize,
    /// Number of regular expressions so far.
    regexes: usize,
    /// Total estimated cost of compiling the regular expressions so far.
    regex_cost: usize,
    /// Number of calls of [`Self::expression`] on the stack.
    calls: usize,
    /// Number of open brackets and prefix operators.
    nesting: usize,
    /// Number of leaves parsed so far.
    operands: usize,
}

impl<'a> Parser<'a> {
    fn new(
        text: &'a str,
        params: &'a HashMap<String, Value>,
        blobs: &'a Blobs,
    ) -> Result<Self, ExprError> {
        let mut lexer = Lexer::new(text);
        let (at, token) = lexer.next()?;
        Ok(Self {
            lexer,
            at,
            token,
            params,
            zone: Zone::UTC,
            blobs,
            blob_bytes: 0,
            regexes: 0,
            regex_cost: 0,
            calls: 0,
            nesting: 0,
            operands: 0,
        })
    }

    /// Parses an expression whose operators have the precedence `minimum` or a tighter one.
    fn expression(&mut self, minimum: Precedence) -> Result<Expr<'a>, ExprError> {
        self.calls += 1;
        if self.calls > MAX_CALLS {
            return Err(self.too_deep(self.at));
        }
        let mut left = self.operand()?;
        while let Some((infix, precedence)) =
            Infix::of(&self.token).filter(|(_, precedence)| *precedence >= minimum)
        {
            left = self.infix(left, infix, precedence)?;
        }
        self.calls -= 1;
        Ok(left)
    }

    fn infix(
        &mut self,
        left: Expr<'a>,
        infix: Infix,
        precedence: Precedence,
    ) -> Result<Expr<'a>, ExprError> {
        let at = self.at;
        self.advance()?;
        if let Infix::In { negated: true } = infix {
            match self.token {
                Token::Word("in" | "IN") => self.advance()?,
                _ => return Err(self.expected("`in` after `not`")),
            }
        }
        let right = self.expression(precedence.tighter())?;
        let depth = left.depth.max(right.depth);
        match infix {
            Infix::Or => self.chain(
                at,
                left,
                right,
                |kind| match kind {
                    Kind::Or(parts) => Ok(parts),
                    other => Err(other),
                },
                Kind::Or,
            ),
            Infix::And => self.chain(
                at,
                left,
                right,
                |kind| match kind {
                    Kind::And(parts) => Ok(parts),
                    other => Err(other),
                },
                Kind::And,
            ),
            Infix::Compare(op) => self.compare(at, left, op, right),
            Infix::In { negated } => {
                let sides = Box::new([left, right]);
                self.node(
                    at,
                    depth + usize::from(negated),
                    Kind::In { sides, negated },
                )
            }
            Infix::Arith(op) => self.node(at, depth, Kind::Arith(op, Box::new([left, right]))),
            Infix::Power => self.node(at, depth, Kind::Power(Box::new([left, right]))),
            Infix::Like => self.node(at, depth, Kind::Like(Box::new([left, right]))),
            Infix::Regex { negated } => self.regex(at, Box::new([left, right]), negated),
        }
    }

    fn regex(
        &mut self,
        at: usize,
        sides: Box<[Expr<'a>; 2]>,
        negated: bool,
    ) -> Result<Expr<'a>, ExprError> {
        self.regexes += 1;
        if self.regexes > MAX_REGEXES {
            let problem = format!(
                "the filter has more than {MAX_REGEXES} regular expressions; join them with `|`"
            );
            return Err(ExprError::new(at, problem));
        }
        self.regex_cost += match &sides[1].kind {
            Kind::Literal(Value::Str(pattern))
            | Kind::Template {
                value: Value::Str(pattern),
                ..
            } => Regex::cost(pattern),
            _ => 0,
        };
        if self.regex_cost > MAX_REGEX_COST {
            let problem = format!(
                "the regular expressions of the filter cost more than {MAX_REGEX_COST} to compile; use fewer, lower counts, or smaller classes"
            );
            return Err(ExprError::new(at, problem));
        }
        let depth = sides[0].depth.max(sides[1].depth) + usize::from(negated);
        self.node(at, depth, Kind::Regex { sides, negated })
    }

    /// Appends `right` to `left` if that is a chain of the same operator, else starts a new chain.
    fn chain(
        &self,
        at: usize,
        left: Expr<'a>,
        right: Expr<'a>,
        parts_of: fn(Kind<'a>) -> Result<Vec<Expr<'a>>, Kind<'a>>,
        whole: fn(Vec<Expr<'a>>) -> Kind<'a>,
    ) -> Result<Expr<'a>, ExprError> {
        let Expr {
            at: left_at,
            depth,
            kind,
        } = left;
        match parts_of(kind) {
            Ok(mut parts) => {
                let inner = (depth - 1).max(right.depth);
                parts.push(right);
                self.node(left_at, inner, whole(parts))
            }
            Err(kind) => {
                let inner = depth.max(right.depth);
                let left = Expr {
                    at: left_at,
                    depth,
                    kind,
                };
                self.node(at, inner, whole(vec![left, right]))
            }
        }
    }

    /// A comparison; or a range, if the right side is a field and another comparison of the same
    /// direction follows.
    fn compare(
        &mut self,
        at: usize,
        left: Expr<'a>,
        op: CompareOp,
        right: Expr<'a>,
    ) -> Result<Expr<'a>, ExprError> {
        let next = match Infix::of(&self.token) {
            Some((Infix::Compare(next), _)) if same_direction(op, next) => next,
            _ => {
                let depth = left.depth.max(right.depth);
                return self.node(at, depth, Kind::Compare(op, Box::new([left, right])));
            }
        };
        let Kind::FieldAccess(access) = right.kind else {
            return Err(ExprError::new(
                right.at,
                "a chained comparison has a field or JSON path in the middle, as in `1 < field <= 5`",
            ));
        };
        self.advance()?;
        let last = self.expression(Precedence::Range.tighter())?;
        // Add a level, because a range becomes two comparisons under an `and`.
        let depth = left.depth.max(last.depth) + 1;
        let range = Range {
            first: left,
            first_op: op,
            access: *access,
            last_op: next,
            last,
        };
        self.node(at, depth, Kind::Range(Box::new(range)))
    }

    fn advance(&mut self) -> Result<(), ExprError> {
        (self.at, self.token) = self.lexer.next()?;
        Ok(())
    }

    /// Consumes this symbol, or fails if the current token is another one.
    fn take(&mut self, symbol: Symbol) -> Result<(), ExprError> {
        if self.token == Token::Symbol(symbol) {
            return self.advance();
        }
        Err(self.expected(&format!("`{symbol}`")))
    }

    fn node(&self, at: usize, inner: usize, kind: Kind<'a>) -> Result<Expr<'a>, ExprError> {
        let depth = inner + 1;
        if depth > MAX_DEPTH {
            return Err(self.too_deep(at));
        }
        Ok(Expr { at, depth, kind })
    }

    fn leaf(&mut self, at: usize, kind: Kind<'a>) -> Result<Expr<'a>, ExprError> {
        self.operands += 1;
        if self.operands > MAX_OPERANDS {
            return Err(ExprError::new(
                at,
                format!("the expression has more than {MAX_OPERANDS} values and names"),
            ));
        }
        Ok(Expr { at, depth: 1, kind })
    }

    fn too_deep(&self, at: usize) -> ExprError {
        ExprError::new(
            at,
            format!(
                "the expression is nested deeper than {MAX_DEPTH} levels; write chains without \
                 parentheses, and lists of values with `in`"
            ),
        )
    }

    fn too_long(at: usize) -> ExprError {
        ExprError::new(
            at,
            format!("the list has more than {MAX_LIST_VALUES} values"),
        )
    }

    fn wrong(&self, message: impl Into<String>) -> ExprError {
        ExprError::new(self.at, message)
    }

    fn expected(&self, what: &str) -> ExprError {
        self.wrong(format!("expected {what}, found {}", self.token.describe()))
    }
}

fn same_direction(a: CompareOp, b: CompareOp) -> bool {
    let up = |op| matches!(op, CompareOp::Lt | CompareOp::Le);
    let down = |op| matches!(op, CompareOp::Gt | CompareOp::Ge);
    (up(a) && up(b)) || (down(a) && down(b))
}
