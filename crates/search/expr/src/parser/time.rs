//! Parses `ISO '…'` and `INTERVAL '…'`. A template may stand for the string.

use holdfast_types::Interval;

use super::{Parser, Precedence};
use crate::{
    ast::{Expr, Kind},
    error::{ExprError, excerpt},
};

/// The extra nesting levels that a comparison with an interval may have once it is a predicate.
const INTERVAL_LEVELS: usize = 2;

impl<'a> Parser<'a> {
    /// Parses the rest of an `ISO` or `INTERVAL` literal. The keyword `word` is already consumed.
    pub(super) fn time(&mut self, at: usize, word: &str) -> Result<Expr<'a>, ExprError> {
        let argument = self.expression(Precedence::Exists)?;
        let text = match &argument.kind {
            Kind::Literal(value) => value.as_str(),
            Kind::Template { value, .. } => value.as_str(),
            _ => None,
        };
        let Some(text) = text else {
            return Err(ExprError::new(
                argument.at,
                format!("`{word}` needs a string"),
            ));
        };
        if word.eq_ignore_ascii_case("iso") {
            let time = self.zone.parse(text);
            let time = time.map_err(|error| ExprError::new(argument.at, error.about(text)))?;
            return self.leaf(at, Kind::Time(time));
        }
        let interval = Interval::parse(text).ok_or_else(|| {
            let problem = format!(
                "invalid ISO 8601 duration: {}; write whole numbers as in P1Y2M3DT4H5M6S, up to 20,000 years",
                excerpt(text)
            );
            ExprError::new(argument.at, problem)
        })?;
        self.node(at, INTERVAL_LEVELS, Kind::Interval(interval))
    }
}
