//! What the metadata remember, so that a server can tell its own history from an abandoned one.
//!
//! Each start of the copier draws a random id. Before the copier puts something new into the second
//! bucket, it stores a **stamp** in the metadata, and then in the bucket. So metadata that know the
//! bucket's last stamp have all its schemas and manifests, whenever their snapshot was taken.
//!
//! Records are too frequent for a stamp each, so there is one only before the first record of each
//! owner. A log can go back only between two owners, and each owner notes where it **starts**. So the
//! log has all records of the bucket, unless an owner since the last stamp started before their end.

use bytes::Bytes;
use holdfast_meta::{MetaError, MetaStore, Txn, TxnOutcome, envelope, keys};
use holdfast_proto::persisted::mirror::{Lineage, Stamp, Start, Starts};
use holdfast_types::{ChannelId, Failure, Lsn};
use prost::Message;

use crate::mirror::KeyChange;

/// The number of writers, and of each channel's starts, that are remembered.
const REMEMBERED: usize = 32;

/// Returns the key and the payload that a channel's new owner must store before it appends after
/// `last`. `None` if there is nothing to store, as in a server that never had a second bucket.
///
/// # Errors
/// The metadata store is unreachable.
pub async fn start_of_owner(
    meta: &dyn MetaStore,
    channel: ChannelId,
    last: Lsn,
) -> Result<Option<(String, Vec<u8>)>, MetaError> {
    // Damage must not keep a channel from opening. The copier reports it.
    let stamp = match read(meta).await {
        Err(MetaError::Damaged { .. }) => None,
        lineage => lineage?.stamps.pop(),
    };
    let Some(Stamp { number: stamp, .. }) = stamp else {
        return Ok(None);
    };
    let (mut starts, after) = match read_starts(meta, channel).await {
        // No record can be vouched for any more.
        Err(MetaError::Damaged { .. }) => (Vec::new(), 0),
        starts => (starts?, last.0),
    };
    match starts.last_mut().filter(|it| it.stamp >= stamp) {
        Some(known) if known.after <= after => return Ok(None),
        Some(known) => known.after = after,
        None => starts.push(Start { stamp, after }),
    }
    if starts.len() > REMEMBERED {
        let oldest = starts.remove(0);
        starts[0].after = starts[0].after.min(oldest.after);
    }
    let payload = Starts { starts }.encode_to_vec();
    Ok(Some((keys::channel_starts(channel), payload)))
}

/// Returns the last record of a channel that is certainly the same as when `stamp` was made. `None`
/// if the channel has had no new owner since.
pub(super) async fn unchanged_until(
    meta: &dyn MetaStore,
    channel: ChannelId,
    stamp: Stamp,
) -> Result<Option<Lsn>, MetaError> {
    let starts = read_starts(meta, channel).await?;
    let later = starts.iter().filter(|it| it.stamp >= stamp.number);
    Ok(later.map(|it| Lsn(it.after)).min())
}

/// Whether `stamp` was made in the history that `lineage` belongs to.
pub(super) fn knows(lineage: &Lineage, stamp: Stamp) -> bool {
    let mut stamps = lineage.stamps.iter();
    stamps.any(|it| it.writer == stamp.writer && it.number >= stamp.number)
}

/// Whether a bucket that was `left` with one stamp, and is `found` with another, needs no new
/// comparison. An earlier stamp is known too, but may be followed by the records of another history.
pub(super) fn continues(lineage: &Lineage, left: Option<Stamp>, found: Stamp) -> bool {
    knows(lineage, found) && left.is_none_or(|it| it.number <= found.number)
}

/// Adds the next stamp of `writer`. The writer of `needed` is not forgotten.
pub(super) fn add_stamp(lineage: &mut Lineage, writer: u64, needed: Option<Stamp>) -> Stamp {
    let stamps = &mut lineage.stamps;
    let number = stamps.last().map_or(0, |it| it.number) + 1;
    stamps.retain(|it| it.writer != writer);
    if stamps.len() >= REMEMBERED {
        let is_oldest_needed = needed.is_some_and(|it| it.writer == stamps[0].writer);
        stamps.remove(usize::from(is_oldest_needed));
    }
    let stamp = Stamp { writer, number };
    stamps.push(stamp);
    stamp
}

pub(super) async fn read(meta: &dyn MetaStore) -> Result<Lineage, MetaError> {
    let stored = meta.get(keys::LINEAGE).await?;
    decode(keys::LINEAGE, stored.as_ref().map(|it| &it.value))
}

/// Changes the stored lineage. Returns what `change` has returned, and the change of the key.
pub(super) async fn update<T>(
    meta: &dyn MetaStore,
    change: impl Fn(&mut Lineage) -> Result<T, Failure>,
) -> Result<(T, KeyChange), Failure> {
    let key = keys::LINEAGE;
    loop {
        let stored = meta.get(key).await?;
        let mut lineage = decode(key, stored.as_ref().map(|it| &it.value))?;
        let result = change(&mut lineage)?;
        let value = envelope::seal(key, &lineage.encode_to_vec());
        let txn = Txn::new()
            .expect_unchanged(key, stored.as_ref())
            .put(key, value.clone());
        if let TxnOutcome::Done { revision } = meta.txn(txn).await? {
            let changed = KeyChange {
                key: key.to_owned(),
                revision,
                value: Some(value),
            };
            return Ok((result, changed));
        }
    }
}

async fn read_starts(meta: &dyn MetaStore, channel: ChannelId) -> Result<Vec<Start>, MetaError> {
    let key = keys::channel_starts(channel);
    let stored = meta.get(&key).await?;
    let starts: Starts = decode(&key, stored.as_ref().map(|it| &it.value))?;
    Ok(starts.starts)
}

/// Decodes a stored value. An absent key has the default.
pub(super) fn decode<T: Message + Default>(
    key: &str,
    value: Option<&Bytes>,
) -> Result<T, MetaError> {
    let Some(value) = value else {
        return Ok(T::default());
    };
    T::decode(envelope::open(key, value)?).map_err(|error| MetaError::Damaged {
        what: key.to_owned(),
        problem: error.to_string(),
    })
}
