//! How the rows of an import are divided among workers. Does no I/O.

use holdfast_row_files::Selection;

/// Approximate maximum bytes that one check task covers, even if there are enough files for all
/// workers.
const CHECK_BYTES_MAX: u64 = 1 << 30;

/// What decides the size of tasks.
#[derive(Clone, Copy)]
pub(super) struct Sizes {
    pub(super) workers: u64,
    /// The minimum size of a task. Less is not worth another worker.
    pub(super) task_bytes_min: u64,
}

impl Sizes {
    /// Divides the check of one file of `bytes` bytes into tasks. `files` is the total number of
    /// files.
    pub(super) fn checks(self, bytes: u64, files: u64) -> Vec<Selection> {
        let readers = self
            .workers
            .div_ceil(files)
            .min(bytes / self.task_bytes_min);
        selections(
            0,
            0,
            readers.max(bytes / CHECK_BYTES_MAX).clamp(1, self.workers),
        )
    }

    /// The fewest rows of a stripe, for an import whose rows have `row_bytes` each. A stripe fills a
    /// chunk, unless that would leave workers without one.
    pub(super) fn stripe_rows(self, rows: u64, row_bytes: u64, chunk_bytes: u64) -> u64 {
        if self.workers == 1 {
            return u64::MAX;
        }
        let share = (rows / self.workers).max(self.task_bytes_min / row_bytes);
        // The size of a row is an estimate, and a chunk that falls short makes no full segment.
        share
            .min((chunk_bytes + chunk_bytes / 8) / row_bytes)
            .max(1)
    }

    /// Divides the writing of a file with `rows` rows into tasks, starting at row `from`. The
    /// stripes depend on neither `from` nor the workers, so that a resent batch has the same
    /// request number.
    pub(super) fn writes(self, rows: u64, from: u64, stripe_rows: u64) -> Vec<Selection> {
        let stripes = (rows / stripe_rows).max(1);
        let mut all = selections(from, rows.div_ceil(stripes), stripes.min(self.workers));
        all.retain(|selection| selection.next_rows(0).start < rows);
        all
    }
}

fn selections(from: u64, stripe_rows: u64, readers: u64) -> Vec<Selection> {
    (0..readers)
        .map(|reader| Selection {
            from,
            stripe_rows,
            reader,
            readers,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const FOUR: Sizes = Sizes {
        workers: 4,
        task_bytes_min: 16 * MIB,
    };

    #[test]
    fn a_file_is_divided_if_it_is_large_or_workers_would_be_idle() {
        let checks = |bytes, files| FOUR.checks(bytes * MIB, files).len();
        assert_eq!(
            [
                checks(1, 1),
                checks(100, 1),
                checks(100, 9),
                checks(9_000, 9)
            ],
            [1, 4, 1, 4]
        );
        let stripe = |rows| FOUR.stripe_rows(rows, 1_024, 256 * MIB);
        assert_eq!(
            [100, 100_000, 9_000_000].map(stripe),
            [16_384, 25_000, 294_912]
        );
    }

    #[test]
    fn each_missing_row_has_one_task() {
        for (rows, stripe_rows) in [(1, 1), (10, 3), (37, 2), (100, 25), (9, u64::MAX)] {
            for from in 0..=rows {
                let tasks = FOUR.writes(rows, from, stripe_rows);
                for row in 0..rows {
                    let its = tasks.iter().filter(|task| task.next_rows(row).start == row);
                    assert_eq!(its.count(), usize::from(row >= from), "{row} of {tasks:?}");
                }
            }
        }
    }
}
