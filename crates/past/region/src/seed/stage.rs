//! Copies the keys, records and files of a primary into the store of this site, and changes nothing
//! that the site has.

use std::{collections::BTreeMap, sync::atomic::AtomicU64};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta::{
    keys,
    topology::{Group, Phase, Topology},
};
use holdfast_proto::admin::{self as pb, follow_message::Body};
use holdfast_storage::space::SpaceReservation;
use holdfast_storage::{Manifest, ObjectInfo, replica, staging::Staging};
use holdfast_types::{Code, Failure};
use prost::Message;

use super::SHARDS;
use crate::{
    copy::{Copier, Fetched, Keys, Messages, topology},
    terms::transitions::copy_term,
};

/// Bytes of records after which an object ends.
const RECORDS_BYTES: usize = 4 << 20;

/// The keys of a group at its primary, at one revision.
pub(crate) struct Base {
    /// The primary's topology from just before the keys were read.
    pub(crate) topology: Topology,
    pub(crate) keys: Keys,
    /// The records that complete the manifests.
    pub(super) logs: Vec<pb::ReplicatedLog>,
    pub(super) has_snapshots: bool,
}

/// A state of the primary whose records and files are all in the store of this site.
pub(super) struct Seed {
    pub(super) base: Base,
    /// The manifests, in the order of their pointers' keys.
    pub(super) manifests: Vec<Fetched>,
    /// The names of the staged records, in order.
    pub(super) records: Vec<String>,
    pub(super) past: pb::SeededPast,
    /// The files that were left out, because they are missing or damaged at the primary.
    pub(super) damaged: Vec<String>,
}

impl Base {
    /// Fetches the group's keys from the primary. Also returns the rest of the stream, which has
    /// the records.
    pub(crate) async fn read(copier: &Copier) -> Result<(Self, Messages), Failure> {
        Self::read_after(copier, pb::FollowRequest::default()).await
    }

    /// Like [`Self::read`], but the primary refuses if it lacks something that `has` names.
    async fn read_after(
        copier: &Copier,
        has: pb::FollowRequest,
    ) -> Result<(Self, Messages), Failure> {
        let request = pb::FollowRequest {
            is_seeding: true,
            ..has
        };
        let mut messages = copier.messages(request).await?;
        let mut topology = None;
        let mut keys = Keys::new();
        loop {
            match messages.try_next().await?.ok_or_else(ended)? {
                Body::Topology(theirs) => {
                    adopt(copier, topology.insert(Topology::from_bytes(&theirs)?)).await?;
                }
                Body::Base(part) => copier.select(part.keys, &mut keys)?,
                Body::BaseEnd(end) => {
                    let topology = topology.ok_or_else(ended)?;
                    let logs = end.logs;
                    return Ok((
                        Self {
                            topology,
                            keys,
                            logs,
                            has_snapshots: end.has_snapshots,
                        },
                        messages,
                    ));
                }
                Body::Change(_) | Body::Records(_) | Body::Progress(_) => return Err(ended()),
            }
        }
    }

    /// Whether these keys come from the term and primary that `group` names.
    pub(super) fn is_of(&self, group: &Group) -> bool {
        let theirs = self.topology.group(&group.name);
        theirs.is_some_and(|it| (it.term, it.primary) == (group.term, group.primary))
    }

    /// Returns the manifests that the pointers among the keys name.
    fn manifests(&self) -> Result<Vec<ObjectInfo>, Failure> {
        let mut objects = Vec::new();
        for (key, value) in &self.keys {
            if let Some(value) = value.as_ref().filter(|_| key.starts_with(keys::MANIFESTS)) {
                objects.push(replica::pointer(key, value)?.1);
            }
        }
        Ok(objects)
    }
}

impl Seed {
    /// The seed that was staged, if it is complete.
    pub(super) async fn load(staging: &Staging<'_>) -> Result<Option<Self>, Failure> {
        let Some(summary) = staging.summary().await? else {
            return Ok(None);
        };
        let wire = pb::StagedSeed::decode(summary).map_err(damaged)?;
        let base = Base {
            topology: Topology::from_bytes(&wire.topology)?,
            keys: wire.keys.into_iter().map(|it| (it.key, it.value)).collect(),
            logs: wire.logs,
            has_snapshots: wire.has_snapshots,
        };
        let mut manifests = Vec::new();
        let mut stored = wire.manifests.into_iter();
        for object in base.manifests()? {
            manifests.push(Fetched::new(&object, stored.next().unwrap_or_default())?);
        }
        let records = wire.records;
        Ok(Some(Self {
            base,
            manifests,
            records,
            past: wire.past.unwrap_or_default(),
            damaged: wire.damaged,
        }))
    }

    fn encode(&self) -> Vec<u8> {
        let keys = self.base.keys.clone().into_iter();
        let wire = pb::StagedSeed {
            topology: self.base.topology.to_bytes(),
            keys: keys
                .map(|(key, value)| pb::ReplicatedKey { key, value })
                .collect(),
            logs: self.base.logs.clone(),
            manifests: self.manifests.iter().map(|it| it.bytes.clone()).collect(),
            records: self.records.clone(),
            past: Some(self.past.clone()),
            has_snapshots: self.base.has_snapshots,
            damaged: self.damaged.clone(),
        };
        wire.encode_to_vec()
    }
}

/// Stages the present state of the primary, unless that lacks something that `has` names. `missing`
/// counts the bytes of files meanwhile.
pub(super) async fn stage(
    copier: &Copier,
    has: pb::FollowRequest,
    missing: &AtomicU64,
) -> Result<Seed, Failure> {
    let (base, messages) = Base::read_after(copier, has).await?;
    tracing::info!(group = copier.group, primary = copier.address, "seeding");
    let staging = Staging::new(copier.store(), &copier.group);
    staging.clear().await?;
    let records = stage_records(copier, &staging, &base.logs, messages, missing).await?;
    let past = Box::pin(copier.fetch_history(&base.keys, &base.logs)).await?;
    let objects = base.manifests()?;
    let fetches = Vec::from_iter(objects.iter().map(|object| copier.fetch_manifest(object)));
    let manifests: Vec<Fetched> = stream::iter(fetches).buffered(SHARDS).try_collect().await?;
    let _space = reserve_space(copier, &manifests).await?;
    let mut copies = Vec::new();
    for (at, fetched) in manifests.into_iter().enumerate() {
        copies.push(async move {
            // Check even the files that local manifests name, because they may be lost, or of another history.
            let files: Vec<_> = fetched.manifest.objects().cloned().collect();
            let damaged = match copier.copy_differing(&files, missing).await {
                Err(failure) if is_damage(&failure) => {
                    Box::pin(copy_intact(copier, &fetched.manifest, missing)).await?
                }
                copied => copied.map(|_| Vec::new())?,
            };
            Ok::<_, Failure>((at, (fetched, damaged)))
        });
    }
    let copied: BTreeMap<_, _> = stream::iter(copies)
        .buffer_unordered(SHARDS)
        .try_collect()
        .await?;
    let (manifests, damaged): (_, Vec<_>) = copied.into_values().unzip();
    let seed = Seed {
        base,
        manifests,
        records,
        past,
        damaged: damaged.concat(),
    };
    staging.put_summary(&seed.encode()).await?;
    Ok(seed)
}

/// Sets disk space aside for the files of these manifests that this site lacks.
async fn reserve_space(
    copier: &Copier,
    manifests: &[Fetched],
) -> Result<SpaceReservation, Failure> {
    let store = copier.store();
    if !store.is_local() {
        return Ok(SpaceReservation::default());
    }
    let present = store.list_all().await?;
    // Branches share files.
    let lacking: BTreeMap<_, _> = manifests
        .iter()
        .flat_map(|it| it.manifest.objects())
        .filter(|file| !present.contains_key(&file.path))
        .map(|file| (&file.path, file.size))
        .collect();
    let bytes = lacking.values().sum();
    store
        .reserve_space(bytes)
        .await
        .map_err(|failure| failure.within("the copy of the primary does not fit"))
}

/// Whether an object is missing or has wrong bytes.
pub(super) fn is_damage(failure: &Failure) -> bool {
    matches!(failure.code, Code::Corrupt | Code::SnapshotTooOld)
}

/// Copies the files of a manifest that the primary can read, and returns the paths of the others.
/// One damaged collection must not leave the rest without a standby site; the scrub reports and
/// repairs it.
///
/// # Errors
/// The copy fails, including when a file is gone because the primary has replaced it.
async fn copy_intact(
    copier: &Copier,
    manifest: &Manifest,
    missing: &AtomicU64,
) -> Result<Vec<String>, Failure> {
    let objects: Vec<_> = manifest.objects().cloned().collect();
    let mut failed = Vec::new();
    for one in objects.chunks(1) {
        match copier.copy_differing(one, missing).await {
            Err(failure) if is_damage(&failure) => failed.push((one[0].path.clone(), failure)),
            copied => copied.map(drop)?,
        }
    }
    let key = keys::manifest(manifest.shard);
    let pointer = Base::read(copier).await?.0.keys.remove(&key).flatten();
    let (_, newest) = replica::pointer(&key, &pointer.ok_or_else(ended)?)?;
    let newest = copier.fetch_manifest(&newest).await?.manifest;
    let mut damaged = Vec::new();
    for (path, error) in failed {
        if newest.paths().all(|named| *named != path) {
            return Err(error);
        }
        tracing::error!(%path, %error, "a file is damaged at the primary, so this site is seeded without it: run holdfast store scrub --repair");
        damaged.push(path.to_string());
    }
    Ok(damaged)
}

/// Stores the records of these logs, and the files of imports. Returns the names of the records.
async fn stage_records(
    copier: &Copier,
    staging: &Staging<'_>,
    logs: &[pb::ReplicatedLog],
    mut messages: Messages,
    missing: &AtomicU64,
) -> Result<Vec<String>, Failure> {
    let mut ends: BTreeMap<u32, u64> = logs.iter().map(|it| (it.channel, it.before)).collect();
    let mut names = Vec::new();
    let mut held = pb::StagedRecords::default();
    let mut bytes = 0;
    while let Some(body) = messages.try_next().await? {
        let Body::Records(records) = body else {
            return Err(ended());
        };
        let end = ends.get_mut(&records.channel);
        let end = end.filter(|end| end.checked_add(1) == Some(records.first));
        *end.ok_or_else(ended)? += records.payloads.len() as u64;
        for payload in &records.payloads {
            match copier.copy_imported(payload, missing).await {
                // An import's files are gone only if a manifest covers its record.
                Err(failure) if failure.code == Code::SnapshotTooOld => {}
                copied => copied?,
            }
        }
        bytes += records.encoded_len();
        held.batches.push(records);
        if bytes >= RECORDS_BYTES {
            names.push(staging.put_records(&held.encode_to_vec()).await?);
            held.batches.clear();
            bytes = 0;
        }
    }
    if logs.iter().any(|log| ends[&log.channel] != log.last) {
        return Err(ended());
    }
    if !held.batches.is_empty() {
        names.push(staging.put_records(&held.encode_to_vec()).await?);
    }
    Ok(names)
}

/// Adopts the term in `theirs` if it is not older than ours and this site's roles are stopped for
/// seeding. While the roles run, terms change by the rules of [`crate::terms`].
async fn adopt(copier: &Copier, theirs: &Topology) -> Result<(), Failure> {
    let known = topology(&copier.catalog)?;
    let name = &copier.group;
    if known
        .group(name)
        .is_none_or(|it| it.phase != Phase::Seeding)
    {
        return Ok(());
    }
    let adopting = copier.catalog.update_topology_in(&*copier.meta, |now| {
        let mut now = now.unwrap_or(&known).clone();
        now.learn(theirs);
        let me = now.me;
        if let Some((ours, theirs)) = now.group_mut(name).zip(theirs.group(name))
            && theirs.term >= ours.term
            && theirs.primary != me
        {
            copy_term(ours, theirs);
        }
        Ok(now)
    });
    adopting.await.map(drop)
}

fn ended() -> Failure {
    Failure::new(Code::Unavailable, "the primary has not sent everything")
}

pub(super) fn damaged(problem: impl std::fmt::Display) -> Failure {
    let problem = format!("the staged copy of the primary is damaged: {problem}");
    Failure::new(Code::Corrupt, problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn staged_messages_keep_their_bytes() {
        let keys = vec![pb::ReplicatedKey {
            key: "k".to_owned(),
            value: Some("v".into()),
        }];
        let seed = pb::StagedSeed {
            topology: "t".into(),
            keys: keys.clone(),
            logs: vec![pb::ReplicatedLog {
                channel: 1,
                before: 2,
                last: 3,
                closed: 4,
            }],
            manifests: vec!["m".into()],
            records: vec!["r".to_owned()],
            damaged: vec!["d".to_owned()],
            past: Some(pb::SeededPast {
                objects: vec![pb::HistoryObject {
                    name: "h".to_owned(),
                    keys,
                }],
                complete_since: 5,
                shared: [(1, 2)].into(),
            }),
            has_snapshots: true,
        };
        let golden = b"\x0a\x01t\x12\x06\x0a\x01k\x12\x01v\x1a\x0f\x08\x01\x10\x02\x18\x03\x21\x04\0\0\0\0\0\0\0\
            \x22\x01m\x2a\x01r\x32\x01d\x4a\x1c\x0a\x0b\x0a\x01h\x12\x06\x0a\x01k\x12\x01v\
            \x11\x05\0\0\0\0\0\0\0\x1a\x04\x08\x01\x10\x02\x50\x01";
        assert_eq!(seed.encode_to_vec(), golden);

        let batches = vec![pb::ReplicatedRecords {
            channel: 1,
            first: 2,
            payloads: vec!["p".into()],
            ..Default::default()
        }];
        assert_eq!(
            pb::StagedRecords { batches }.encode_to_vec(),
            b"\x0a\x07\x08\x01\x10\x02\x1a\x01p"
        );
    }
}
