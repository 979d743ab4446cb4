//! The backups that this server has made or tested. A location may be read-only or write-once, so the
//! results of tests are kept here.

use holdfast_proto::backup::BackupName;
use holdfast_types::{Failure, Timestamp};

use super::{ATTEMPTS_MAX, Catalog, changed_too_often, put};
use crate::{Txn, TxnOutcome, codec, keys};

/// Per location, this many records are kept of backups that passed a test restore, and as many
/// again of other backups.
const RECORDS_MAX: usize = 128;

/// What this server knows about a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupRecord {
    /// Where the backup is.
    pub backup: BackupName,
    /// The timestamp of the backup, which identifies it however its location is spelled.
    pub ts: Timestamp,
    /// Whether this server made the backup and it includes all collections.
    pub has_everything: bool,
    /// When the backup last passed a test restore, in Unix milliseconds. A failed test resets this.
    pub passed_ms: Option<u64>,
    /// The damage that the backup's last test found, if any.
    pub damage: Option<String>,
    /// When this server was asked to make the backup, in Unix milliseconds.
    pub requested_ms: Option<u64>,
}

impl BackupRecord {
    /// The time up to which the backup has every acknowledged write, in Unix milliseconds. The
    /// backup's timestamp alone does not tell, because timestamps may be ahead of the clock.
    #[must_use]
    pub fn complete_until_ms(&self) -> u64 {
        self.ts.unix_ms().min(self.requested_ms.unwrap_or(u64::MAX))
    }
}

fn key_of(ts: Timestamp) -> String {
    format!("{}{:020}", keys::BACKUP_RECORDS, ts.0)
}

impl Catalog {
    /// All records, the newest backup first.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn backup_records(&self) -> Result<Vec<BackupRecord>, Failure> {
        let stored = self.store.range(keys::BACKUP_RECORDS).await?.items;
        stored
            .iter()
            .rev()
            .map(|item| Ok(codec::decode(&item.key, &item.value)?))
            .collect()
    }

    /// Changes the record of a backup, which is created if there is none.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn record_backup(
        &self,
        backup: &BackupName,
        ts: Timestamp,
        change: impl Fn(&mut BackupRecord),
    ) -> Result<(), Failure> {
        let key = key_of(ts);
        for _ in 0..ATTEMPTS_MAX {
            let stored = self.store.get(&key).await?;
            let mut record = match &stored {
                Some(stored) => codec::decode(&key, &stored.value)?,
                None => BackupRecord {
                    backup: backup.clone(),
                    ts,
                    has_everything: false,
                    passed_ms: None,
                    damage: None,
                    requested_ms: None,
                },
            };
            change(&mut record);
            let txn = put(
                Txn::new().expect_unchanged(&key, stored.as_ref()),
                &key,
                &record,
            )?;
            if self.store.txn(txn).await? != TxnOutcome::Failed {
                return self.forget_oldest_like(&record).await;
            }
        }
        Err(changed_too_often("the record of a backup"))
    }

    async fn forget_oldest_like(&self, record: &BackupRecord) -> Result<(), Failure> {
        let mut alike = self.backup_records().await?;
        alike.retain(|other| {
            other.backup.location == record.backup.location
                && other.passed_ms.is_some() == record.passed_ms.is_some()
        });
        for old in alike.iter().skip(RECORDS_MAX) {
            self.forget_backup(old.ts).await?;
        }
        Ok(())
    }

    /// Removes the record of a backup.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn forget_backup(&self, ts: Timestamp) -> Result<(), Failure> {
        Ok(self
            .store
            .txn(Txn::new().delete(key_of(ts)))
            .await
            .map(drop)?)
    }
}
