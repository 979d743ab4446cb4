//! Compares the setting `channels` with the number of channels that the metadata record.

use anyhow::{Context, ensure};
use holdfast_meta::{
    Catalog, MetaError, MetaStore, Txn, channels,
    keys::{self, CHANNEL_COUNT},
    store::Expect,
};
use holdfast_storage::mirror::bootstrap::Recovered;

/// Adds channels if the setting is above the recorded number. Only a standalone server or a
/// coordinator calls this: it can't be undone, so a wrong setting of another process must not cause
/// it.
///
/// # Errors
/// An upgrade is not finished, or the metadata store fails.
pub async fn add_wanted_channels(meta: &dyn MetaStore, wanted: u32) -> anyhow::Result<()> {
    let known = channels::recorded(meta).await?;
    if let Some(known) = known.filter(|known| *known < wanted) {
        let grown = channels::grow(meta, known, wanted).await;
        grown.with_context(|| format!("channels: {wanted} is set here, and there are {known}"))?;
    }
    Ok(())
}

/// Refuses a number of channels that is above the cluster's. A lower one is from before channels
/// were added. If the metadata has no number yet, because the cluster is new or older than this key,
/// `wanted` is recorded, provided that existing shards and channel owners agree with it.
///
/// # Errors
/// The number differs, or etcd fails.
pub async fn check_channel_count(
    meta: &dyn MetaStore,
    catalog: &Catalog,
    wanted: u32,
) -> anyhow::Result<()> {
    loop {
        let known = meta.get(CHANNEL_COUNT).await.context("etcd")?;
        if let Some(known) = known {
            let known = channels::decode(&known.value).context("etcd")?;
            if wanted <= known {
                return Ok(());
            }
            return compare(known, wanted);
        }
        let owned = meta.range(keys::CHANNELS).await.context("etcd")?;
        let owned = owned.items.iter();
        let owned = owned.filter_map(|item| keys::epoch_channel(&item.key));
        let owned = owned.map(|channel| channel.0 + 1).max().unwrap_or(0);
        let used = channels_used(catalog);
        // A cluster that was stopped right after its first start may have channels that never had
        // an owner. It has no shards then.
        let is_in_use = catalog.snapshot().collections().next().is_some();
        if used > wanted || (is_in_use && owned < wanted) {
            return compare(owned.max(used), wanted);
        }
        let txn = Txn::new()
            .expect(CHANNEL_COUNT, Expect::Absent)
            .put(CHANNEL_COUNT, wanted.to_string().into());
        match meta.txn(txn).await {
            Ok(_) | Err(MetaError::OutcomeUnknown { .. }) => {}
            Err(error) => return Err(error).context("etcd"),
        }
    }
}

fn compare(known: u32, wanted: u32) -> anyhow::Result<()> {
    ensure!(
        known == wanted,
        "channels: {wanted} is set here, and this cluster has {known}: set channels = {known}, as on its other nodes, or add channels with holdfast ctl channels first"
    );
    Ok(())
}

/// Checks the number of channels of a standalone server.
///
/// # Errors
/// Existing shards use more channels.
pub fn check_enough_channels(catalog: &Catalog, channels: u32) -> anyhow::Result<()> {
    let used = channels_used(catalog);
    ensure!(
        used <= channels,
        "channels: {channels} is set, but existing collections use {used}: set channels = {used} or more"
    );
    Ok(())
}

/// The number of channels among the keys from which metadata are bootstrapped.
pub(crate) fn mirrored_count(recovered: &Recovered) -> Option<u32> {
    let recorded = recovered.keys.iter().find(|(key, _)| key == CHANNEL_COUNT);
    recorded.and_then(|(_, value)| channels::decode(value).ok())
}

/// The smallest number of channels that covers all existing shards.
fn channels_used(catalog: &Catalog) -> u32 {
    let snapshot = catalog.snapshot();
    let shards = snapshot.collections().flat_map(|meta| &meta.shards);
    shards.map(|channel| channel.0 + 1).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use holdfast_meta::{DEFAULT_DATABASE, MemoryStore, NewCollection, testing::new_collection};
    use holdfast_types::{ChannelId, Timestamp};

    use super::*;

    async fn catalog(store: &Arc<MemoryStore>) -> Arc<Catalog> {
        let meta = Arc::clone(store) as Arc<dyn MetaStore>;
        Catalog::open(meta, Timestamp(1)).await.unwrap()
    }

    async fn agree(store: &Arc<MemoryStore>, wanted: u32) -> Result<(), String> {
        let agreed = check_channel_count(&**store, &*catalog(store).await, wanted).await;
        agreed.map_err(|error| error.to_string())
    }

    /// Records that the first `channels` channels have had an owner.
    async fn own(store: &MemoryStore, channels: u32) {
        for channel in (0..channels).map(ChannelId) {
            let txn = Txn::new().put(keys::channel_epoch(channel), Bytes::new());
            store.txn(txn).await.map(drop).unwrap();
        }
    }

    #[tokio::test]
    async fn the_first_number_is_recorded_and_others_are_refused() {
        let store = Arc::new(MemoryStore::new());
        assert_eq!(agree(&store, 4).await, Ok(()));
        assert_eq!(agree(&store, 4).await, Ok(()));
        let refused = agree(&store, 8).await.unwrap_err();
        assert!(
            refused.starts_with("channels: 8 is set here, and this cluster has 4"),
            "{refused}"
        );
    }

    #[tokio::test]
    async fn a_higher_setting_adds_channels_and_the_lower_one_stays_valid() {
        let store = Arc::new(MemoryStore::new());
        assert_eq!(agree(&store, 4).await, Ok(()));
        for wanted in [8, 4] {
            add_wanted_channels(&*store, wanted).await.unwrap();
            assert_eq!(agree(&store, wanted).await, Ok(()));
            assert_eq!(channels::recorded(&*store).await.unwrap(), Some(8));
        }
    }

    #[tokio::test]
    async fn a_cluster_without_collections_may_have_channels_that_never_had_an_owner() {
        let store = Arc::new(MemoryStore::new());
        own(&store, 1).await;
        assert_eq!(agree(&store, 4).await, Ok(()));
    }

    #[tokio::test]
    async fn a_cluster_that_is_older_than_the_record_keeps_its_channels() {
        let store = Arc::new(MemoryStore::new());
        own(&store, 4).await;
        let collection = NewCollection {
            shards: vec![ChannelId(2), ChannelId(3)],
            ..new_collection("c")
        };
        let catalog = catalog(&store).await;
        let created = catalog.create_collection(DEFAULT_DATABASE, &collection, Timestamp(2));
        created.await.unwrap();
        for wrong in [1, 3, 8] {
            let refused = agree(&store, wrong).await.unwrap_err();
            assert!(refused.contains("this cluster has 4"), "{refused}");
        }
        assert_eq!(agree(&store, 4).await, Ok(()));
    }
}
