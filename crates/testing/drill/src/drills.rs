//! The list of drills: each has a fault, and conditions that must hold during and after it.
//!
//! In every drill all acknowledged writes must exist in the end, and all answers must have been
//! correct. The list does not repeat this.

use std::time::Duration;

use crate::{clocks::WrongClock, fault::Fault, recovery::Recovery, report::Figures};

/// A fault, and what must hold.
#[derive(Clone, Copy, Debug)]
pub struct Drill {
    /// Name of the drill.
    pub name: &'static str,
    /// Description of the fault.
    pub description: &'static str,
    /// The fault.
    pub fault: Fault,
    /// Limits for what clients may notice.
    pub expect: &'static [Expect],
    /// Number of replicas of each collection, if there are enough query-nodes.
    pub replicas: u8,
}

/// A condition that must hold.
#[derive(Clone, Copy, Debug)]
pub enum Expect {
    /// Maximum time without an acknowledged write in any shard: the median of all injections, and
    /// the worst case.
    WriteGap(Duration, Duration),
    /// No write is refused or remains unanswered.
    NoFailedWrite,
    /// No write remains unanswered. Refused writes are allowed, since clients can send them again.
    NoUnknownWrite,
    /// No read fails twice in a row.
    NoFailedRead,
    /// The 99th percentile of read latency grows at most by this factor.
    Reads(f64),
    /// A collection can be created within this time after the fault.
    DefinedAfterFault(Duration),
    /// A collection can be created within this time after the repair.
    DefinedAfterRepair(Duration),
    /// All shards accept writes within this time after the repair.
    Back(Duration),
    /// Every record of the log has all its copies within this time after the repair.
    Redundant(Duration),
}

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// All drills.
pub const ALL: &[Drill] = &[
    Drill {
        name: "kill-primary",
        description: "kill -9 of a stream-node that owns channels",
        fault: Fault::Kill("stream-node"),
        expect: &[Expect::WriteGap(ms(1_000), ms(2_500)), Expect::NoFailedRead],
        replicas: 2,
    },
    Drill {
        name: "kill-query-node",
        description: "kill -9 of a query-node",
        fault: Fault::Kill("query-node"),
        expect: &[Expect::NoFailedRead, Expect::Reads(5.0)],
        replicas: 2,
    },
    Drill {
        name: "kill-only-replica",
        description: "kill -9 of a query-node, and no other has its rows",
        fault: Fault::Kill("query-node"),
        expect: &[Expect::NoFailedRead],
        replicas: 1,
    },
    Drill {
        name: "kill-log-node",
        description: "kill -9 of a log-node",
        fault: Fault::Kill("log-node"),
        expect: &[Expect::NoFailedWrite, Expect::Redundant(ms(60_000))],
        replicas: 2,
    },
    Drill {
        name: "kill-coordinator",
        description: "kill -9 of the active coordinator",
        fault: Fault::Kill("coordinator"),
        expect: &[
            Expect::NoFailedWrite,
            Expect::NoFailedRead,
            Expect::DefinedAfterFault(ms(3_000)),
        ],
        replicas: 2,
    },
    Drill {
        name: "kill-proxy",
        description: "kill -9 of a proxy; clients know both addresses",
        fault: Fault::Kill("proxy"),
        expect: &[Expect::WriteGap(ms(1_000), ms(2_500)), Expect::NoFailedRead],
        replicas: 2,
    },
    Drill {
        name: "cut-zone",
        description: "a whole zone is cut off from the other zones and from clients",
        fault: Fault::CutZone,
        expect: &[
            Expect::WriteGap(ms(3_000), ms(3_000)),
            Expect::Redundant(ms(60_000)),
        ],
        replicas: 2,
    },
    Drill {
        name: "pause-primary",
        description: "SIGSTOP of a stream-node that owns channels, for 10 s",
        fault: Fault::Pause("stream-node", ms(10_000)),
        expect: &[],
        replicas: 2,
    },
    Drill {
        name: "one-way",
        description: "one process does not receive what another one sends, for each pair of process kinds",
        fault: Fault::OneWay(ms(5_000)),
        expect: &[],
        replicas: 2,
    },
    Drill {
        name: "etcd-down",
        description: "all of etcd is down for 60 s",
        fault: Fault::EtcdDown(ms(60_000)),
        expect: &[
            Expect::NoFailedWrite,
            Expect::NoFailedRead,
            Expect::DefinedAfterRepair(ms(2_000)),
        ],
        replicas: 2,
    },
    Drill {
        name: "bucket-busy",
        description: "the object store answers 503 for 60 s",
        fault: Fault::BucketBusy(ms(60_000)),
        expect: &[Expect::NoFailedWrite, Expect::NoFailedRead],
        replicas: 2,
    },
    Drill {
        name: "bucket-gone",
        description: "the object store is down for 60 s",
        fault: Fault::BucketGone(ms(60_000)),
        expect: &[Expect::NoFailedWrite, Expect::NoFailedRead],
        replicas: 2,
    },
    Drill {
        name: "full-disk",
        description: "the disk of one log-node is full for 10 s",
        fault: Fault::FullDisks(1, ms(10_000)),
        expect: &[Expect::NoFailedWrite, Expect::NoFailedRead],
        replicas: 2,
    },
    Drill {
        name: "full-disks",
        description: "the disks of all log-nodes are full for 10 s",
        fault: Fault::FullDisks(3, ms(10_000)),
        expect: &[Expect::NoFailedRead],
        replicas: 2,
    },
    Drill {
        name: "flip-log",
        description: "bits of a log-node's journal are flipped while it is stopped",
        fault: Fault::FlipLog,
        expect: &[Expect::NoFailedWrite, Expect::NoFailedRead],
        replicas: 2,
    },
    Drill {
        name: "flip-segment",
        description: "one byte of each file of a flushed segment is damaged",
        fault: Fault::FlipObjects("data"),
        expect: &[],
        replicas: 2,
    },
    Drill {
        name: "flip-index",
        description: "one byte of each index file is damaged",
        fault: Fault::FlipObjects("idx"),
        expect: &[],
        replicas: 2,
    },
    Drill {
        name: "rolling-restart",
        description: "everything is stopped and started again, one after the other",
        fault: Fault::Rolling,
        expect: &[
            Expect::WriteGap(ms(1_000), ms(1_000)),
            Expect::NoUnknownWrite,
            Expect::NoFailedRead,
        ],
        replicas: 2,
    },
    Drill {
        name: "scale-stream-nodes",
        description: "a stream-node is added and gets channels, another one is restarted, the new one is drained and removed",
        fault: Fault::StreamNodes,
        expect: &[
            Expect::WriteGap(ms(1_000), ms(1_000)),
            Expect::NoFailedWrite,
            Expect::NoFailedRead,
        ],
        replicas: 2,
    },
    Drill {
        name: "scale-query-nodes",
        description: "a query-node is added and answers reads within 30 s, then it is stopped",
        fault: Fault::QueryNodes,
        expect: &[Expect::NoFailedWrite, Expect::NoFailedRead],
        replicas: 2,
    },
    Drill {
        name: "power-loss",
        description: "kill -9 of everything at once, then everything is started again",
        fault: Fault::KillAll,
        expect: &[Expect::Back(ms(15_000))],
        replicas: 2,
    },
    Drill {
        name: "clock-primary",
        description: "the clock of a stream-node that owns channels is ten minutes ahead, then behind",
        fault: Fault::Clock(WrongClock::Of("stream-node")),
        expect: &[Expect::NoFailedWrite, Expect::NoFailedRead],
        replicas: 2,
    },
    Drill {
        name: "clock-all",
        description: "the clocks of all processes are ten minutes ahead, then behind",
        fault: Fault::Clock(WrongClock::All),
        expect: &[Expect::NoFailedWrite, Expect::NoFailedRead],
        replicas: 2,
    },
    Drill {
        name: "clock-at-start",
        description: "a stream-node is killed, and starts with a clock that is ten minutes ahead, then behind",
        fault: Fault::Clock(WrongClock::AtStart("stream-node")),
        expect: &[Expect::NoFailedRead],
        replicas: 2,
    },
    Drill {
        name: "etcd-lost",
        description: "the data of all members of etcd are deleted; `holdfast bootstrap` restores them",
        fault: Fault::Recovery(Recovery::EtcdLost),
        expect: &[],
        replicas: 1,
    },
    Drill {
        name: "etcd-old",
        description: "etcd comes back from an old copy, and channels were taken over and flushed since",
        fault: Fault::Recovery(Recovery::EtcdOld),
        expect: &[],
        replicas: 1,
    },
    Drill {
        name: "region-lost",
        description: "only the bucket is left, and nothing was flushed; measures the seconds that are lost",
        fault: Fault::Recovery(Recovery::RegionLost),
        expect: &[],
        replicas: 1,
    },
    Drill {
        name: "second-bucket",
        description: "only the second bucket is left, and nothing was flushed; measures the seconds that are lost",
        fault: Fault::Recovery(Recovery::SecondBucket),
        expect: &[],
        replicas: 1,
    },
    Drill {
        name: "bucket-copied",
        description: "only a copy of the bucket is left, which was behind",
        fault: Fault::Recovery(Recovery::BucketCopied),
        expect: &[],
        replicas: 1,
    },
    Drill {
        name: "all-log-disks-lost",
        description: "etcd and the disks of all log-nodes are lost; measures which rows are missing",
        fault: Fault::Recovery(Recovery::LogDisksLost),
        expect: &[],
        replicas: 1,
    },
    Drill {
        name: "backup-under-load",
        description: "backups are copied at full speed, one after the other",
        fault: Fault::Recovery(Recovery::BackupUnderLoad),
        expect: &[Expect::NoFailedWrite, Expect::NoFailedRead],
        replicas: 1,
    },
    Drill {
        name: "restore-elsewhere",
        description: "a backup of the cluster becomes a standalone server in an empty directory",
        fault: Fault::Recovery(Recovery::RestoreElsewhere),
        expect: &[Expect::NoFailedWrite, Expect::NoFailedRead],
        replicas: 1,
    },
    Drill {
        name: "restore-undo",
        description: "a collection is restored in place, and the restore is undone",
        fault: Fault::Recovery(Recovery::RestoreUndo),
        expect: &[Expect::NoFailedWrite, Expect::NoFailedRead],
        replicas: 1,
    },
    Drill {
        name: "damaged-backup",
        description: "objects of a backup are altered, truncated and deleted; it is refused, and the next backup repairs it",
        fault: Fault::Recovery(Recovery::DamagedBackup),
        expect: &[Expect::NoFailedWrite, Expect::NoFailedRead],
        replicas: 1,
    },
    Drill {
        name: "wrong-delete",
        description: "rows are deleted by mistake; `holdfast history` shows when, and the collection goes back to just before",
        fault: Fault::Recovery(Recovery::WrongDelete),
        expect: &[Expect::NoFailedWrite, Expect::NoFailedRead],
        replicas: 1,
    },
    Drill {
        name: "drop-by-mistake",
        description: "a collection is dropped by mistake, and `holdfast restore dropped` brings it back",
        fault: Fault::Recovery(Recovery::DropByMistake),
        expect: &[Expect::NoFailedWrite, Expect::NoFailedRead],
        replicas: 1,
    },
];

impl Drill {
    /// Minimum number of injections: a median needs more than one.
    #[must_use]
    pub fn times_min(&self) -> usize {
        let has_middle = |e: &Expect| matches!(e, Expect::WriteGap(half, most) if half < most);
        if self.expect.iter().any(has_middle) {
            3
        } else {
            1
        }
    }
}

impl Expect {
    /// Describes how the condition was violated, if it was.
    #[must_use]
    pub fn check(&self, all: &[Figures]) -> Option<String> {
        let worst =
            |of: &dyn Fn(&Figures) -> Duration| all.iter().map(of).max().unwrap_or_default();
        let late = |what: &str, took: Duration, most: Duration| {
            (took > most).then(|| format!("{what}: {took:.1?}, more than {most:.1?}"))
        };
        let none = |what: &str, count: u64| (count > 0).then(|| format!("{count} {what}"));
        let sum = |of: &dyn Fn(&Figures) -> u64| all.iter().map(of).sum();
        match *self {
            Self::WriteGap(half, most) => {
                let mut gaps: Vec<Duration> = all.iter().map(|f| f.noticed.write_gap).collect();
                gaps.sort_unstable();
                let median = gaps.get(gaps.len() / 2).copied().unwrap_or_default();
                late("no writes, at worst", worst(&|f| f.noticed.write_gap), most)
                    .or_else(|| late("no writes, median", median, half))
            }
            Self::NoFailedWrite => none(
                "writes failed",
                sum(&|f| f.noticed.refused + f.noticed.unknown),
            ),
            Self::NoUnknownWrite => none("writes without an answer", sum(&|f| f.noticed.unknown)),
            Self::NoFailedRead => none("reads failed twice", sum(&|f| f.noticed.failed_reads)),
            Self::Reads(most) => {
                let ratio = all.iter().map(Figures::reads_ratio).fold(0.0, f64::max);
                (ratio > most)
                    .then(|| format!("reads took {ratio:.1} times as long, more than {most}"))
            }
            Self::DefinedAfterFault(most) => late(
                "no collection could be created",
                worst(&|f| f.defined_after_fault),
                most,
            ),
            Self::DefinedAfterRepair(most) => late(
                "no collection could be created after the repair",
                worst(&|f| f.defined_after_repair),
                most,
            ),
            Self::Back(most) => late("no writes after the repair", worst(&|f| f.back), most),
            Self::Redundant(most) => late("copies were missing", worst(&|f| f.redundant), most),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client_stats::ClientStats;

    /// Figures in which everything took `took` and `failed` requests of each kind failed.
    fn figures(took: Duration, failed: u64) -> Figures {
        Figures {
            noticed: ClientStats {
                write_gap: took,
                refused: failed,
                unknown: failed,
                failed_reads: failed,
                ..ClientStats::default()
            },
            back: took,
            redundant: took,
            defined_after_fault: took,
            defined_after_repair: took,
            ..Figures::default()
        }
    }

    #[test]
    fn every_injection_must_fulfil_each_condition() {
        let good = figures(ms(10), 0);
        let bad = figures(ms(11), 1);
        for expect in [
            Expect::WriteGap(ms(10), ms(10)),
            Expect::NoFailedWrite,
            Expect::NoUnknownWrite,
            Expect::NoFailedRead,
            Expect::DefinedAfterFault(ms(10)),
            Expect::DefinedAfterRepair(ms(10)),
            Expect::Back(ms(10)),
            Expect::Redundant(ms(10)),
        ] {
            assert_eq!(expect.check(&[good.clone(), good.clone()]), None);
            let found = expect.check(&[good.clone(), bad.clone(), good.clone()]);
            assert!(found.is_some(), "{expect:?}");
        }
    }

    #[test]
    fn median_and_worst_gap_have_separate_limits() {
        let expect = Expect::WriteGap(ms(10), ms(20));
        let short = figures(ms(10), 0);
        let long = figures(ms(20), 0);
        assert_eq!(
            expect.check(&[long.clone(), short.clone(), short.clone()]),
            None
        );
        assert!(expect.check(&[long.clone(), long, short]).is_some());
    }

    #[test]
    fn read_latency_is_compared_with_that_before_the_fault() {
        let now = tokio::time::Instant::now();
        let mut slow = Figures::default();
        slow.before.reads.extend([(now, ms(10))]);
        slow.noticed.reads.extend([(now, ms(60))]);
        assert!(Expect::Reads(5.0).check(&[slow.clone()]).is_some());
        assert_eq!(Expect::Reads(7.0).check(&[slow]), None);
    }

    #[test]
    fn a_median_needs_several_injections() {
        let times = |name| {
            let drill = ALL.iter().find(|drill| drill.name == name);
            drill.map(Drill::times_min)
        };
        assert_eq!(times("kill-primary"), Some(3));
        assert_eq!(times("cut-zone"), Some(1));
    }

    #[test]
    fn names_are_used_once() {
        for (at, drill) in ALL.iter().enumerate() {
            assert!(ALL[..at].iter().all(|other| other.name != drill.name));
        }
    }
}
