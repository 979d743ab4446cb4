//! Evaluates a [`Calculation`] with the numbers in dictionaries, so that no document is parsed.

use std::sync::Arc;

use holdfast_expr::FieldAccess;
use holdfast_index::{BitSet, Cancel};

use super::{
    Dictionary, Entry, Kind, Postings,
    arithmetic::Arithmetic,
    tested::{is_probing_faster, value_of},
};
use crate::filter::{
    calculation::{Calculation, NumberType, Numbers, UNDECIDED},
    leaf, truth,
};

/// The rows in which a comparison has the result `wanted`.
#[derive(Debug)]
pub(crate) struct Calculated<'p> {
    pub(super) calculation: Calculation<'p>,
    pub(super) wanted: bool,
    /// Each field and path that the comparison reads, with its dictionary.
    pub(super) inputs: Vec<(&'p FieldAccess, Arc<Dictionary>)>,
}

impl Calculated<'_> {
    /// Removes all other rows from `rows`. If the read is cancelled, the result is undefined.
    pub(super) fn retain(&self, rows: &mut BitSet, cancel: &Cancel) {
        match &self.inputs[..] {
            [(_, dictionary)] if !is_probing_faster(rows, dictionary.values.len()) => {
                let passing = self.passing_codes(&dictionary.values, cancel);
                dictionary.retain_codes(&passing.ones().collect(), rows);
            }
            _ => self.retain_by_rows(rows, cancel),
        }
    }

    /// Evaluates the comparison once for each distinct value of its only input.
    fn passing_codes(&self, values: &Postings, cancel: &Cancel) -> BitSet {
        let numbers_of = |_: &FieldAccess| Some(values.numbers(|code| code));
        let arithmetic = Arithmetic::of(self.calculation);
        let one_value = |code: usize| match arithmetic {
            Some(arithmetic) => arithmetic.test(values.entries[code]),
            None => test(self.calculation, &|_| Some((values, code))),
        };
        let all = truth::full(values.len());
        let truth = self
            .calculation
            .evaluate(values.len(), &all, &numbers_of, one_value, cancel);
        truth.into_rows_with(self.wanted)
    }

    fn retain_by_rows(&self, rows: &mut BitSet, cancel: &Cancel) {
        // A null makes the result unknown. Its rows would be evaluated one by one.
        for (_, dictionary) in &self.inputs {
            let values = &dictionary.values;
            let not_null = values.codes_of_kind(Kind::Null).end..values.len();
            dictionary.retain_codes(&not_null.into(), rows);
        }
        let numbers_of = |access: &FieldAccess| {
            let Dictionary { values, codes, .. } = self.input(access)?;
            let codes = codes.as_slice();
            Some(values.numbers(move |row| codes[row] as usize))
        };
        let one_row = |row: usize| {
            test(self.calculation, &|access| {
                self.input(access)
                    .map(|it| (&it.values, it.codes[row] as usize))
            })
        };
        let truth =
            self.calculation
                .evaluate(rows.len(), rows.words(), &numbers_of, one_row, cancel);
        *rows = truth.into_rows_with(self.wanted);
    }

    fn input(&self, access: &FieldAccess) -> Option<&Dictionary> {
        let found = self.inputs.iter().find(|(own, _)| *own == access);
        found.map(|(_, dictionary)| &**dictionary)
    }
}

/// Evaluates a comparison, given the code of each field or path. `None` means unknown.
pub(super) fn test<'a>(
    Calculation { left, op, right }: Calculation<'a>,
    code_of: &impl Fn(&FieldAccess) -> Option<(&'a Postings, usize)>,
) -> Option<bool> {
    Some(leaf::holds(
        op,
        value_of(left, code_of)?,
        value_of(right, code_of)?,
    ))
}

impl Postings {
    /// The numbers of a sequence of codes.
    fn numbers<'a>(&'a self, code_at: impl Fn(usize) -> usize + 'a) -> Numbers<'a> {
        let entries = self.entries.as_slice();
        Numbers {
            number_type: if self.has_floats {
                NumberType::IntOrFloat
            } else {
                NumberType::Int
            },
            read: Box::new(move |first, numbers| {
                for (at, number) in (first..).zip(numbers) {
                    *number = match entries[code_at(at)] {
                        Entry::Int(value) => value as f64,
                        Entry::Float { bits } => f64::from_bits(bits),
                        _ => UNDECIDED,
                    };
                }
            }),
        }
    }
}
