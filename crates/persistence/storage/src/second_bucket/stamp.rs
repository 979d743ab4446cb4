//! Reads and writes the [stamps](super::lineage) of a second bucket.
//!
//! A stamp is there twice. The one in the catalog reaches a server that is bootstrapped from the
//! bucket. The one in an object of its own outlasts a loss or a repair of the catalog.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_meta::{MetaError, keys};
use holdfast_proto::persisted::mirror::{Lineage, Stamp};
use holdfast_types::{Code, Failure};
use prost::Message;

use super::{Session, lineage};
use crate::{StorageError, Store, envelope};

/// The name of the object with the last stamp.
pub(super) const OBJECT: &str = "second-bucket.stamp";
/// The problem of a second bucket that has to be compared with the server again.
pub const CHANGED: &str = "another server has written to it, or another copy has taken its place; it is being compared with this server";
const MAGIC: [u8; 4] = *b"HFST";
const VERSION: u32 = 1;

/// Reads the stamp's own object; `None` if it is missing or damaged.
pub(super) async fn read(second: &Store) -> Result<Option<Stamp>, StorageError> {
    let bytes = match second.get_named(OBJECT).await {
        Err(StorageError::NotFound { .. }) => return Ok(None),
        read => read?,
    };
    let payload = envelope::open(MAGIC, VERSION, &bytes);
    let stamp = payload.and_then(|it| Stamp::decode(it).map_err(|error| error.to_string()));
    if let Err(problem) = &stamp {
        tracing::warn!(
            problem,
            "the stamp of the second bucket is damaged, and is written again"
        );
    }
    Ok(stamp.ok())
}

/// Returns the stamps that a server must know to continue a bucket with this `object` and `catalog`.
pub(super) fn of_bucket(
    object: Option<Stamp>,
    catalog: Option<&BTreeMap<String, Bytes>>,
) -> Result<Vec<Stamp>, MetaError> {
    let Some(catalog) = catalog else {
        return Ok(Vec::from_iter(object));
    };
    let mut copied: Lineage = lineage::decode(keys::LINEAGE, catalog.get(keys::LINEAGE))?;
    Ok(match copied.stamps.pop() {
        Some(stamp) => object.into_iter().chain([stamp]).collect(),
        // An earlier release has written last. It drops the key, and leaves the object outdated.
        None => Vec::new(),
    })
}

impl Session<'_> {
    /// Makes the next stamp. It covers all that the server had before the call.
    pub(super) async fn stamp(&self) -> Result<(), Failure> {
        let _one_at_a_time = self.stamping.lock().await;
        let left = self.parts.progress.stamp();
        let before = read(&self.second).await?;
        let stamping = lineage::update(&*self.parts.meta, |known| {
            let is_replaced = before.is_some_and(|it| !lineage::continues(known, left, it));
            if known.refusal.is_some() || is_replaced {
                // The next session compares again.
                self.parts.progress.report_loss();
                let problem = CHANGED;
                return Err(Failure::new(Code::Unavailable, problem));
            }
            Ok(lineage::add_stamp(known, self.writer, before))
        });
        let (stamp, change) = stamping.await?;
        self.mirror
            .write_changes(self.mirror_timeline, self.timeline.server, vec![change])
            .await?;
        let bytes = envelope::seal(MAGIC, VERSION, &stamp.encode_to_vec());
        self.second.put_named(OBJECT, bytes).await?;
        self.parts.progress.set_stamp(Some(stamp));
        Ok(())
    }
}
