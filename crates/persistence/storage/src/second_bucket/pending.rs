//! Copies the manifests that the bases of single collections name.
//!
//! Such a base is written with its definition, which must not wait for files. By the time the files
//! are copied, the pointers may have moved on, so only the base shows that these manifests are
//! pending. The first store keeps nothing for the second bucket, so after a trim or a long outage
//! they may be gone.

use std::collections::BTreeMap;

use holdfast_types::{Code, Coded, Failure, Timestamp};

use super::{
    Session,
    files::Files,
    state::{self, Shards},
};
use crate::{
    ObjectInfo, ObjectPath,
    history::{Kind, Listing},
    paths::ObjectName,
};

/// Manifests that a base names and that have not been copied to the second bucket yet.
#[derive(Debug, Default)]
pub(super) struct PendingManifests {
    manifests: BTreeMap<ObjectPath, ObjectInfo>,
    /// Whether the stored bases were searched for manifests that an earlier session did not copy.
    has_searched: bool,
    /// The pending manifests that were missing or damaged in the first store at the last attempt,
    /// with the errors.
    lost: BTreeMap<ObjectPath, Failure>,
}

impl PendingManifests {
    pub(super) fn add(&mut self, manifests: impl IntoIterator<Item = ObjectInfo>) {
        let by_path = manifests.into_iter().map(|it| (it.path.clone(), it));
        self.manifests.extend(by_path);
    }

    pub(super) fn search_again(&mut self) {
        self.has_searched = false;
    }

    /// Whether a manifest is lost, so that its collection's history has to begin at a new base of
    /// all collections.
    pub(super) fn needs_base(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Makes the history of each collection whose initial state is lost begin at the next base.
    /// Otherwise the scrub would report damage that nothing can repair. Fails while there is no
    /// such base.
    pub(super) async fn give_up_lost(&mut self, session: &Session<'_>) -> Result<(), Failure> {
        if self.lost.is_empty() {
            return Ok(());
        }
        let listing = session.history.list().await?;
        for (ts, manifest) in first_manifests(session, &listing).await? {
            let Some(error) = self.lost.get(&manifest.path) else {
                continue;
            };
            let next = listing
                .bases()
                .find(|it| it.kind == Kind::Base(None) && it.ts > ts);
            let until = next.ok_or_else(|| error.clone())?.ts;
            let collection = manifest.path.name().collection();
            session.history.write_purge(until, collection).await?;
            tracing::warn!(%collection, until = until.to_utc(), %error, "the first state of a restored collection can't be copied to the second bucket, so its first moments can't be restored from there");
        }
        let lost = std::mem::take(&mut self.lost);
        self.manifests.retain(|path, _| !lost.contains_key(path));
        Ok(())
    }

    async fn search(&mut self, session: &Session<'_>, shards: &Shards) -> Result<(), Failure> {
        let listing = session.history.list().await?;
        for (_, manifest) in first_manifests(session, &listing).await? {
            let path = &manifest.path;
            if session.second.size(path).await?.is_none() && !is_ahead(path, shards) {
                self.add([manifest]);
            }
        }
        self.has_searched = true;
        Ok(())
    }
}

/// Returns the manifests in all single-collection bases that were not purged, each with its base's
/// timestamp.
pub(super) async fn first_manifests(
    session: &Session<'_>,
    listing: &Listing,
) -> Result<Vec<(Timestamp, ObjectInfo)>, Failure> {
    let mut found = Vec::new();
    for entry in Vec::from_iter(listing.bases()) {
        if matches!(entry.kind, Kind::Base(Some(id)) if entry.ts >= listing.purged(id)) {
            match session.history.base(entry).await {
                Err(error) if error.code() == Code::Corrupt => {}
                base => found.extend(base?.manifests().values().map(|it| (entry.ts, it.clone()))),
            }
        }
    }
    Ok(found)
}

/// Whether a bootstrap could prefer this manifest to the shard's current one. A site that lost a
/// failover may have a base that names such a manifest.
fn is_ahead(path: &ObjectPath, shards: &Shards) -> bool {
    let version_of = |path: &ObjectPath| match path.name() {
        ObjectName::Manifest { shard, version, .. } => Some((shard, version)),
        _ => None,
    };
    let Some((shard, version)) = version_of(path) else {
        return false;
    };
    let mut pointers = shards.keys.iter().filter_map(|it| state::pointer(it)?.ok());
    match pointers.find(|(of, _)| *of == shard) {
        Some((_, now)) => now.path != *path && version_of(&now.path) <= Some((shard, version)),
        None => shards.channels.contains_key(&shard.collection),
    }
}

impl Files {
    /// Copies the pending manifests. Those that fail because of an outage stay pending.
    pub(super) async fn copy_pending(
        &mut self,
        session: &Session<'_>,
        shards: &Shards,
    ) -> Result<(), Failure> {
        if !self.pending.has_searched {
            self.pending.search(session, shards).await?;
        }
        let mut outcome = Ok(());
        self.pending.lost.clear();
        for (path, manifest) in self.pending.manifests.clone() {
            match session.copy_manifest(&manifest, None).await {
                Ok(_) => {
                    // Track the manifest, so that its collection gets a proof of the drop if it is
                    // dropped already.
                    self.note(&path);
                    self.pending.manifests.remove(&path);
                }
                Err(failure) if failure.code == Code::Corrupt => {
                    self.pending.lost.insert(path, failure);
                }
                Err(failure) => outcome = Err(failure),
            }
        }
        outcome
    }
}
