//! Parses `element_filter` and the `match_…` functions.

use super::{Parser, Precedence};
use crate::{
    ast::{Elements, Expr, Function, Kind},
    error::ExprError,
    lexer::{Symbol, Token},
    predicate::Quantifier,
};

/// Looks up `element_filter` or a `match_…` function by name.
pub(super) fn function(name: &str) -> Option<Function> {
    Some(match name {
        "element_filter" | "ELEMENT_FILTER" => Function::Plain(Quantifier::Filter),
        "match_any" | "MATCH_ANY" => Function::Plain(Quantifier::Any),
        "match_all" | "MATCH_ALL" => Function::Plain(Quantifier::All),
        "match_least" | "MATCH_LEAST" => Function::WithThreshold(Quantifier::AtLeast),
        "match_most" | "MATCH_MOST" => Function::WithThreshold(Quantifier::AtMost),
        "match_exact" | "MATCH_EXACT" => Function::WithThreshold(Quantifier::Exactly),
        _ => return None,
    })
}

impl<'a> Parser<'a> {
    /// Parses the arguments of `element_filter` or a `match_…` function, from the opening
    /// parenthesis on.
    pub(super) fn elements(
        &mut self,
        at: usize,
        function: Function,
    ) -> Result<Expr<'a>, ExprError> {
        self.advance()?;
        self.nested(at, |parser| {
            let name_at = parser.at;
            let Token::Word(name) = &parser.token else {
                return Err(parser.expected("the name of an array of structs"));
            };
            let name = *name;
            parser.advance()?;
            parser.take(Symbol::Comma)?;
            let condition = parser.expression(Precedence::Or)?;
            let threshold = match function {
                Function::Plain(_) => None,
                Function::WithThreshold(_) => Some(parser.threshold()?),
            };
            parser.take(Symbol::ParenClose)?;
            let depth = threshold.as_ref().map_or(0, |threshold| threshold.depth);
            let depth = depth.max(condition.depth);
            let call = Elements {
                function,
                name_at,
                name,
                condition,
                threshold,
            };
            parser.node(at, depth, Kind::Elements(Box::new(call)))
        })
    }

    /// Parses `, threshold=n`.
    fn threshold(&mut self) -> Result<Expr<'a>, ExprError> {
        const EXPECTED: &str = "the number of elements, as in `, threshold=2`";
        if self.token != Token::Symbol(Symbol::Comma) {
            return Err(self.expected(EXPECTED));
        }
        self.advance()?;
        if !self.at_word("threshold") {
            return Err(self.expected(EXPECTED));
        }
        self.advance()?;
        self.take(Symbol::Assign)?;
        self.expression(Precedence::Or)
    }
}
