//! Carries the history over into a later timeline, in which nothing was written yet.

use futures::{StreamExt, TryStreamExt, stream};

use super::{Base, Entry, FOLDER, Kind, Listing, decode, encode};
use crate::{StorageError, Store, timeline::Timeline};

/// Objects that are copied concurrently.
const COPIES: usize = 32;

/// Copies the history of the timeline `from` into the timeline `to`, without the bases of all collections
/// that `is_valid` rejects. The clean-up of the new timeline deletes the originals.
///
/// # Errors
/// The store is unreachable. What was copied until then is a shorter history.
pub(crate) async fn carry_over(
    store: &Store,
    from: Timeline,
    to: u64,
    is_valid: impl Fn(&Base) -> bool + Sync,
) -> Result<(), StorageError> {
    let listing = Listing::new(from.number, store.list_named(FOLDER).await?);
    let is_full = |entry: &Entry| entry.kind == Kind::Base(None);
    let (bases, others): (Vec<Entry>, Vec<Entry>) = listing.entries().partition(is_full);
    let is_valid = &is_valid;
    // The bases come last, because the history begins with the oldest one.
    for entries in [others, bases] {
        let copies = entries.into_iter().map(|entry| async move {
            let bytes = store.get_named(&entry.name(from.number)).await?;
            let bytes = match decode(from, &bytes) {
                Ok(keys) => {
                    let base = is_full(&entry).then(|| Base::from_keys(keys.clone()));
                    if matches!(base, Some(Ok(base)) if !is_valid(&base)) {
                        return Ok(());
                    }
                    encode(Timeline { number: to, ..from }, &keys)
                }
                // Copy a damaged object as it is, so that the moments that need it are refused.
                Err(_) => bytes,
            };
            store.put_named(&entry.name(to), bytes).await
        });
        let copies: Vec<_> = copies.collect();
        let copies = stream::iter(copies).buffer_unordered(COPIES);
        match copies.try_collect::<()>().await {
            // A server that still runs is pruning the history. Going on without this object could
            // leave a gap.
            Err(error @ StorageError::NotFound { .. }) => {
                tracing::warn!(%error, "the history changes while it is copied, so the recovery window may be shorter");
                return Ok(());
            }
            copied => copied?,
        }
    }
    Ok(())
}
