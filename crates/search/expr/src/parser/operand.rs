//! Parses the operands of binary operators: values, names, functions, brackets and prefix
//! operators.

use holdfast_geometry::SpatialCondition;
use holdfast_types::Value;

use super::{Parser, Precedence, elements};
use crate::{
    MAX_DEPTH, MAX_LIST_VALUES,
    ast::{Builtin, Call, ELEMENT, Expr, Kind, TextFunction, TextMatch, UnresolvedAccess},
    error::{ExprError, excerpt},
    lexer::{Symbol, Token},
    predicate::{ArithOp, ContainsMode, MAX_BLOOM_BYTES, PathStep},
};

/// 2^63
const TWO_POW_63: u64 = 1 << 63;

impl<'a> Parser<'a> {
    pub(super) fn operand(&mut self) -> Result<Expr<'a>, ExprError> {
        let at = self.at;
        match std::mem::replace(&mut self.token, Token::End) {
            Token::Int(int) => {
                self.advance()?;
                self.integer(at, int)
            }
            Token::Float(float) => {
                self.advance()?;
                self.leaf(at, Kind::Literal(Value::Float(float)))
            }
            Token::Str(text) => {
                self.advance()?;
                self.leaf(at, Kind::Literal(Value::Str(text)))
            }
            Token::Word(word) => {
                self.token = Token::Word(word);
                self.word(at, word)
            }
            Token::Symbol(symbol) => {
                self.token = Token::Symbol(symbol);
                self.bracket_or_prefix(at, symbol)
            }
            Token::End => Err(self.expected("a value or a field")),
        }
    }

    fn integer(&mut self, at: usize, int: u64) -> Result<Expr<'a>, ExprError> {
        match i64::try_from(int) {
            Ok(int) => self.leaf(at, Kind::Literal(Value::Int(int))),
            Err(_) if int == TWO_POW_63 => self.leaf(at, Kind::TwoPow63),
            Err(_) => Err(ExprError::new(
                at,
                format!(
                    "{int} does not fit a 64-bit integer; write it with a decimal point for a float"
                ),
            )),
        }
    }

    fn bracket_or_prefix(&mut self, at: usize, symbol: Symbol) -> Result<Expr<'a>, ExprError> {
        match symbol {
            Symbol::ParenOpen => {
                self.advance()?;
                self.nested(at, |parser| {
                    let inner = parser.expression(Precedence::Or)?;
                    parser.take(Symbol::ParenClose)?;
                    Ok(inner)
                })
            }
            Symbol::BracketOpen => {
                self.advance()?;
                self.nested(at, |parser| parser.list(at))
            }
            Symbol::BraceOpen => {
                self.advance()?;
                self.template(at)
            }
            Symbol::Bang => self.prefix(at, Precedence::Unary, Kind::Not),
            Symbol::Plus => self.prefix(at, Precedence::Unary, Kind::Plus),
            Symbol::Minus => self.negation(at),
            Symbol::Tilde => self.prefix(at, Precedence::Unary, inverted),
            Symbol::Dollar => {
                self.advance()?;
                self.access(at, ELEMENT)
            }
            _ => Err(self.expected("a value or a field")),
        }
    }

    fn word(&mut self, at: usize, word: &'a str) -> Result<Expr<'a>, ExprError> {
        match word {
            "true" | "True" | "TRUE" | "false" | "False" | "FALSE" => {
                self.advance()?;
                let truth = matches!(word, "true" | "True" | "TRUE");
                self.leaf(at, Kind::Literal(Value::Bool(truth)))
            }
            "not" | "NOT" => self.prefix(at, Precedence::Unary, Kind::Not),
            "exists" | "EXISTS" => self.prefix(at, Precedence::Exists, Kind::Exists),
            "and" | "AND" | "or" | "OR" | "in" | "IN" | "like" | "LIKE" => {
                Err(self.expected("a value or a field"))
            }
            _ => {
                self.advance()?;
                match &self.token {
                    Token::Symbol(Symbol::ParenOpen) => self.call(at, word),
                    Token::Str(_) | Token::Symbol(Symbol::BraceOpen)
                        if matches!(word, "iso" | "ISO" | "interval" | "INTERVAL") =>
                    {
                        self.time(at, word)
                    }
                    _ => self.access(at, word),
                }
            }
        }
    }

    fn prefix(
        &mut self,
        at: usize,
        precedence: Precedence,
        kind: fn(Box<Expr<'a>>) -> Kind<'a>,
    ) -> Result<Expr<'a>, ExprError> {
        self.advance()?;
        self.nested(at, |parser| {
            let inner = parser.expression(precedence)?;
            parser.node(at, inner.depth, kind(Box::new(inner)))
        })
    }

    /// `-x`. Before a number it becomes a literal at once, because lists of negative keys are
    /// common and long.
    fn negation(&mut self, at: usize) -> Result<Expr<'a>, ExprError> {
        self.advance()?;
        self.nested(at, |parser| {
            let inner = parser.expression(Precedence::Unary)?;
            let literal = match inner.kind {
                Kind::TwoPow63 => Value::Int(i64::MIN),
                // Cannot overflow: the only integer without a positive counterpart is excluded.
                Kind::Literal(Value::Int(int)) if int != i64::MIN => Value::Int(-int),
                Kind::Literal(Value::Float(float)) => Value::Float(-float),
                _ => return parser.node(at, inner.depth, Kind::Negate(Box::new(inner))),
            };
            Ok(Expr {
                at,
                depth: 1,
                kind: Kind::Literal(literal),
            })
        })
    }

    fn list(&mut self, at: usize) -> Result<Expr<'a>, ExprError> {
        let mut values = Vec::new();
        let mut inner = 0;
        while self.token != Token::Symbol(Symbol::BracketClose) {
            if values.len() == MAX_LIST_VALUES {
                return Err(Self::too_long(at));
            }
            let value = self.expression(Precedence::Or)?;
            inner = inner.max(value.depth);
            values.push(value);
            match self.token {
                Token::Symbol(Symbol::Comma) => self.advance()?,
                Token::Symbol(Symbol::BracketClose) => {}
                _ => return Err(self.expected("`,` or `]`")),
            }
        }
        self.advance()?;
        self.node(at, inner, Kind::List(values))
    }

    fn template(&mut self, at: usize) -> Result<Expr<'a>, ExprError> {
        let Token::Word(name) = self.token else {
            return Err(self.expected("the name of a template value"));
        };
        self.advance()?;
        self.take(Symbol::BraceClose)?;
        if let Some(blob) = self.blobs.get(name) {
            self.blob_bytes += blob.len();
            if self.blob_bytes > MAX_BLOOM_BYTES {
                let problem = format!(
                    "the Bloom filters have more than {} MiB together; build them with a higher fpr",
                    MAX_BLOOM_BYTES >> 20
                );
                return Err(ExprError::new(at, problem));
            }
            return self.leaf(at, Kind::Blob { name, bytes: blob });
        }
        let value = self.params.get(name).ok_or_else(|| {
            ExprError::new(
                at,
                format!(
                    "the value of expression template variable name {{{}}} is not found; pass it with the expression",
                    excerpt(name).trim_matches('"')
                ),
            )
        })?;
        self.leaf(at, Kind::Template { name, value })
    }

    fn call(&mut self, at: usize, name: &str) -> Result<Expr<'a>, ExprError> {
        if let Some(function) = SpatialCondition::function_named(name) {
            return self.spatial(at, function);
        }
        if let Some(function) = elements::function(name) {
            return self.elements(at, function);
        }
        let mode = match name {
            "json_contains" | "JSON_CONTAINS" | "array_contains" | "ARRAY_CONTAINS" => {
                Some(ContainsMode::One)
            }
            "json_contains_all" | "JSON_CONTAINS_ALL" | "array_contains_all"
            | "ARRAY_CONTAINS_ALL" => Some(ContainsMode::All),
            "json_contains_any" | "JSON_CONTAINS_ANY" | "array_contains_any"
            | "ARRAY_CONTAINS_ANY" => Some(ContainsMode::Any),
            "array_length" | "ARRAY_LENGTH" => None,
            "text_match" | "TEXT_MATCH" => return self.text_match(at, TextFunction::Terms),
            "text_match_fuzzy" | "TEXT_MATCH_FUZZY" => {
                return self.text_match(at, TextFunction::Fuzzy);
            }
            "phrase_match" | "PHRASE_MATCH" => return self.text_match(at, TextFunction::Phrase),
            _ if let Some(builtin) = Builtin::named(name) => {
                return self.builtin(at, name, builtin);
            }
            _ => {
                return Err(ExprError::new(
                    at,
                    format!(
                        "there is no function {}; functions are json_contains, array_contains (each also with \
                         _all and _any), array_length, element_filter, match_any (_all, _least, _most, _exact), \
                         text_match, text_match_fuzzy, phrase_match, \
                         empty, starts_with, bloom_match, random_sample, and the spatial ones such as st_within",
                        excerpt(name)
                    ),
                ));
            }
        };
        self.advance()?;
        self.nested(at, |parser| {
            let first = parser.expression(Precedence::Or)?;
            let Some(mode) = mode else {
                parser.take(Symbol::ParenClose)?;
                return parser.node(at, first.depth, Kind::ArrayLength(Box::new(first)));
            };
            parser.take(Symbol::Comma)?;
            let second = parser.expression(Precedence::Or)?;
            parser.take(Symbol::ParenClose)?;
            let depth = first.depth.max(second.depth);
            parser.node(at, depth, Kind::Contains(mode, Box::new([first, second])))
        })
    }

    /// Parses the `arity` arguments of a built-in function.
    fn builtin(
        &mut self,
        at: usize,
        name: &str,
        (function, arity): (Builtin, usize),
    ) -> Result<Expr<'a>, ExprError> {
        self.advance()?;
        self.nested(at, |parser| {
            let mut arguments = Vec::with_capacity(arity);
            while parser.token != Token::Symbol(Symbol::ParenClose) {
                if function == Builtin::BloomMatch && arguments.len() == arity {
                    parser.type_of_set()?;
                    break;
                }
                arguments.push(parser.expression(Precedence::Or)?);
                if parser.token != Token::Symbol(Symbol::ParenClose) {
                    parser.take(Symbol::Comma)?;
                }
            }
            parser.take(Symbol::ParenClose)?;
            if arguments.len() != arity {
                let plural = if arity == 1 { "" } else { "s" };
                let found = arguments.len();
                let problem =
                    format!("{name} requires exactly {arity} argument{plural}, got {found}");
                return Err(ExprError::new(at, problem));
            }
            let depth = arguments.iter().map(|it| it.depth).max().unwrap_or(0);
            let call = Call {
                function,
                arguments,
            };
            parser.node(at, depth, Kind::Call(Box::new(call)))
        })
    }

    /// Parses the last argument of `membership_match`, which is pymilvus's name for `bloom_match`.
    fn type_of_set(&mut self) -> Result<(), ExprError> {
        if !self.at_word("type") {
            return Err(self
                .wrong("bloom_match requires exactly 2 arguments, which `type=bloom` may follow"));
        }
        self.advance()?;
        self.take(Symbol::Assign)?;
        if self.at_word("roaring") {
            return Err(ExprError::unsupported(
                self.at,
                "a set of the type `roaring`",
            ));
        }
        if !self.at_word("bloom") {
            return Err(self.expected("`bloom`"));
        }
        self.advance()
    }

    /// Parses the arguments of a text match function.
    fn text_match(&mut self, at: usize, function: TextFunction) -> Result<Expr<'a>, ExprError> {
        self.advance()?;
        self.nested(at, |parser| {
            let column = parser.expression(Precedence::Or)?;
            parser.take(Symbol::Comma)?;
            let text = parser.expression(Precedence::Or)?;
            let mut option = None;
            if parser.token == Token::Symbol(Symbol::Comma) || function == TextFunction::Fuzzy {
                let name = match function {
                    TextFunction::Terms => Some("minimum_should_match"),
                    TextFunction::Fuzzy => Some("max_edit_distance"),
                    TextFunction::Phrase => None,
                };
                if parser.token == Token::Symbol(Symbol::Comma) {
                    parser.advance()?;
                } else {
                    return Err(parser.expected("`, max_edit_distance=`"));
                }
                if let Some(name) = name {
                    if !parser.at_word(name) {
                        return Err(parser.expected(&format!("`{name}=`")));
                    }
                    parser.advance()?;
                    parser.take(Symbol::Assign)?;
                }
                option = Some(parser.expression(Precedence::Or)?);
            }
            parser.take(Symbol::ParenClose)?;
            let depth = column.depth.max(text.depth);
            let depth = depth.max(option.as_ref().map_or(0, |option| option.depth));
            let call = TextMatch {
                function,
                column,
                text,
                option,
            };
            parser.node(at, depth, Kind::TextMatch(Box::new(call)))
        })
    }

    fn access(&mut self, at: usize, name: &'a str) -> Result<Expr<'a>, ExprError> {
        let (steps, member) = self.steps()?;
        let access = Box::new(UnresolvedAccess {
            at,
            name,
            steps,
            member,
        });
        if !self.at_word("is") {
            return self.leaf(at, Kind::FieldAccess(access));
        }
        self.advance()?;
        let negated = self.at_word("not");
        if negated {
            self.advance()?;
        }
        if !self.at_word("null") {
            return Err(self.expected("`null` after `is`"));
        }
        self.advance()?;
        let mut leaf = self.leaf(at, Kind::IsNull { access, negated })?;
        leaf.depth += usize::from(negated);
        Ok(leaf)
    }

    /// The path steps after a name, such as `["key"]` and `[0]`, and the field of a struct that may
    /// end them, such as `[page]`.
    pub(super) fn steps(&mut self) -> Result<(Vec<PathStep>, Option<&'a str>), ExprError> {
        let mut steps = Vec::new();
        while self.token == Token::Symbol(Symbol::BracketOpen) {
            self.advance()?;
            if steps.len() == MAX_DEPTH {
                return Err(self.wrong(format!("the path has more than {MAX_DEPTH} steps")));
            }
            match std::mem::replace(&mut self.token, Token::End) {
                Token::Str(key) if key.is_empty() => {
                    return Err(self.wrong("a JSON key is not empty"));
                }
                Token::Str(key) => steps.push(PathStep::Key(key)),
                Token::Int(index) => steps
                    .push(PathStep::Index(usize::try_from(index).map_err(|_| {
                        self.wrong(format!("the index {index} is too large"))
                    })?)),
                Token::Word(member) => {
                    self.advance()?;
                    self.take(Symbol::BracketClose)?;
                    if self.token == Token::Symbol(Symbol::BracketOpen) {
                        return Err(self.wrong(
                            "the field of a struct ends a path, as in `chunks[0][page]`; a JSON key has quotes",
                        ));
                    }
                    return Ok((steps, Some(member)));
                }
                other => {
                    self.token = other;
                    return Err(self.expected("a quoted key or an index from 0"));
                }
            }
            self.advance()?;
            self.take(Symbol::BracketClose)?;
        }
        Ok((steps, None))
    }

    pub(super) fn at_word(&self, lower_case: &str) -> bool {
        matches!(self.token, Token::Word(word) if word.eq_ignore_ascii_case(lower_case))
    }

    /// Runs `inner` one level of nesting deeper.
    pub(super) fn nested(
        &mut self,
        at: usize,
        inner: impl FnOnce(&mut Self) -> Result<Expr<'a>, ExprError>,
    ) -> Result<Expr<'a>, ExprError> {
        self.nesting += 1;
        if self.nesting > MAX_DEPTH {
            return Err(self.too_deep(at));
        }
        let expr = inner(self)?;
        self.nesting -= 1;
        Ok(expr)
    }
}

/// `~x`, which is `x ^ -1`.
#[expect(clippy::boxed_local, reason = "the signature of all prefix operators")]
fn inverted(inner: Box<Expr<'_>>) -> Kind<'_> {
    let all_bits = Expr {
        at: inner.at,
        depth: 1,
        kind: Kind::Literal(Value::Int(-1)),
    };
    Kind::Arith(ArithOp::BitXor, Box::new([*inner, all_bits]))
}
