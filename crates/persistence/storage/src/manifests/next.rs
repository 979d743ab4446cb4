//! What a commit decides about the next version of a manifest, and the rules that it must keep.

use holdfast_types::{Epoch, Lsn, ManifestVersion, ShardId, Timestamp};

use super::{CommitError, StoredPointer};
use crate::{DeleteLogEntry, Manifest, Previous, SegmentEntry, parked::ParkedEntry};

/// What a commit decides. The rest of a [`Manifest`] is derived from the version it is based on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NextManifest {
    /// Epoch of the writer. Must not be below that of the base.
    pub epoch: Epoch,
    /// See [`Manifest::covers_lsn`]. Must not be below that of the base.
    pub covers_lsn: Lsn,
    /// See [`Manifest::covers_ts`].
    pub covers_ts: Timestamp,
    /// See [`Manifest::segments`].
    pub segments: Vec<SegmentEntry>,
    /// See [`Manifest::delete_logs`].
    pub delete_logs: Vec<DeleteLogEntry>,
    /// See [`Manifest::parked`].
    pub parked: Vec<ParkedEntry>,
    /// See [`Manifest::truncated`].
    pub truncated: Option<Timestamp>,
    /// See [`Manifest::complete_from`]. Must not be below that of the base.
    pub complete_from: Timestamp,
    /// See [`Manifest::created`]: the current time.
    pub created: Timestamp,
}

impl NextManifest {
    /// A first manifest without contents, to be filled in.
    #[must_use]
    pub fn empty(created: Timestamp) -> Self {
        Self {
            epoch: Epoch(0),
            covers_lsn: Lsn(0),
            covers_ts: Timestamp::ZERO,
            segments: Vec::new(),
            delete_logs: Vec::new(),
            parked: Vec::new(),
            truncated: None,
            complete_from: Timestamp::ZERO,
            created,
        }
    }
}

impl Manifest {
    /// A copy of the contents, to be changed and committed as the next version.
    #[must_use]
    pub fn next(&self, created: Timestamp) -> NextManifest {
        NextManifest {
            epoch: self.epoch,
            covers_lsn: self.covers_lsn,
            covers_ts: self.covers_ts,
            segments: self.segments.clone(),
            delete_logs: self.delete_logs.clone(),
            parked: self.parked.clone(),
            truncated: self.truncated,
            complete_from: self.complete_from,
            created,
        }
    }
}

/// Builds the manifest that follows `before`, if `next` is allowed to.
pub(super) fn successor(
    shard: ShardId,
    read: Option<&StoredPointer>,
    before: Option<&Manifest>,
    next: NextManifest,
) -> Result<Manifest, CommitError> {
    let NextManifest {
        epoch,
        covers_lsn,
        covers_ts,
        segments,
        delete_logs,
        parked,
        truncated,
        complete_from,
        created,
    } = next;
    let refused = |problem| CommitError::Refused { shard, problem };
    if let Some(before) = before {
        if epoch < before.epoch {
            let newer = before.epoch;
            return Err(CommitError::Fenced {
                shard,
                epoch,
                newer,
            });
        }
        if covers_lsn < before.covers_lsn {
            return Err(refused(format!(
                "it would go back from log position {} to {covers_lsn}",
                before.covers_lsn
            )));
        }
        if complete_from < before.complete_from {
            return Err(refused(format!(
                "it claims to be complete from {complete_from}, but rows were dropped up to {}",
                before.complete_from
            )));
        }
    }
    let manifest = Manifest {
        shard,
        version: read
            .map_or(ManifestVersion(0), |r| r.pointer.version)
            .next(),
        epoch,
        covers_lsn,
        covers_ts,
        segments,
        delete_logs,
        parked,
        truncated,
        complete_from,
        created,
        previous: read.map(|r| Previous {
            version: r.pointer.version,
            object: r.pointer.manifest.clone(),
        }),
    };
    manifest.check().map_err(refused)?;
    Ok(manifest)
}
