//! Copies the manifests that the bases of single collections name.
//!
//! Such a base is written with its definition, which must not wait for files. By the time the files
//! are copied, the pointers may have moved on, so only the base shows that these manifests are
//! pending. The first store keeps nothing for the second bucket, so after a trim or a long outage
//! they may be gone.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_types::{Code, Coded, CollectionId, Failure, Timestamp};

use super::{
    Session,
    files::Files,
    state::{self, Shards},
};
use crate::{
    ObjectInfo, ObjectPath,
    history::{Entry, Kind, Listing},
    paths::ObjectName,
};

/// The bases whose files the first store has lost, by collection and timestamp, each with the error.
type Lost = BTreeMap<(CollectionId, Timestamp), Failure>;

/// Returns the manifests in all single-collection bases that were not purged, each with its base's
/// timestamp.
pub(super) async fn first_manifests(
    session: &Session<'_>,
    listing: &Listing,
) -> Result<Vec<(Timestamp, ObjectInfo)>, Failure> {
    manifests_of(session, own_bases(listing)).await
}

fn own_bases(listing: &Listing) -> BTreeSet<Entry> {
    let is_own =
        |it: &Entry| matches!(it.kind, Kind::Base(Some(id)) if it.ts >= listing.purged(id));
    listing.bases().filter(is_own).collect()
}

async fn manifests_of(
    session: &Session<'_>,
    bases: BTreeSet<Entry>,
) -> Result<Vec<(Timestamp, ObjectInfo)>, Failure> {
    let mut found = Vec::new();
    for entry in bases {
        match session.history.base(entry).await {
            Err(error) if error.code() == Code::Corrupt => {}
            base => found.extend(base?.manifests().values().map(|it| (entry.ts, it.clone()))),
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
    /// Copies the manifests that the stored bases name and the second bucket lacks.
    pub(super) async fn copy_pending(
        &mut self,
        session: &Session<'_>,
        shards: &Shards,
    ) -> Result<Lost, Failure> {
        let mut lost = Lost::new();
        if self.are_bases_copied {
            return Ok(lost);
        }
        let listing = session.history.list().await?;
        let bases = own_bases(&listing);
        let mut outcome = Ok(());
        for (ts, manifest) in manifests_of(session, &bases - &self.copied_bases).await? {
            let path = &manifest.path;
            if is_ahead(path, shards) {
                continue;
            }
            let copied = match session.second.size(path).await? {
                Some(_) => Ok(()),
                None => session.copy_manifest(&manifest, None).await.map(drop),
            };
            match copied {
                // The collection needs a proof of the drop if it is dropped already.
                Ok(()) => self.note(path),
                Err(failure) if failure.code == Code::Corrupt => {
                    lost.insert((path.name().collection(), ts), failure);
                }
                Err(failure) => outcome = Err(failure),
            }
        }
        outcome?;
        // A listing shows nothing until there is a base of all collections.
        if lost.is_empty() && listing.oldest_base().is_some() {
            self.copied_bases = bases;
            self.are_bases_copied = true;
        }
        Ok(lost)
    }

    /// Makes the history of each collection whose initial state is lost begin at the next base.
    /// Otherwise the scrub would report damage that nothing can repair. Fails while there is no
    /// such base.
    pub(super) async fn give_up(
        &mut self,
        session: &Session<'_>,
        lost: Lost,
    ) -> Result<(), Failure> {
        for ((collection, ts), error) in lost {
            let listing = session.history.list().await?;
            let next = listing
                .bases()
                .find(|it| it.kind == Kind::Base(None) && it.ts > ts);
            self.is_base_requested |= next.is_none();
            let until = next.ok_or_else(|| error.clone())?.ts;
            session.history.write_purge(until, collection).await?;
            tracing::warn!(%collection, until = until.to_utc(), %error, "the first state of a restored collection can't be copied to the second bucket, so its first moments can't be restored from there");
        }
        Ok(())
    }
}
