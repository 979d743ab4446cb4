//! How often the disks of log-nodes synced, read from their metrics.

/// Number of syncs, and of records that they made durable.
#[derive(Clone, Copy, Debug, Default)]
pub struct Syncs {
    /// Number of syncs.
    pub syncs: f64,
    /// Number of records.
    pub records: f64,
}

impl Syncs {
    /// Reads the counts from a histogram of records per sync, summed over all labels.
    #[must_use]
    pub fn read(text: &str, histogram: &str) -> Self {
        let sum = |suffix: &str| -> f64 {
            let name = format!("{histogram}{suffix}");
            let lines = text.lines().filter_map(|line| line.strip_prefix(&name));
            let lines = lines.filter(|rest| rest.starts_with([' ', '{']));
            lines
                .filter_map(|rest| rest.split(' ').next_back()?.parse::<f64>().ok())
                .sum()
        };
        Self {
            syncs: sum("_count"),
            records: sum("_sum"),
        }
    }

    /// The difference to an `earlier` reading.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        Self {
            syncs: self.syncs - earlier.syncs,
            records: self.records - earlier.records,
        }
    }

    /// Adds two readings.
    #[must_use]
    pub fn and(self, others: Self) -> Self {
        Self {
            syncs: self.syncs + others.syncs,
            records: self.records + others.records,
        }
    }

    /// Mean number of records per sync.
    #[must_use]
    pub fn records_per_sync(&self) -> f64 {
        self.records / self.syncs.max(1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_summed_and_other_metrics_ignored() {
        let page = "a_count 3\na_sum 7.5\na_count{channel=\"1\"} 2\na_counter 9\nb_count 1\n";
        let syncs = Syncs::read(page, "a");
        assert_eq!((syncs.syncs, syncs.records), (5.0, 7.5));
        assert_eq!(syncs.records_per_sync(), 1.5);
    }
}
