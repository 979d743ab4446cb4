//! Disks that new segments avoid for a while, because they were slow, unavailable, or refused
//! entries.

use std::{collections::BTreeMap, time::Duration};

use super::target::HolderState;
use crate::copies::{CopyHolder, StorageId};

/// The avoided disks. They still get heartbeats. A disk that was unavailable may be used again as
/// soon as it answers, because a log with two copies stops when it loses another one. The same
/// holds for a disk that was full and has free space again. A disk that answered all the time has
/// to wait; otherwise a slow one would be added and dropped repeatedly.
#[derive(Clone, Debug, Default)]
pub(super) struct AvoidedDisks(BTreeMap<StorageId, AvoidedDisk>);

#[derive(Clone, Debug)]
struct AvoidedDisk {
    holder: CopyHolder,
    until: Duration,
    last_heard: Duration,
    full: bool,
}

impl AvoidedDisks {
    /// Avoids the holder's disk until `until`. `peer` is the holder's last known state.
    pub(super) fn add(&mut self, holder: &CopyHolder, peer: &HolderState, until: Duration) {
        let one = AvoidedDisk {
            holder: holder.clone(),
            until,
            last_heard: peer.last_heard,
            full: peer.full,
        };
        self.0.insert(one.holder.storage, one);
    }

    /// Handles an avoided disk's answer to a heartbeat. `credits` is 0 while the disk is full.
    /// Returns whether the disk had been unavailable for longer than `absence`. Such a disk is not
    /// avoided any more, nor is one that was full and has free space again.
    pub(super) fn on_reply(
        &mut self,
        storage: StorageId,
        credits: u64,
        now: Duration,
        absence: Duration,
    ) -> bool {
        let Some(one) = self.0.get_mut(&storage) else {
            return false;
        };
        let was_unavailable = now.saturating_sub(one.last_heard) > absence;
        one.last_heard = now;
        if was_unavailable || one.full && credits > 0 {
            self.0.remove(&storage);
        }
        was_unavailable
    }

    /// Stops avoiding the disks whose time has expired.
    pub(super) fn expire(&mut self, now: Duration) {
        self.0.retain(|_, one| one.until > now);
    }

    pub(super) fn disks(&self) -> impl Iterator<Item = StorageId> {
        self.0.keys().copied()
    }

    pub(super) fn holders(&self) -> impl Iterator<Item = &CopyHolder> {
        self.0.values().map(|one| &one.holder)
    }
}
