//! The filter that keeps the terms that match a regular expression.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use fancy_regex::{Assertion, Expr, Input, Regex, RegexBuilder};

use crate::{
    chain::Filter,
    params::{InvalidAnalyzer, Params},
    stop::Stop,
};

/// Maximum length of a regular expression in bytes. Groups that call each other are compiled by
/// recursion, which must not use up the stack, and each part between two lookarounds is compiled
/// separately.
const LEN_MAX: usize = 1_000;
/// Maximum size of a compiled part of a regular expression in bytes.
const BYTES_MAX: usize = 1 << 20;
/// Maximum size of all compiled parts together.
const ALL_BYTES_MAX: usize = 8 << 20;
/// Maximum steps of a compiled expression. One that calls its own groups, as `(a|b\g<1>c\g<1>d\g<1>)` does,
/// would have billions.
const STEPS_MAX: usize = 1_000;
/// Maximum items of a regular expression, with counted repetitions expanded. A pass over a term
/// can't be interrupted, and its time grows with this number.
const ITEMS_MAX: usize = 2_000;
/// Maximum backtracking steps for one term. A term that needs more is kept.
const ATTEMPTS_MAX: usize = 1_000;

pub(crate) struct Expression(Regex);

pub(super) fn read(params: &Params<'_>) -> Result<Filter, InvalidAnalyzer> {
    let expression = params.required("expr")?;
    let text = expression.text()?;
    if text.len() > LEN_MAX {
        let found = text.len();
        let problem = format!("has {found} bytes, and at most {LEN_MAX} are allowed");
        return Err(expression.invalid(problem));
    }
    // What does not parse is refused below.
    let tree = Expr::parse_tree(text).ok();
    let tree = tree.filter(|_| params.rules.limits_cost);
    let parts = tree.as_ref().map_or(1, |tree| large_parts(&tree.expr));
    let bytes_max = BYTES_MAX.min(ALL_BYTES_MAX / parts);
    let regex = RegexBuilder::new(text)
        .backtrack_limit(ATTEMPTS_MAX)
        .delegate_size_limit(bytes_max)
        .delegate_dfa_size_limit(BYTES_MAX)
        .max_prog_size(STEPS_MAX)
        .build()
        .map_err(|e| {
            let limit = format!("is not valid, or takes more than {bytes_max} bytes");
            expression.invalid(format!("{limit}: {e}"))
        })?;
    if tree.is_some_and(|tree| items(&tree.expr) > ITEMS_MAX) {
        return Err(expression.invalid(format!(
            "has more than {ITEMS_MAX} items when its repetitions are written out; use `+` or `*` instead of \
             large counts, and the filter `length`"
        )));
    }
    Ok(Filter::Expression(Box::new(Expression(regex))))
}

/// How many parts with a class of characters an expression is compiled into, at most. Only these can be large.
fn large_parts(expression: &Expr) -> usize {
    fn classes(expression: &Expr) -> usize {
        let inside: usize = expression.children_iter().map(classes).sum();
        inside + usize::from(matches!(expression, Expr::Delegate { .. }))
    }
    let is_divided = expression.has_descendant_or_self(|part| {
        !matches!(
            part,
            Expr::Empty
                | Expr::Any { .. }
                | Expr::Literal { .. }
                | Expr::Delegate { .. }
                | Expr::Concat(_)
                | Expr::Alt(_)
                | Expr::Group(_)
                | Expr::Repeat { .. }
                | Expr::Assertion(Assertion::StartText | Assertion::EndText)
        )
    });
    if is_divided {
        classes(expression).max(1)
    } else {
        1
    }
}

/// Counts the items of a regular expression, with counted repetitions expanded.
fn items(expression: &Expr) -> usize {
    let inside = expression.children_iter().map(items);
    let inside = inside.fold(0, usize::saturating_add).max(1);
    match *expression {
        Expr::Repeat { lo, hi, .. } => {
            let times = if hi == usize::MAX { lo } else { hi.max(lo) };
            inside.saturating_mul(times.max(1))
        }
        // The called group can be anywhere, and nearly as large as the whole expression.
        Expr::SubroutineCall(_) => ITEMS_MAX / 4,
        _ => inside,
    }
}

impl Expression {
    pub(crate) fn keeps(&self, term: &str, stop: &Stop) -> bool {
        let matches = || self.0.is_match(&Watched { term, stop }).unwrap_or(true);
        match catch_unwind(AssertUnwindSafe(matches)) {
            Ok(keeps) => keeps,
            Err(reason) if reason.is::<Stopped>() => false,
            Err(panic) => resume_unwind(panic),
        }
    }
}

/// Wraps a term so that a regex search over it aborts when the caller cancels. An expression with
/// lookaround can make one pass per character. The library has no way to cancel, but it asks for
/// the bytes before each pass.
struct Watched<'a> {
    term: &'a str,
    stop: &'a Stop,
}

/// The unwind payload that aborts a cancelled regex search.
struct Stopped;

impl Input for Watched<'_> {
    type Match<'t>
        = ()
    where
        Self: 't;

    fn len(&self) -> usize {
        self.term.len()
    }

    fn as_bytes(&self) -> &[u8] {
        if self.stop.is_set() {
            // Unlike a panic, this is not logged.
            resume_unwind(Box::new(Stopped));
        }
        self.term.as_bytes()
    }

    fn is_char_boundary(&self, at: usize) -> bool {
        self.term.is_char_boundary(at)
    }

    fn is_ascii(&self) -> bool {
        self.term.is_ascii()
    }

    fn prev_codepoint_ix(&self, at: usize) -> usize {
        self.term.prev_codepoint_ix(at)
    }

    fn make_match(&self, _: usize, _: usize) -> Self::Match<'_> {}

    fn advance_position(&self, at: usize) -> usize {
        self.term.advance_position(at)
    }
}
