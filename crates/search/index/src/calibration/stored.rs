//! The section of an index file that has its calibration (docs/formats/index-files.md).

use std::array::from_fn;

use bytes::Bytes;

use super::{
    Calibration, CoverageWeight, LIMITS, MISSED, Rule,
    likeness::{Likeness, REMOTENESS_MAX},
};
use crate::{
    error::{BuildError, DamagedIndex},
    file::{Kind, Reader, le_bytes},
};

const NAME: &str = "calibration";
const TAG: u32 = 34;
/// The tag of the calibration of releases up to 0.7.0, whose only trait is the remoteness.
const REMOTENESS_TAG: u32 = 32;
/// The number of f32 in all rules.
const RULE_NUMBERS: usize = 4 * MISSED.len() * LIMITS.len();

impl Calibration {
    /// Reads the calibration section of an index file. `None` if the file has none.
    pub(crate) fn read(file: &Reader) -> Result<Option<Self>, DamagedIndex> {
        if let Some((head, rules)) = read_section::<{ Likeness::NUMBERS + 1 }>(file, TAG)? {
            let [likeness @ .., weight] = head;
            return Ok(Some(Self {
                likeness: Likeness::of_numbers(&likeness),
                weight: CoverageWeight(weight),
                rules,
                counts_excess: true,
            }));
        }
        let Some(([median, deviation], mut rules)) = read_section(file, REMOTENESS_TAG)? else {
            return Ok(None);
        };
        // These rules have the caution for one deviation of remoteness.
        for rule in rules.as_flattened_mut() {
            rule.caution *= REMOTENESS_MAX;
        }
        Ok(Some(Self {
            likeness: Likeness::of_remoteness(median, deviation),
            weight: CoverageWeight::FULL,
            rules,
            counts_excess: false,
        }))
    }
}

type Rules = [[Rule; MISSED.len()]; LIMITS.len()];

/// The `N` numbers with which a section begins, and the rules that follow. `None` if it is missing.
fn read_section<const N: usize>(
    file: &Reader,
    tag: u32,
) -> Result<Option<([f32; N], Rules)>, DamagedIndex> {
    if file.place(tag, NAME).is_err() {
        return Ok(None);
    }
    let section = file.array::<f32>(tag, NAME, N + RULE_NUMBERS)?;
    let numbers = section.get();
    if let Some(at) = numbers.iter().position(|x| !(-256.0..=256.0).contains(x)) {
        return Err(section.damaged(at, "not between -256 and 256"));
    }
    let rules = numbers[N..].as_chunks::<4>().0;
    let rules = from_fn(|row| from_fn(|at| Rule::of_numbers(rules[row * MISSED.len() + at])));
    Ok(Some((from_fn(|at| numbers[at]), rules)))
}

/// Calibrates an index file with `measure`, and returns a copy of the file that includes the
/// result.
pub(crate) fn add_to_file(
    file: impl Into<Bytes>,
    kind: Kind,
    measure: impl FnOnce(Bytes) -> Result<Calibration, BuildError>,
) -> Result<Vec<u8>, BuildError> {
    let file = Reader::open(file.into(), kind).map_err(|e| unreadable(&e))?;
    let Calibration {
        likeness,
        weight,
        rules,
        ..
    } = measure(file.all_bytes())?;
    let rules = rules.as_flattened().iter().flat_map(|rule| rule.numbers());
    let numbers = Vec::from_iter(likeness.numbers().chain([weight.0]).chain(rules));
    // The section goes first, so that it is in the head of a file that is read by ranges.
    file.with_first_section(kind, TAG, le_bytes(&numbers))
}

/// The error for a file that was just built and does not open.
pub(crate) fn unreadable(damage: &DamagedIndex) -> BuildError {
    BuildError::Column {
        problem: damage.to_string(),
    }
}
