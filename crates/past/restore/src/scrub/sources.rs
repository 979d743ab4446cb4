//! Finds a good copy of a damaged object, trying the nearest source first.

use std::collections::BTreeSet;

use futures::stream;
use holdfast_backup::Location;
use holdfast_storage::ObjectInfo;
use holdfast_types::{Code, Failure};
use tokio::time::timeout;

use super::{
    Pass,
    pass::{ARRIVAL_MAX, Target},
};
use crate::locations::used_locations;

impl Pass<'_> {
    /// Replaces an object by a copy with its hash. Returns where that was, or why there is none.
    pub(super) async fn fetch(
        &self,
        target: &Target,
        object: &ObjectInfo,
    ) -> Result<String, String> {
        let mut why = "no intact copy was found".to_owned();
        let source = self
            .try_sources(target, object, &mut why)
            .await
            .ok_or(why)?;
        if !target.is_second {
            target.store.invalidate_maps(object);
            if let Err(error) = self.scrub.queries.reopen(&object.into()).await {
                tracing::warn!(object = %object.path, %error, "a query-node was not told of a repair; restart it if the store is a folder");
            }
        }
        Ok(source)
    }

    async fn try_sources(
        &self,
        target: &Target,
        object: &ObjectInfo,
        why: &mut String,
    ) -> Option<String> {
        let store = &*target.store;
        let mut has_worked = |source: &str, copied: Result<bool, Failure>| {
            if let Err(failure) = &copied
                && failure.code != Code::Corrupt
            {
                *why = format!("copying it from {source} has failed: {failure}");
            }
            copied.unwrap_or(false)
        };
        if !target.is_second {
            let own = match self.scrub.manifests.cached_bytes(object) {
                Some(bytes) => store
                    .receive(object, stream::iter([Ok(bytes)]))
                    .await
                    .map(|()| true),
                None => store.repair_from_cache(object).await,
            };
            if has_worked("the cache", own)
                || has_worked(
                    "the cache",
                    self.scrub.queries.repair_from_cache(&object.into()).await,
                )
            {
                return Some("the cache".to_owned());
            }
        }
        if let Some((other, name)) = self.other(target).await {
            let copied = store.repair_from(&other.store, object, self).await;
            if has_worked(name, copied.map(|()| true).map_err(Failure::from)) {
                return Some(name.to_owned());
            }
        }
        if let Some(parts) = self.parts.as_deref()
            && let Some(site) = parts.replicas.fetch_object(object, store, self).await
        {
            return Some(site);
        }
        for location in self.locations.get_or_init(|| self.open_locations()).await {
            let name = format!("a backup in {}", location.name());
            if has_worked(
                &name,
                location.repair(store, object, self).await.map(|()| true),
            ) {
                return Some(name);
            }
        }
        None
    }

    /// The backup locations of the request, the settings, the schedules and the last backups.
    pub(super) async fn location_names(&self) -> BTreeSet<String> {
        let scrub = self.scrub;
        let mut names = BTreeSet::new();
        names.extend(self.parts.iter().flat_map(|parts| parts.locations.clone()));
        let catalog = &scrub.catalog;
        let meta = scrub.manifests.meta();
        names.extend(used_locations(catalog, meta).await.unwrap_or_default());
        names.extend(self.request.locations.iter().cloned());
        // The own store has no copies.
        names.remove("");
        names
    }

    async fn open_locations(&self) -> Vec<Location> {
        let scrub = self.scrub;
        let mut locations = Vec::new();
        for name in self.location_names().await {
            match timeout(ARRIVAL_MAX, scrub.open_location(&name)).await {
                Ok(Ok(location)) => locations.push(location),
                Ok(Err(error)) => {
                    tracing::info!(location = name, %error, "a backup location can't be used for repairs");
                }
                Err(_) => tracing::info!(
                    location = name,
                    "a backup location does not answer, and is not used for repairs"
                ),
            }
        }
        locations
    }
}
