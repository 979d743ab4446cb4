//! Decides where a segment ends, from the reports of its holders.

use holdfast_types::Lsn;

use crate::{
    copies::Copies,
    rules::{Rule, kept},
};

/// What a holder with authority reported after its promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HolderReport {
    /// The last entry that the holder has intact.
    pub certain: Lsn,
    /// The last entry that the holder may have had before any damage.
    pub possible: Lsn,
}

/// The end cannot be decided yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Undecided {
    /// Indexes of the holders whose reports would help: they have not answered, or may have had
    /// more than they hold intact.
    pub missing: Vec<usize>,
}

/// The end of a segment that begins after `before`: the longest tail that any holder holds intact,
/// as soon as it is certain that nothing beyond it was acknowledged or ever will be.
///
/// An entry is *absent* if the holders that do not deny having had it are too few, or in too few
/// zones, to have acknowledged it. Until then, more reports are needed. A holder that denies it has
/// also given its promise, so the same condition rules out later acknowledgements.
///
/// # Errors
/// [`Undecided`].
pub fn decide(
    copies: &Copies,
    before: Lsn,
    reports: &[Option<HolderReport>],
) -> Result<Lsn, Undecided> {
    let longest = reports.iter().flatten().map(|w| w.certain).max();
    let end = longest.unwrap_or(before).max(before);
    let denies = |report: &Option<HolderReport>| report.is_some_and(|w| w.possible <= end);
    let not_denied = (0..copies.holders.len())
        .filter(|&i| !reports.get(i).is_some_and(denies))
        .collect::<Vec<_>>();
    if copies.suffice(not_denied.iter().copied()) {
        return Err(Undecided {
            missing: not_denied,
        });
    }
    if !kept(Rule::LongestTail) {
        let mut ends: Vec<Lsn> = reports.iter().flatten().map(|w| w.certain).collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        return Ok(ends.get(1).map_or(end, |second| (*second).max(before)));
    }
    Ok(end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{copies, nodes};

    /// Checks the end that is decided. Each item of `reports` is `certain`, `certain?possible`, or
    /// `-` for no report.
    #[track_caller]
    fn check(zones: &str, reports: &str, expect: Result<u64, &[usize]>) {
        let report = |w: &str| {
            let (certain, possible) = w.split_once('?').unwrap_or((w, w));
            Some(HolderReport {
                certain: Lsn(certain.parse().ok()?),
                possible: Lsn(possible.parse().ok()?),
            })
        };
        let reports: Vec<Option<HolderReport>> = reports.split(' ').map(report).collect();
        let zones: Vec<&str> = zones.split_inclusive(|_| true).collect();
        let found = decide(&copies(&nodes(&zones)), Lsn(2), &reports);
        assert_eq!(
            found.map(|l| l.0).map_err(|u| u.missing),
            expect.map_err(<[usize]>::to_vec)
        );
    }

    #[test]
    fn the_longest_tail_of_two_wins() {
        check("abc", "4 7 -", Ok(7));
        check("abc", "7 4 6", Ok(7));
    }

    #[test]
    fn one_report_does_not_decide() {
        check("abc", "7 - -", Err(&[1, 2]));
        check("abc", "- - -", Err(&[0, 1, 2]));
    }

    #[test]
    fn two_empty_copies_mean_an_empty_segment() {
        check("abc", "0 0 -", Ok(2));
    }

    #[test]
    fn an_unreadable_entry_is_not_absent() {
        check("abc", "3?7 5 -", Err(&[0, 2]));
        check("abc", "3?7 5 5", Ok(5));
        check("abc", "3?7 5 6", Ok(6));
        check("abc", "3?5 5 -", Ok(5));
    }

    #[test]
    fn the_only_node_of_a_zone_decides_alone() {
        check("aab", "- - 6", Ok(6));
        check("aab", "6 - -", Err(&[1, 2]));
        check("aab", "6 7 -", Ok(7));
    }
}
