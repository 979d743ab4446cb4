//! The highest format level that each process of a cluster knows.
//!
//! A member stores its level in its entry. A log-node's registration has no room for the level, so
//! a note is stored next to it. The note names the disk and its generation, which rises with every
//! start: after an older release was started on that disk, the note no longer counts.

use bytes::Bytes;
use holdfast_proto::persisted::member as pb;
use prost::Message;

use super::FormatLevel;
use crate::{MetaError, MetaStore, Versioned, envelope, keys};

/// Identifies a log-node at one generation of its disk, as its registration does.
#[derive(Clone, Copy, Debug)]
pub struct LogNodeRun<'n> {
    /// The log-node's name.
    pub node: &'n str,
    /// The id of the log-node's disk.
    pub storage: [u8; 16],
    /// The generation of the disk.
    pub generation: u64,
}

impl LogNodeRun<'_> {
    /// The key and the value of the note that this release writes with the registration.
    #[must_use]
    pub fn note(&self) -> (String, Bytes) {
        let key = keys::log_node_level(self.node);
        let level = FormatLevel::NEWEST.number().to_le_bytes();
        let value = envelope::seal(&key, &[&self.identity()[..], &level].concat());
        (key, value)
    }

    /// Returns the highest format level that the log-node knows, from the `notes` below
    /// [`keys::LOG_NODE_LEVELS`]. Without a valid note, returns 1.
    #[must_use]
    pub fn level(&self, notes: &[Versioned]) -> u32 {
        let key = keys::log_node_level(self.node);
        let noted = notes.iter().find(|note| note.key == key).and_then(|note| {
            let payload = envelope::open(&key, &note.value).ok()?;
            let level = payload.strip_prefix(&self.identity()[..])?.first_chunk()?;
            Some(u32::from_le_bytes(*level))
        });
        noted.unwrap_or(FormatLevel::V1.number())
    }

    fn identity(&self) -> Vec<u8> {
        [&self.storage[..], &self.generation.to_le_bytes()].concat()
    }
}

/// The name of each member with the highest level that it knows, and the revision of this list.
///
/// # Errors
/// Any error of the store, and [`MetaError::Damaged`] for an entry that can't be read.
pub async fn member_levels(store: &dyn MetaStore) -> Result<(Vec<(String, u32)>, u64), MetaError> {
    let listed = store.range(keys::MEMBERS).await?;
    let mut levels = Vec::with_capacity(listed.items.len());
    for Versioned { key, value, .. } in &listed.items {
        let member = pb::Member::decode(envelope::open(key, value)?);
        let member = member.map_err(|e| MetaError::damaged(key, e.to_string()))?;
        let level = member.format_level.max(FormatLevel::V1.number());
        levels.push((member.node, level));
    }
    Ok((levels, listed.revision))
}
