//! The last known change of etcd, stored outside of etcd: on the disk of a log-node, and in the
//! bucket.
//!
//! It shows whether the etcd that answers is the same as before or has gone back in time, for
//! example because it was restored from an old snapshot. `docs/formats/journal.md` describes the
//! bytes.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holdfast_disk::{Disk, DiskFile, RealDisk, write_all_at};
use holdfast_journal::Identity;
use holdfast_meta::{MetaStore, envelope};
use holdfast_meta_etcd::{
    EtcdStore,
    history::{ChangeStatus, KnownChange, outdated_message},
};
use holdfast_quorum_wal::Registry;
use holdfast_runtime::{Clock, Shutdown, SystemClock};
use holdfast_settings::Config;
use holdfast_wal_protocol::{NodeImage, messages::ClusterId, meta::missing_from_metadata};

/// Name of the file, which is next to the journal.
const NAME: &str = "etcd-seen";
/// Size of each of the two copies in the file, enough for the longest key.
const SLOT: usize = 4096;
/// Time between writes, if there was a change.
const SAVE_EVERY: Duration = Duration::from_secs(1);
/// Backoff before a failed request to etcd is retried.
const RETRY_EVERY: Duration = Duration::from_millis(200);

/// Checks that etcd has the last change that the disk of this log-node has seen. Does not return if
/// etcd went back in time.
///
/// # Errors
/// The file can't be read.
pub async fn check_disk(
    etcd: &EtcdStore,
    config: &Config,
    cluster: ClusterId,
    disk: &Identity,
) -> anyhow::Result<()> {
    let file = open_last_change(config, disk, etcd.timeline()).await?;
    // The etcd of another cluster is a different mistake, and the journal refuses it.
    if let Some(last) = file.last.filter(|_| disk.cluster == cluster) {
        last.compare(etcd, &format!("log-node {}", config.node))
            .await;
    }
    Ok(())
}

/// Compares etcd with the journal of this log-node, and then records its changes until shutdown.
///
/// # Errors
/// The file can't be opened.
pub async fn keep_on_disk(
    etcd: Arc<EtcdStore>,
    config: &Config,
    disk: &Identity,
    image: &NodeImage,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    compare_with_etcd(&etcd, &config.node, image).await;
    let file = open_last_change(config, disk, etcd.timeline()).await?;
    etcd.set_authoritative();
    drop(shutdown.spawn(file.keep(etcd, shutdown.clone())));
    Ok(())
}

async fn open_last_change(
    config: &Config,
    disk: &Identity,
    timeline: u64,
) -> anyhow::Result<LastChangeFile> {
    let dir = config.data_dir.clone();
    let owner = owner(disk.storage, timeline);
    let opening = tokio::task::spawn_blocking(move || LastChangeFile::open(&dir, owner));
    opening
        .await?
        .context("cannot open the file that records the last known change of etcd")
}

/// Checks that etcd knows all log segments in the journal. Does not return if etcd went back in
/// time.
async fn compare_with_etcd(etcd: &Arc<EtcdStore>, node: &str, image: &NodeImage) {
    let registry = Registry::new(Arc::clone(etcd) as Arc<dyn MetaStore>);
    let (logs, damaged) = loop {
        match registry.readable_logs().await {
            Ok(known) => break known,
            Err(error) => {
                tracing::warn!(%error, "the metadata store does not answer: the log-node waits for it");
                tokio::time::sleep(RETRY_EVERY).await;
            }
        }
    };
    let held = image
        .logs
        .iter()
        .filter(|(log, _)| !damaged.contains_key(log));
    let lacking =
        held.filter_map(|(log, held)| Some((log, missing_from_metadata(logs.get(log), held)?)));
    for (log, lack) in lacking {
        let what = format!("{lack} of log {log}");
        let text = outdated_message(&format!("log-node {node}"), &what);
        report_rollback(etcd, &text).await;
    }
}

/// A change of etcd, and when it was seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LastChange {
    pub(super) mark: KnownChange,
    pub(super) unix_ms: u64,
}

/// Builds the owner id of a [`LastChange`]. It includes the timeline, so records of earlier
/// timelines are ignored.
pub(super) fn owner(of: impl std::fmt::Display, timeline: u64) -> String {
    match timeline {
        0 => of.to_string(),
        _ => format!("{of} {timeline}"),
    }
}

impl LastChange {
    /// Records a change with the current time.
    pub(super) fn now(mark: KnownChange) -> Self {
        let unix_ms = SystemClock::new().unix_ms();
        Self { mark, unix_ms }
    }

    /// Encodes this record so that only the same `owner` can decode it.
    pub(super) fn seal(&self, owner: &str) -> Bytes {
        let Self { mark, unix_ms } = self;
        let mut payload = BytesMut::with_capacity(20 + mark.key.len());
        payload.put_u64_le(mark.revision);
        payload.put_u64_le(*unix_ms);
        payload.put_u32_le(mark.checksum);
        payload.put_slice(mark.key.as_bytes());
        envelope::seal(owner, &payload)
    }

    /// Decodes the result of [`Self::seal`]. `None` if the bytes are damaged or another owner wrote
    /// them.
    pub(super) fn open(owner: &str, bytes: &Bytes) -> Option<Self> {
        let mut payload = envelope::open(owner, bytes).ok()?;
        let revision = payload.try_get_u64_le().ok()?;
        let unix_ms = payload.try_get_u64_le().ok()?;
        let checksum = payload.try_get_u32_le().ok()?;
        let key = String::from_utf8(payload.to_vec()).ok()?;
        let mark = KnownChange {
            revision,
            key,
            checksum,
        };
        Some(Self { mark, unix_ms })
    }

    /// Checks that etcd has this change. If it does not, this marks etcd as outdated and never
    /// returns: the process restarts.
    pub(super) async fn compare(&self, etcd: &EtcdStore, who: &str) {
        loop {
            match etcd.change_status(&self.mark).await {
                Ok(ChangeStatus::Present | ChangeStatus::Compacted) => return,
                Ok(ChangeStatus::Missing) => break,
                Err(error) => {
                    tracing::warn!(%error, "cannot check yet whether etcd went back in time: trying again");
                    tokio::time::sleep(RETRY_EVERY).await;
                }
            }
        }
        let at = std::time::UNIX_EPOCH + Duration::from_millis(self.unix_ms);
        let at = humantime::format_rfc3339_seconds(at);
        let what = format!("revision {} of {at}", self.mark.revision);
        report_rollback(etcd, &outdated_message(who, &what)).await;
    }
}

/// Records in etcd that it went back in time, and waits for the restart of this process.
pub(super) async fn report_rollback(etcd: &EtcdStore, text: &str) {
    tracing::error!(problem = text, "etcd went back in time");
    while let Err(error) = etcd.mark_outdated(text).await {
        tracing::warn!(%error, "cannot record in etcd that it went back in time: trying again");
        tokio::time::sleep(RETRY_EVERY).await;
    }
    std::future::pending::<()>().await;
}

/// The file in which a log-node stores etcd's last known change. It is preallocated, so a full disk
/// does not prevent updates. Its two copies are written alternately, so a crash leaves at least one
/// intact.
#[derive(Debug)]
pub(super) struct LastChangeFile {
    file: Arc<dyn DiskFile>,
    owner: String,
    next: usize,
    /// The newer of the two copies.
    pub(super) last: Option<LastChange>,
}

impl LastChangeFile {
    fn path(dir: &Path) -> PathBuf {
        dir.join(NAME)
    }

    /// Opens the file in `dir`, or creates it. A file of another disk's log-node counts as empty.
    pub(super) fn open(dir: &Path, owner: String) -> io::Result<Self> {
        let path = Self::path(dir);
        let file = match RealDisk.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let file = RealDisk.create(&path)?;
                write_all_at(&*file, &[0; 2 * SLOT], 0)?;
                file.sync()?;
                RealDisk.sync_dir(dir)?;
                file
            }
            opened => opened?,
        };
        let mut opened = Self {
            file,
            owner,
            next: 0,
            last: None,
        };
        for slot in 0..2 {
            let Some(seen) = opened.read(slot)? else {
                continue;
            };
            let newest = opened.last.as_ref().map_or(0, |last| last.mark.revision);
            if seen.mark.revision > newest {
                opened.last = Some(seen);
                opened.next = 1 - slot;
            }
        }
        Ok(opened)
    }

    fn read(&self, slot: usize) -> io::Result<Option<LastChange>> {
        let mut bytes = vec![0; SLOT];
        match self.file.read_exact_at(&mut bytes, (slot * SLOT) as u64) {
            // The process ended while it created the file.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        let mut bytes = Bytes::from(bytes);
        let len = usize::from(bytes.get_u16_le());
        let sealed = (len <= bytes.len()).then(|| bytes.slice(..len));
        Ok(sealed.and_then(|sealed| LastChange::open(&self.owner, &sealed)))
    }

    fn write(&mut self, seen: LastChange) -> io::Result<()> {
        let sealed = seen.seal(&self.owner);
        let mut slot = BytesMut::with_capacity(SLOT);
        slot.put_u16_le(u16::try_from(sealed.len()).map_err(io::Error::other)?);
        slot.put_slice(&sealed);
        slot.resize(SLOT, 0);
        write_all_at(&*self.file, &slot, (self.next * SLOT) as u64)?;
        self.file.sync()?;
        self.last = Some(seen);
        self.next = 1 - self.next;
        Ok(())
    }

    /// Writes each new last change to the file until shutdown, and then once more.
    pub(super) async fn keep(mut self, etcd: Arc<EtcdStore>, shutdown: Shutdown) {
        loop {
            let stopping = shutdown.triggered_within(SAVE_EVERY).await;
            let known = self.last.as_ref().map(|last| &last.mark);
            if let Some(mark) = etcd.last_change().filter(|mark| Some(mark) != known) {
                let writing = tokio::task::spawn_blocking(move || {
                    let written = self.write(LastChange::now(mark));
                    (self, written)
                });
                match writing.await {
                    Ok((file, Ok(()))) => self = file,
                    Ok((file, Err(error))) => {
                        self = file;
                        tracing::warn!(%error, "cannot write the last known change of etcd to disk: trying again");
                    }
                    Err(error) => {
                        tracing::error!(%error, "the task that writes the last known change of etcd to disk has panicked: the file stays as it is");
                        return;
                    }
                }
            }
            if stopping {
                return;
            }
        }
    }
}

/// Deletes the file, because it describes an etcd that turned out to be wrong.
pub fn delete(dir: &Path) {
    match std::fs::remove_file(LastChangeFile::path(dir)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::error!(%error, "cannot delete the file that describes an etcd that went back in time");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(revision: u64) -> LastChange {
        let mark = KnownChange {
            revision,
            key: "ids/next".to_owned(),
            checksum: 7,
        };
        LastChange {
            mark,
            unix_ms: 1_000,
        }
    }

    #[test]
    fn the_newest_copy_is_read_only_by_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let open = |owner: &str| LastChangeFile::open(dir.path(), owner.to_owned()).unwrap();
        assert_eq!(open("a").last, None);
        for revision in 5..8 {
            open("a").write(seen(revision)).unwrap();
            assert_eq!(open("a").last, Some(seen(revision)));
            assert_eq!(open("b").last, None);
        }
        delete(dir.path());
        assert_eq!(open("a").last, None);
    }

    #[test]
    fn an_incomplete_write_leaves_the_previous_copy() {
        let dir = tempfile::tempdir().unwrap();
        let open = || LastChangeFile::open(dir.path(), "a".to_owned()).unwrap();
        let mut file = open();
        file.write(seen(5)).unwrap();
        file.write(seen(6)).unwrap();
        write_all_at(&*file.file, &[9; 100], SLOT as u64).unwrap();
        assert_eq!(open().last, Some(seen(5)));
        file = open();
        file.write(seen(8)).unwrap();
        assert_eq!(open().last, Some(seen(8)));
    }
}
