//! What a bootstrapped server shares with its source: sites, backup locations and the second bucket.

use std::sync::Arc;

use anyhow::ensure;
use holdfast_meta::{MetaStore, keys, origin::Origin};
use holdfast_settings::Config;
use holdfast_storage::{Mirror, Store, mirror::bootstrap::Recovered, second_bucket};
use holdfast_stores::StoreConfig;

use super::{directory::objects_of, is_same_place, store_at};

/// What the operator has said about the source of a bootstrap.
#[derive(Clone, Copy, Debug, Default)]
pub struct Intent {
    /// Whatever does not answer is gone for good.
    pub assume_dead: bool,
    /// The new server must change nothing that the source uses.
    pub is_isolated: bool,
}

/// The source server's connections beyond its own store: other sites and backup schedules.
#[derive(Clone, Debug, Default)]
pub struct Ties {
    /// The names of the source's other sites.
    pub sites: Vec<String>,
    /// Whether the new server stays a site of the source's multi-region deployment.
    pub keeps_sites: bool,
    /// The name and the location of each schedule.
    pub schedules: Vec<(String, String)>,
}

impl Ties {
    /// Finds the ties, and cuts them if the new server is to be isolated.
    pub(super) async fn settle(recovered: &mut Recovered, intent: Intent) -> anyhow::Result<Self> {
        let mut ties = Self::default();
        if let Some(topology) = recovered.catalog().topology() {
            let others = topology.sites.iter().filter(|it| it.id != topology.me);
            ties.sites = others.map(|site| site.name.clone()).collect();
        }
        for schedule in recovered.outside_schedules().await? {
            let backup = schedule.template.backup().clone();
            ties.schedules.push((backup.name, backup.location));
        }
        if intent.is_isolated {
            recovered.isolate().await?;
        }
        Ok(ties)
    }
}

/// Refuses to let an isolated server use the source's own store or second bucket instead of a copy.
pub(super) async fn check_is_copy(from: &StoreConfig, config: &Config) -> anyhow::Result<()> {
    let store = Store::without_cache(objects_of(from)?);
    let written_at = second_bucket::location(&store).await?;
    for location in written_at.iter().chain([&config.second_bucket.location]) {
        let place = match config.store.backup_locations.get(location) {
            Some(bucket) => Some(config.store.with_bucket(bucket.clone())),
            None => store_at(location, &config.store).ok(),
        };
        ensure!(
            !place.is_some_and(|place| is_same_place(from, &place)),
            "--isolated: {location} is the second bucket itself, and would become the store of the new server: bootstrap from a copy of it"
        );
    }
    let mirrored = Mirror::new(Arc::new(store)).read().await?;
    ensure!(
        !mirrored.is_some_and(|it| config.store.is_recorded_in(&it.keys)),
        "--isolated: this is the store of the source itself, which the new server would take over: bootstrap from a copy of it"
    );
    Ok(())
}

/// Refuses to give an isolated cluster an etcd or a folder of log segments that its source may use.
pub(super) async fn check_own_cluster(etcd: &dyn MetaStore, config: &Config) -> anyhow::Result<()> {
    let origin = etcd.get(keys::ORIGIN).await?;
    let is_isolated =
        Origin::decode(origin.as_ref().map(|it| &it.value)).is_ok_and(|it| it.is_isolated());
    ensure!(
        is_isolated || etcd.range(keys::DATABASES).await?.items.is_empty(),
        "--isolated: this etcd has the metadata of a cluster, which would be replaced: give the new cluster an empty etcd"
    );
    let logs = &config.log_objects.dir;
    let store = &config.store.path;
    ensure!(
        logs.as_os_str().is_empty() || (!store.as_os_str().is_empty() && logs.starts_with(store)),
        "--isolated: the source may keep its log segments in {}, where the new cluster would delete them: remove log_objects.dir from the settings of all new nodes",
        logs.display()
    );
    Ok(())
}
