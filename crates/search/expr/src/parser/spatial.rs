//! Parses the calls of the `st_…` functions.

use super::{Parser, Precedence};
use crate::{
    ast::{Expr, Kind, SpatialCall},
    error::ExprError,
    lexer::{Symbol, Token},
};

impl<'a> Parser<'a> {
    /// The arguments of `function`, from its opening parenthesis on.
    pub(super) fn spatial(
        &mut self,
        at: usize,
        function: &'static str,
    ) -> Result<Expr<'a>, ExprError> {
        self.advance()?;
        self.nested(at, |parser| {
            let column = parser.expression(Precedence::Or)?;
            let geometry = parser.further_argument()?;
            let distance = parser.further_argument()?;
            parser.take(Symbol::ParenClose)?;
            let depths = geometry.iter().chain(&distance).map(|expr| expr.depth);
            let depth = depths.fold(column.depth, usize::max);
            let call = SpatialCall {
                function,
                column,
                geometry,
                distance,
            };
            parser.node(at, depth, Kind::Spatial(Box::new(call)))
        })
    }

    fn further_argument(&mut self) -> Result<Option<Expr<'a>>, ExprError> {
        if self.token != Token::Symbol(Symbol::Comma) {
            return Ok(None);
        }
        self.advance()?;
        self.expression(Precedence::Or).map(Some)
    }
}
