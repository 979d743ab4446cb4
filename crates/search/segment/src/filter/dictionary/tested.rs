//! Evaluates a condition for the distinct values of a dictionary, if their order does not answer it.

use holdfast_expr::{FieldAccess, LikePattern, Operand, Predicate};
use holdfast_index::{BitSet, Cancel};

use super::{CodeSet, Dictionary, Entry, Kind, Postings, signatures::Signatures};
use crate::filter::{leaf, operand::Scalar};

/// Fewer texts than this are matched with a pattern one by one.
const SIGNATURE_TEXTS_MIN: usize = 256;
/// Building signatures takes about as long as matching all texts with this many patterns.
const SCANS_BEFORE_SIGNATURES: usize = 8;

impl Dictionary {
    /// Keeps the rows in which a leaf has the result `wanted`. If the read is cancelled, the result
    /// is undefined.
    pub(super) fn retain_tested(
        &self,
        leaf: &Predicate,
        wanted: bool,
        rows: &mut BitSet,
        cancel: &Cancel,
    ) {
        let values = &self.values;
        // Testing one value may take milliseconds, so each test checks for cancellation.
        let passes = |code| !cancel.is_cancelled() && test(leaf, values, code) == Some(wanted);
        if let Some(pattern) = pattern_of(leaf)
            && let Some(candidates) = self.candidates(pattern, rows.count(), cancel)
        {
            let matching = self.matching(pattern, &candidates, rows, cancel);
            if wanted {
                *rows = matching;
            } else {
                rows.and_not(&matching);
                self.retain_codes(&known_codes(pattern, values), rows);
            }
        } else {
            self.retain_among(rows, 0..values.len(), values.len(), passes);
        }
    }

    /// Keeps the rows whose code passes, given the `count` codes that may pass. Tests either the code
    /// of each row or each of those codes, whichever is faster.
    fn retain_among(
        &self,
        rows: &mut BitSet,
        codes: impl Iterator<Item = usize>,
        count: usize,
        passes: impl Fn(usize) -> bool,
    ) {
        if is_probing_faster(rows, count) {
            self.probe(rows, passes);
        } else {
            self.retain_codes(&codes.filter(|code| passes(*code)).collect(), rows);
        }
    }

    /// The subset of `rows` whose text is among the candidates and matches the pattern.
    fn matching(
        &self,
        pattern: &LikePattern,
        candidates: &BitSet,
        rows: &BitSet,
        cancel: &Cancel,
    ) -> BitSet {
        let mut rows = rows.clone();
        self.retain_among(&mut rows, candidates.ones(), candidates.count(), |code| {
            candidates.get(code)
                && !cancel.is_cancelled()
                && (self.values.text(code)).is_some_and(|text| pattern.matches(text))
        });
        rows
    }

    /// The codes of the texts that may match a pattern, which is to be tested for this many rows. `None`
    /// if signatures do not help, or are not built yet.
    fn candidates(&self, pattern: &LikePattern, rows: usize, cancel: &Cancel) -> Option<BitSet> {
        let values = &self.values;
        let tested = rows.min(values.len());
        if tested < SIGNATURE_TEXTS_MIN {
            return None;
        }
        let substrings = Some(pattern.substrings()).filter(Signatures::help_with)?;
        let signatures = &self.signatures;
        if signatures.is_due(SCANS_BEFORE_SIGNATURES * values.len()) {
            let build = || Signatures::build(values, cancel);
            signatures.build(Signatures::bytes_for(values), cancel, build);
        }
        signatures.record_work(tested);
        Some(signatures.get()?.candidates(&substrings, cancel))
    }
}

fn pattern_of(leaf: &Predicate) -> Option<&LikePattern> {
    match leaf {
        Predicate::Like {
            operand: Operand::Column(_),
            pattern,
        } => Some(pattern),
        _ => None,
    }
}

/// The codes for which a pattern is true or false, and not unknown.
fn known_codes(pattern: &LikePattern, values: &Postings) -> CodeSet {
    match leaf::is_like(Scalar::Other, pattern) {
        Some(_) => (values.codes_of_kind(Kind::Null).end..values.len()).into(),
        None => values.codes_of_kind(Kind::Text).into(),
    }
}

/// Evaluates a leaf for the value with this code. `None` means unknown.
fn test(leaf: &Predicate, values: &Postings, code: usize) -> Option<bool> {
    let value = |operand| value_of(operand, &|_| Some((values, code)));
    match leaf {
        Predicate::In { operand, values } => Some(leaf::is_member(value(operand)?, values)),
        Predicate::Like { operand, pattern } => leaf::is_like(value(operand)?, pattern),
        Predicate::Call {
            function,
            arguments,
        } => leaf::call_holds(function, |at| value(arguments.get(at)?)),
        _ => unreachable!("all other leaves have lookups of their own"),
    }
}

/// The value of an operand, given the code of each field or path among its distinct values.
pub(super) fn value_of<'a>(
    operand: &'a Operand,
    code_of: &impl Fn(&FieldAccess) -> Option<(&'a Postings, usize)>,
) -> Option<Scalar<'a>> {
    match operand {
        Operand::Literal(value) => Scalar::of_value(value),
        Operand::Column(access) => {
            let (values, code) = code_of(access)?;
            values.entries[code].scalar(&values.texts)
        }
        Operand::Arith { op, left, right } => {
            Scalar::arith(*op, value_of(left, code_of)?, value_of(right, code_of)?)
        }
        Operand::ArrayLength(access) => {
            let (values, code) = code_of(access)?;
            match values.entries[code] {
                Entry::List { len } => Some(Scalar::Int(len.into())),
                _ => None,
            }
        }
    }
}

/// Whether testing the value of each of `rows` is faster than testing this many distinct values. The
/// values of rows are read at random, and so more slowly than in the order of their codes.
pub(super) fn is_probing_faster(rows: &BitSet, values: usize) -> bool {
    2 * rows.count() <= values
}
