//! Decides when history is given up, and how much. Does no I/O and reads no clock.

use std::time::Duration;

use holdfast_storage::space::{DiskSpace, Usage};
use holdfast_types::Timestamp;

/// How long the status says that history was given up.
const WARNING_TIME: Duration = Duration::from_secs(3_600);

/// Why history is given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Limit,
    Disk,
}

impl Reason {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Limit => "limit",
            Self::Disk => "disk",
        }
    }

    pub(super) fn explanation(self) -> &'static str {
        match self {
            Self::Limit => "the history exceeds recovery.history_bytes_max",
            Self::Disk => "the disk is nearly full",
        }
    }
}

/// Returns how many bytes to free on a local disk, if any. That is a little more than the disk
/// lacks, so that the next write does not start another round.
pub(super) fn disk_shortage(disk: DiskSpace, reserve: u64, is_refusing: bool) -> Option<u64> {
    let lacking = reserve
        .saturating_add(disk.headroom())
        .saturating_sub(disk.free);
    (lacking > 0 || is_refusing).then_some(lacking.saturating_add(disk.headroom() / 4))
}

/// How many bytes of history should go, and why.
pub(super) fn excess(usage: &Usage, shortage: Option<u64>) -> Option<(Reason, u64)> {
    // If something else has filled the disk, a small history is worth more than its bytes.
    let would_help = !usage.disk.is_negligible(usage.trimmable());
    let for_disk = shortage
        .filter(|_| would_help)
        .map(|bytes| (Reason::Disk, bytes));
    let exceeded = usage.history_max.filter(|max| usage.history() > *max);
    for_disk.or(exceeded.map(|max| (Reason::Limit, usage.history() - max + max / 10)))
}

/// Whether to flush and write a base, when `bytes` of the archive follow the last one: history can be
/// cut only at a base. A local disk, which has a `reserve`, must have room for the flush.
pub(super) fn needs_base(usage: &Usage, bytes: u64, reserve: Option<u64>) -> bool {
    let for_limit = usage.history_max.map_or(u64::MAX, |max| max / 4);
    let Some(reserve) = reserve else {
        return bytes > for_limit;
    };
    let room = usage.disk.free.saturating_sub(reserve);
    bytes > for_limit.min(usage.disk.total / 16).min(room / 4) && bytes < room
}

/// The base at which the history should begin to lose `bytes`, and whether that is enough. `cuts` are
/// all bases but the oldest, in order, each with what it frees. Those after `latest` must stay.
pub(super) fn choose_cut(
    cuts: &[(Timestamp, u64)],
    bytes: u64,
    latest: Timestamp,
) -> (Option<Timestamp>, bool) {
    let allowed = &cuts[..cuts.partition_point(|(ts, _)| *ts <= latest)];
    let most = allowed.last().map_or(0, |(_, freed)| *freed);
    // If no base frees enough, the earliest one that frees the most is taken: a later one would
    // lose more history for the same bytes. A cut that frees nothing is never taken.
    let first = allowed
        .iter()
        .find(|(_, freed)| *freed >= bytes.min(most).max(1));
    (first.map(|(ts, _)| *ts), most >= bytes)
}

/// The warning of the status. `trimmed` is how long ago history was last given up, and why. `excess`
/// is why some should go now.
pub(super) fn warning(
    trimmed: Option<(Duration, Reason)>,
    excess: Option<Reason>,
) -> Option<String> {
    if let Some((ago, reason)) = trimmed
        && ago < WARNING_TIME
    {
        let cause = reason.explanation();
        return Some(format!("the oldest history was given up, because {cause}"));
    }
    excess.map(|reason| format!("{}, and no history can be given up", reason.explanation()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_base_that_frees_enough_is_chosen() {
        let cuts = [(1, 0), (2, 50), (3, 50), (4, 90)].map(|(ts, freed)| (Timestamp(ts), freed));
        let cut = |bytes, latest| choose_cut(&cuts, bytes, Timestamp(latest));
        assert_eq!(cut(50, 9), (Some(Timestamp(2)), true));
        assert_eq!(cut(51, 9), (Some(Timestamp(4)), true));
        assert_eq!(cut(51, 3), (Some(Timestamp(2)), false));
        assert_eq!(cut(1, 1), (None, false));
    }

    #[test]
    fn a_large_disk_keeps_its_history_until_little_is_free_and_trimming_helps() {
        let reason = |free, archive| {
            let disk = DiskSpace {
                free,
                total: 1 << 40,
            };
            let usage = Usage {
                archive,
                disk,
                ..Usage::default()
            };
            excess(&usage, disk_shortage(disk, 64 << 20, false)).map(|(reason, _)| reason)
        };
        assert_eq!(reason(2 << 30, 1 << 39), None);
        assert_eq!(reason(1 << 30, 1 << 39), Some(Reason::Disk));
        assert_eq!(reason(0, 1 << 20), None);
    }

    #[test]
    fn the_status_tells_of_a_trim_for_an_hour_and_then_of_what_is_still_too_much() {
        let ago = |seconds| Some((Duration::from_secs(seconds), Reason::Disk));
        assert_eq!(
            warning(ago(3_599), Some(Reason::Limit)).unwrap(),
            "the oldest history was given up, because the disk is nearly full"
        );
        assert_eq!(
            warning(ago(3_600), Some(Reason::Limit)).unwrap(),
            "the history exceeds recovery.history_bytes_max, and no history can be given up"
        );
        assert_eq!(warning(ago(3_600), None), None);
    }

    #[test]
    fn a_base_is_written_early_enough_for_a_cut_but_only_if_its_flush_fits() {
        let usage = |history_max, free| Usage {
            history_max,
            disk: DiskSpace {
                free,
                total: 16_000,
            },
            ..Usage::default()
        };
        // The case, the limit, the free bytes, the reserve, the bytes since the last base, and the answer.
        let rows = [
            ("a bucket without a limit", None, 0, None, 9_000, false),
            ("a quarter of the limit", Some(400), 0, None, 100, false),
            ("more than that", Some(400), 0, None, 101, true),
            (
                "a sixteenth of the disk",
                None,
                9_000,
                Some(100),
                1_001,
                true,
            ),
            ("a quarter of the room", None, 500, Some(100), 101, true),
            ("no room for the flush", None, 500, Some(100), 400, false),
        ];
        for (name, limit, free, reserve, bytes, expected) in rows {
            assert_eq!(
                needs_base(&usage(limit, free), bytes, reserve),
                expected,
                "{name}"
            );
        }
    }
}
