//! The separator and the names of columns, where no schema says what to expect.

use std::collections::HashMap;

use super::{
    CsvOptions, USUAL_SEPARATORS,
    records::{Record, Records},
};

/// The name prefix of an unnamed column, followed by its index from 0, as in pandas.
pub const UNNAMED: &str = "Unnamed: ";
/// The number of records that are sampled to detect the separator.
const SAMPLE_RECORDS: usize = 20;

/// Gives each column a name of its own. The second `a` becomes `a.1`, as in pandas.
pub(super) fn make_distinct(names: &mut [String]) {
    let mut seen = HashMap::<String, usize>::new();
    for (at, name) in names.iter_mut().enumerate() {
        if name.is_empty() {
            *name = format!("{UNNAMED}{at}");
        }
        while let Some(count) = seen.get_mut(name) {
            *count += 1;
            *name = format!("{name}.{count}");
        }
        seen.insert(name.clone(), 0);
    }
}

/// The separator that divides the first records most evenly, unless one is given.
pub(super) fn likely_separator(begin: &[u8], given: u8) -> u8 {
    if given != CsvOptions::default().separator {
        return given;
    }
    let score = |separator: &u8| {
        let mut records = Records::new(begin, *separator);
        let mut record = Record::default();
        let mut widths = Vec::new();
        while widths.len() < SAMPLE_RECORDS && records.read(&mut record).unwrap_or(false) {
            widths.extend(record.cells().map(|cells| cells.len()));
        }
        match *widths {
            [header @ 2..=usize::MAX, ..] => {
                (widths.iter().filter(|it| **it == header).count(), header)
            }
            // A table below a title must be refused, and not read as one column.
            [_, second, .., last] if second > 1 && widths[1..].iter().all(|it| *it == last) => {
                (0, last)
            }
            _ => (0, 0),
        }
    };
    USUAL_SEPARATORS
        .into_iter()
        .chain([given])
        .max_by_key(score)
        .unwrap_or(given)
}
