//! Keeps etcd from filling up: compacts old history, and warns when the database gets close to its
//! quota.
//!
//! etcd keeps every revision until its history is compacted, and refuses writes once its database
//! has reached its quota. A compaction affects everybody who uses that etcd, so only history older
//! than `compaction_retention` is removed.
//!
//! To know how old a revision is, the store keeps a mark: a revision, and the time at which it was
//! the newest. When the mark is old enough, the history before it is compacted, and a new mark is
//! written. This works across restarts. If another process or etcd itself compacts as well, there
//! is nothing left to do.
//!
//! Current releases of etcd let only users with the role `root` compact. For any other user etcd
//! has to do it itself, and it is reported if it does not.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use etcd_client::{Client, GetOptions, StatusResponse};
use holdfast_meta::{MetaError, MetaStore, Txn};
use tokio::time::{sleep, timeout};

use crate::{
    EtcdStore,
    fault::Fault,
    members::{Members, Repeatable},
    metrics,
};

/// Key of the mark. Its value has 8 bytes of revision and 8 of Unix milliseconds, little-endian.
const MARK_KEY: &str = "coordinator/compaction";
/// Maximum and minimum time between two checks.
const CHECK_PERIOD_MAX: Duration = Duration::from_secs(300);
const CHECK_PERIOD_MIN: Duration = Duration::from_millis(100);
/// Percentage of the quota at which a warning is logged.
const NEARLY_FULL: u64 = 80;
/// What an operator can do about a full etcd.
pub(crate) const FULL_HELP: &str = "etcd's database is full, and etcd refuses all writes: compact \
     its history (`etcdctl compact`), defragment each member (`etcdctl defrag`), or raise \
     --quota-backend-bytes; then run `etcdctl alarm disarm`";

/// What an operator can do if etcd does not let this user compact.
const DENIED_HELP: &str = "etcd lets only users with the role root compact its history, which \
     therefore grows until etcd is full: start etcd with --auto-compaction-retention=1h and set \
     etcd.compaction_retention = \"0s\", or give the user of etcd.username the role root";

/// The outcome of a check of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Compaction {
    /// Nothing is older than the retention.
    UpToDate,
    /// Old history exists, and this user may not compact it.
    Denied,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    revision: u64,
    at_ms: u64,
}

impl Mark {
    fn encode(self) -> Bytes {
        [self.revision.to_le_bytes(), self.at_ms.to_le_bytes()]
            .concat()
            .into()
    }

    /// Decodes a mark. Returns `None` for an invalid value, which is then replaced by a new mark.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (revision, at_ms) = bytes.split_first_chunk::<8>()?;
        Some(Self {
            revision: u64::from_le_bytes(*revision),
            at_ms: u64::from_le_bytes(at_ms.try_into().ok()?),
        })
    }
}

/// What to do about the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Nothing, because the mark is too young.
    Wait,
    /// Write a new mark.
    WriteMark,
    /// Compact the history before this revision, and write a new mark.
    Compact(u64),
}

fn step(mark: Option<Mark>, newest: u64, now_ms: u64, retention: Duration) -> Step {
    let retention = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
    match mark {
        None => Step::WriteMark,
        // etcd was restored from a snapshot that is older than the mark, or the clock went back.
        Some(mark) if mark.revision > newest => Step::WriteMark,
        Some(mark) if mark.at_ms.saturating_sub(now_ms) > retention => Step::WriteMark,
        Some(mark) if now_ms.saturating_sub(mark.at_ms) < retention => Step::Wait,
        Some(mark) => Step::Compact(mark.revision),
    }
}

/// How full a member's database is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct DatabaseSize {
    /// Size of the database file, in bytes. The quota limits this size.
    file: u64,
    /// Bytes of the file that are in use.
    used: u64,
    quota: u64,
    /// The member refuses writes.
    is_full: bool,
}

impl DatabaseSize {
    /// Reads the sizes from a member's status. `quota` applies if the member does not report its
    /// own.
    fn of(status: &StatusResponse, quota: u64) -> Self {
        let bytes = |bytes: i64| u64::try_from(bytes).unwrap_or(0);
        Self {
            file: bytes(status.db_size()),
            used: bytes(status.raft_used_db_size()),
            quota: match bytes(status.db_size_quota()) {
                0 => quota,
                reported => reported,
            },
            is_full: status
                .errors()
                .iter()
                .any(|error| error.contains("NOSPACE")),
        }
    }

    fn percent(self) -> u64 {
        self.file.saturating_mul(100) / self.quota.max(1)
    }

    fn log(self, member: &str) {
        let Self {
            file, used, quota, ..
        } = self;
        if self.is_full {
            tracing::error!(member, file, used, quota, "{FULL_HELP}");
        } else if self.percent() >= NEARLY_FULL {
            tracing::warn!(
                member,
                file,
                used,
                quota,
                "etcd's database has almost reached its quota, and then etcd refuses all writes: \
                 if much less is used than the file has, defragment the member \
                 (`etcdctl defrag`), else raise --quota-backend-bytes"
            );
        }
    }
}

impl EtcdStore {
    /// Compacts history that is older than `compaction_retention`, and reports in the log and the
    /// metrics how full the members are. Never returns. One process of a cluster should run this;
    /// several do no harm. `unix_ms` is the wall clock.
    pub async fn run_compaction(&self, unix_ms: impl Fn() -> u64 + Send + Sync) -> ! {
        let retention = self.shared().members.options().compaction_retention;
        let pause = if retention.is_zero() {
            CHECK_PERIOD_MAX
        } else {
            (retention / 4).clamp(CHECK_PERIOD_MIN, CHECK_PERIOD_MAX)
        };
        let mut own = None;
        let mut reported = Vec::new();
        // The gauge is reset when this task stops; another process then reports it.
        let denied = metrics::CompactionDenied::new();
        loop {
            let compaction = if retention.is_zero() {
                Ok(Compaction::UpToDate)
            } else {
                self.compact_history(&mut own, unix_ms(), retention).await
            };
            match compaction {
                Ok(Compaction::UpToDate) => denied.set(false),
                Ok(Compaction::Denied) => {
                    denied.set(true);
                    tracing::error!("{DENIED_HELP}");
                }
                Err(error) => {
                    tracing::warn!(error = %error, "etcd's history could not be compacted; it is tried again");
                }
            }
            let sizes = database_sizes(&self.shared().members).await;
            metrics::database_size(
                sizes.iter().map(|(_, size)| (size.file, size.quota)),
                sizes.iter().filter(|(_, size)| size.is_full).count(),
            );
            // Log again when the size has changed by 5 % of the quota.
            let level = |size: &DatabaseSize| (size.is_full, size.percent() / 5);
            let levels: Vec<_> = sizes.iter().map(|(_, size)| level(size)).collect();
            if levels != reported {
                sizes.iter().for_each(|(member, size)| size.log(member));
                reported = levels;
            }
            sleep(pause).await;
        }
    }

    /// Compacts the history before the mark if the mark is old enough. `own` is this process's last
    /// mark, kept in memory because a full etcd can't store a new one, just when compaction is most
    /// urgent.
    async fn compact_history(
        &self,
        own: &mut Option<Mark>,
        now_ms: u64,
        retention: Duration,
    ) -> Result<Compaction, MetaError> {
        let read = self.range(MARK_KEY).await?;
        let stored = read.items.iter().find(|item| item.key == MARK_KEY);
        let mark = stored.and_then(|stored| Mark::decode(&stored.value));
        // The newer of the two marks.
        let mark = mark.into_iter().chain(*own).max_by_key(|mark| mark.at_ms);
        match step(mark, read.revision, now_ms, retention) {
            Step::Wait => return Ok(Compaction::UpToDate),
            Step::WriteMark => {}
            Step::Compact(revision) => {
                // The mark stays, so the next check retries.
                if self.compact(revision).await? == Compaction::Denied {
                    return Ok(Compaction::Denied);
                }
            }
        }
        let next = Mark {
            revision: read.revision,
            at_ms: now_ms,
        };
        *own = Some(next);
        // If another process has written a mark meanwhile, that one stays.
        let txn = Txn::new().expect_unchanged(MARK_KEY, stored);
        let written = self.txn(txn.put(MARK_KEY, next.encode())).await;
        written.map(|_| Compaction::UpToDate)
    }

    async fn compact(&self, revision: u64) -> Result<Compaction, MetaError> {
        let members = &self.shared().members;
        let at = i64::try_from(revision).unwrap_or(i64::MAX);
        let ask = |client: Arc<Client>| async move { client.kv_client().compact(at, None).await };
        match members.call("compact", Repeatable::Always, ask).await {
            Ok(_) => tracing::info!(
                revision,
                "etcd's history before this revision was compacted"
            ),
            Err(Fault::Compacted) => {
                tracing::debug!(
                    revision,
                    "another process has already compacted etcd's history"
                );
            }
            Err(Fault::Denied(_)) if self.has_history_before(at).await? => {
                return Ok(Compaction::Denied);
            }
            Err(Fault::Denied(_)) => tracing::debug!(revision, "etcd compacts its history itself"),
            Err(fault) => return Err(fault.into_meta(members.name())),
        }
        Ok(Compaction::UpToDate)
    }

    /// Whether a compaction at this revision would remove anything.
    async fn has_history_before(&self, revision: i64) -> Result<bool, MetaError> {
        // Revision 0 means the newest one.
        if revision <= 1 {
            return Ok(false);
        }
        let members = &self.shared().members;
        let key = members.options().prefix.as_str();
        let ask = |client: Arc<Client>| async move {
            let then = GetOptions::new().with_revision(revision - 1);
            client.kv_client().get(key, Some(then)).await
        };
        match members.call("get", Repeatable::Always, ask).await {
            Ok(_) => Ok(true),
            Err(Fault::Compacted) => Ok(false),
            Err(fault) => Err(fault.into_meta(members.name())),
        }
    }

    /// Logs a warning if the member that answers is full or nearly full.
    pub(crate) async fn warn_if_full(&self) {
        let members = &self.shared().members;
        let ask = |client: Arc<Client>| async move { client.maintenance_client().status().await };
        // This is only for a warning. If no member answers, the next request reports that.
        if let Ok(status) = members.call("status", Repeatable::Always, ask).await {
            DatabaseSize::of(&status, members.options().quota_bytes).log(members.name());
        }
    }
}

/// The database size of each member that answers.
async fn database_sizes(members: &Members) -> Vec<(String, DatabaseSize)> {
    let options = members.options();
    let mut sizes = Vec::new();
    for (address, member) in members.clients().await {
        let mut client = member.client.maintenance_client();
        if let Ok(Ok(status)) =
            timeout(member.patience(options.read_timeout), client.status()).await
        {
            sizes.push((address, DatabaseSize::of(&status, options.quota_bytes)));
        }
    }
    sizes
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);
    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn history_is_compacted_when_a_mark_is_old_enough_and_not_before() {
        let mark = |revision, at_ms| Some(Mark { revision, at_ms });
        let at = 10 * HOUR_MS;
        assert_eq!(step(None, 500, at, HOUR), Step::WriteMark);
        assert_eq!(step(mark(400, at), 500, at, HOUR), Step::Wait);
        assert_eq!(step(mark(400, at), 500, at + HOUR_MS - 1, HOUR), Step::Wait);
        assert_eq!(
            step(mark(400, at), 500, at + HOUR_MS, HOUR),
            Step::Compact(400)
        );
        // If the clock is a little behind the mark, wait. If the mark is far in the future, do not.
        assert_eq!(step(mark(400, at), 500, at - HOUR_MS, HOUR), Step::Wait);
        assert_eq!(
            step(mark(400, at), 500, at - HOUR_MS - 1, HOUR),
            Step::WriteMark
        );
        // etcd was restored to a revision before the mark.
        assert_eq!(
            step(mark(501, at), 500, at + 2 * HOUR_MS, HOUR),
            Step::WriteMark
        );
    }

    #[test]
    fn marks_are_read_back_and_other_values_ignored() {
        let mark = Mark {
            revision: 0x0102_0304,
            at_ms: 5,
        };
        let bytes = mark.encode();
        assert_eq!(bytes, [4, 3, 2, 1, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0][..]);
        assert_eq!(Mark::decode(&bytes), Some(mark));
        for other in [&bytes[..15], &[], &[0; 17]] {
            assert_eq!(Mark::decode(other), None);
        }
    }

    #[test]
    fn a_file_of_four_fifths_of_the_quota_is_nearly_full() {
        let size = |file| DatabaseSize {
            file,
            quota: 1_000,
            ..DatabaseSize::default()
        };
        assert_eq!(size(799).percent(), 79);
        assert!(size(800).percent() >= NEARLY_FULL);
        assert_eq!(DatabaseSize::default().percent(), 0);
    }
}
