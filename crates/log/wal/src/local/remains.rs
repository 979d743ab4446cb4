//! What is left of a channel's log, for bootstrapping its metadata.

use holdfast_disk::FileSizes;
use holdfast_types::{ChannelId, Epoch, Lsn};

use super::{
    LocalWal,
    epoch::EpochFile,
    files::{Files, WriteError, channel_dir},
    log_file::failed,
};
use crate::wal::WalError;

/// What is left of a channel's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remains {
    /// The highest epoch that has opened the log.
    pub epoch: Epoch,
    /// The position before the log's first record.
    pub before: Lsn,
    /// LSN of the log's last record; [`Self::before`] if the log is empty.
    pub last: Lsn,
}

impl LocalWal {
    /// Reports what is left of the log of a channel that this instance has not used yet. A log that
    /// was never written begins after `covered`: object storage has all records up to there, and no
    /// position may be used twice.
    ///
    /// # Errors
    /// Fails if the log cannot be opened.
    pub async fn remains(&self, channel: ChannelId, covered: Lsn) -> Result<Remains, WalError> {
        let disk = std::sync::Arc::clone(&self.disk);
        let dir = channel_dir(&self.root, channel);
        let sizes = FileSizes {
            file_bytes: self.options.segment_bytes,
            reserve_bytes: self.options.reserve_bytes,
        };
        self.blocking(move || {
            disk.create_dir(&dir).map_err(failed("create", &dir))?;
            let epoch = EpochFile::open(&*disk, &dir)?.epoch();
            let (files, recovered) = Files::open(disk, dir.clone(), channel, sizes)?;
            let mut remains = Remains {
                epoch: epoch.max(recovered.epoch),
                before: Lsn(files.first().0.saturating_sub(1)),
                last: recovered.last,
            };
            if recovered.last == Lsn(0) && covered > Lsn(0) {
                files.roll(covered.next(), 0).map_err(|error| match error {
                    WriteError::Full(source) | WriteError::Fatal(source) => {
                        failed("begin a log in", &dir)(source)
                    }
                })?;
                remains.before = covered;
                remains.last = covered;
            }
            Ok(remains)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{local::Options, wal::Wal};

    const CHANNEL: ChannelId = ChannelId(3);

    fn open(dir: &tempfile::TempDir) -> LocalWal {
        let options = Options {
            segment_bytes: 64 << 10,
            reserve_bytes: 0,
            ..Options::default()
        };
        LocalWal::open(dir.path(), options).unwrap()
    }

    #[tokio::test]
    async fn a_lost_log_begins_after_what_objects_cover() {
        let dir = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            let remains = open(&dir).remains(CHANNEL, Lsn(40)).await.unwrap();
            let expect = Remains {
                epoch: Epoch(0),
                before: Lsn(40),
                last: Lsn(40),
            };
            assert_eq!(remains, expect);
        }
        let wal = open(&dir);
        let (writer, last) = wal.open_writer(CHANNEL, Epoch(5)).await.unwrap();
        assert_eq!(last, Lsn(40));
        let (lsn, done) = writer.append(Bytes::from_static(b"row"));
        assert_eq!((lsn, done.await.unwrap()), (Lsn(41), Lsn(41)));
        drop((writer, wal));
        let remains = open(&dir).remains(CHANNEL, Lsn(40)).await.unwrap();
        let expect = Remains {
            epoch: Epoch(5),
            before: Lsn(40),
            last: Lsn(41),
        };
        assert_eq!(remains, expect);
    }
}
