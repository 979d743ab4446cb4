//! Copies the history that a site has missed: while it was not connected, or before it was seeded.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::{Arc, atomic::Ordering},
};

use futures::StreamExt;
use holdfast_meta::{Definition, catalog::recording::decode_timestamp, keys, topology::Topology};
use holdfast_proto::admin as pb;
use holdfast_sites::failure_of;
use holdfast_storage::{
    Manifests,
    history::{Entry, History, Kind, StoredKey, Subject},
};
use holdfast_types::{ChannelId, Code, CollectionId, Failure, Lsn, Timestamp};
use tonic::{Response, Status};

use super::answers::OBJECTS_MAX;
use crate::{
    compressed::decompress,
    copy::{Copier, Keys, client, topology},
};

/// The history of a primary, as far as it concerns one group.
struct Listed {
    entries: BTreeSet<Entry>,
    /// The history contains every change from this timestamp on.
    since: Timestamp,
}

impl Copier {
    pub(crate) fn history(&self) -> History {
        History::new(Arc::clone(&self.manifests))
    }

    /// Unwraps a response of the primary. Fails with `Unsupported` if its release does not have the
    /// call.
    pub(crate) fn answer<T>(&self, answer: Result<Response<T>, Status>) -> Result<T, Failure> {
        answer.map(Response::into_inner).map_err(|status| {
            self.reconnect_for_objects();
            if status.code() == tonic::Code::Unimplemented {
                Failure::new(Code::Unsupported, "the primary is of an older release")
            } else {
                failure_of(&self.address, &status)
            }
        })
    }

    /// Copies the changes that lead to a base of the primary's keys, before those are stored. This
    /// site has followed up to `closed`.
    pub(crate) async fn copy_missed_history(
        &self,
        base: &Keys,
        closed: Timestamp,
    ) -> Result<(), Failure> {
        let until = last_change(base)?;
        let snapshot = self.catalog.snapshot();
        // With several groups, the last change may be one of another primary.
        if until == snapshot.last_change() && topology(&self.catalog)?.groups.len() == 1 {
            return Ok(());
        }
        let history = self.history();
        let ours = history.list().await?;
        let theirs = match self.list_history(until).await? {
            Ok(theirs) => theirs,
            Err(_) if until <= closed => return Ok(()),
            Err(why) => {
                tracing::warn!(
                    why,
                    before = until.to_utc(),
                    "changes that this site has missed can't be copied, so it can't restore earlier moments"
                );
                self.history_missed.store(until.next().0, Ordering::Relaxed);
                return Ok(history.note_missed(Some(until.next())).await?);
            }
        };
        let begin = ours.oldest_base().map_or(closed, |base| base.ts);
        let ours: BTreeSet<Entry> = ours.entries().collect();
        let mut wanted = Vec::new();
        let mut seen = BTreeSet::new();
        for entry in &theirs.entries {
            let Kind::Change(subject) = entry.kind else {
                continue;
            };
            let is_first = seen.insert(subject);
            if entry.ts < begin || ours.contains(entry) {
                continue;
            }
            wanted.push(*entry);
            // Only a restored collection needs its base. Any other may be ahead of the logs here.
            if let Subject::Collection(id) = subject
                && is_first
                && snapshot.collection_in_any_state(id).is_none()
            {
                let ts = entry.ts;
                let kind = Kind::Base(Some(id));
                wanted.extend(theirs.entries.get(&Entry { ts, kind }));
            }
        }
        let (objects, mut since) = self.read_history(&wanted).await?;
        if theirs.since > closed {
            since = since.max(theirs.since.min(until.next()));
        }
        history.note_missed(Some(since)).await?;
        let objects = decoded(objects);
        for id in dropped(&objects, base)? {
            // Collections that still exist here get their proof of the drop when their keys are
            // deleted.
            if snapshot.collection_in_any_state(id).is_none() {
                self.manifests.delete_all(id).await?;
            }
        }
        history.write_all(&objects).await?;
        self.history_copied.store(until.0, Ordering::Relaxed);
        Ok(())
    }

    /// Reads the history that leads to the state with which this site is seeded. Changes nothing.
    pub(crate) async fn fetch_history(
        &self,
        base: &Keys,
        logs: &[pb::ReplicatedLog],
    ) -> Result<pb::SeededPast, Failure> {
        let until = last_change(base)?;
        let closed = logs.iter().map(|log| Timestamp(log.closed)).min();
        let mut past = pb::SeededPast::default();
        let theirs = match self.list_history(until).await? {
            Ok(theirs) => theirs,
            Err(why) => {
                tracing::warn!(
                    why,
                    "the primary's history can't be copied, so the recovery window of this site begins with its seeding"
                );
                return Ok(past);
            }
        };
        let mut wanted: Vec<Entry> = theirs.entries.into_iter().collect();
        // A later base may cover records that this site never gets.
        wanted.retain(|entry| entry.ts <= until.max(closed.unwrap_or_default()));
        let (objects, since) = self.read_history(&wanted).await?;
        past.objects = objects;
        past.complete_since = since.max(theirs.since).0;
        for log in logs {
            let shared = self.shared_records(log).await?;
            past.shared.insert(log.channel, shared.0);
        }
        Ok(past)
    }

    /// The first records that the primary's archive has in a range; none if it has none.
    pub(crate) async fn read_archive(
        &self,
        channel: ChannelId,
        range: RangeInclusive<Lsn>,
    ) -> Result<pb::ReplicatedRecords, Failure> {
        let request = pb::ReadArchiveRequest {
            topology: topology(&self.catalog)?.to_bytes(),
            channel: channel.0,
            first: range.start().0,
            last: range.end().0,
            accepts_compressed: true,
        };
        let mut client = client(self.connection_for_objects()?);
        let records = self.answer(client.read_archive(request).await)?;
        let received = records.payloads.iter().chain([&records.compressed]);
        let bytes = received.map(|it| it.len() as u64).sum();
        self.account_for("records", bytes).await;
        decompress(records, self.store()).await
    }

    /// The position up to which the archive of a site that has lost a failover stays valid.
    async fn shared_records(&self, log: &pb::ReplicatedLog) -> Result<Lsn, Failure> {
        let topology = topology(&self.catalog)?;
        let channel = ChannelId(log.channel);
        let fork = topology.group_of(channel).failover.diverged.as_ref();
        let fork = fork.and_then(|fork| fork.positions.get(&channel).copied());
        let last = fork.unwrap_or_default().min(Lsn(log.before));
        if last == Lsn(0) {
            return Ok(last);
        }
        let archive = self.history().archive(channel).await?;
        let Some(Ok(ours)) = archive.read(last).next().await else {
            return Ok(Lsn(0));
        };
        // A site that was started from an older copy of its disks has other records before the fork.
        match self.read_archive(channel, last..=last).await {
            // A primary that lacks the record has yet to get the past from this site.
            Ok(theirs)
                if theirs
                    .payloads
                    .first()
                    .is_none_or(|it| *it == ours[0].payload) =>
            {
                Ok(last)
            }
            Err(failure) if failure.code == Code::Unavailable => Err(failure),
            Ok(_) | Err(_) => Ok(Lsn(0)),
        }
    }

    /// The primary's history before its first change after `until`, or why it has none to give.
    async fn list_history(&self, until: Timestamp) -> Result<Result<Listed, String>, Failure> {
        let topology = topology(&self.catalog)?;
        let request = pb::ListHistoryRequest {
            topology: topology.to_bytes(),
            group: self.group.clone(),
        };
        // Records wait for this, so it must not queue behind objects.
        let mut client = client(self.link.connect_separately(&self.address)?);
        let reply = match self.answer(client.list_history(request).await) {
            Err(older) if older.code == Code::Unsupported => return Ok(Err(older.message)),
            Ok(reply) if !reply.problem.is_empty() => return Ok(Err(reply.problem)),
            reply => reply?,
        };
        let entries = reply.names.iter().filter_map(|name| Entry::parse(name));
        let mut entries: BTreeSet<Entry> = entries.map(|(_, entry)| entry).collect();
        let Some(oldest) = entries.first().map(|entry| entry.ts) else {
            return Ok(Err("the primary keeps no recovery window".to_owned()));
        };
        entries.retain(|entry| match entry.group(&topology) {
            Some(group) => group.name == self.group,
            None => matches!(entry.kind, Kind::Base(None) | Kind::Gap(_)),
        });
        let is_later = |entry: &&Entry| entry.ts > until && matches!(entry.kind, Kind::Change(_));
        if let Some(later) = entries.iter().find(is_later).copied() {
            entries.retain(|entry| entry.ts < later.ts);
        }
        let since = oldest.max(Timestamp(reply.complete_since));
        Ok(Ok(Listed { entries, since }))
    }

    /// Fetches the `wanted` history objects that the primary can read. Also returns the timestamp
    /// from which none is missing.
    async fn read_history(
        &self,
        wanted: &[Entry],
    ) -> Result<(Vec<pb::HistoryObject>, Timestamp), Failure> {
        let mut objects = Vec::new();
        let mut since = Timestamp::ZERO;
        let mut client = client(self.link.connect_separately(&self.address)?);
        for some in wanted.chunks(OBJECTS_MAX) {
            let names = some.iter().map(|entry| entry.name(0)).collect();
            let read = self.answer(client.read_history(pb::ReadHistoryRequest { names }).await)?;
            // A missing base of all collections is harmless: a replay begins at another base.
            for entry in some.iter().filter(|entry| entry.kind != Kind::Base(None)) {
                let name = entry.name(0);
                if read.objects.iter().all(|object| object.name != name) {
                    tracing::warn!(
                        name,
                        "the primary can't read an object of its history, so this site can't restore earlier moments"
                    );
                    since = since.max(entry.ts.next());
                }
            }
            objects.extend(read.objects);
        }
        Ok((objects, since))
    }
}

/// Replaces the history of a group that is seeded, and with it all that only this site had. Needs no
/// other site.
pub(crate) async fn install_history(
    manifests: &Arc<Manifests>,
    topology: &Topology,
    group: &str,
    past: &pb::SeededPast,
) -> Result<(), Failure> {
    let history = History::new(Arc::clone(manifests));
    let objects = decoded(past.objects.clone());
    let since = Timestamp(past.complete_since);
    Ok(history
        .replace_group(topology, group, objects, since)
        .await?)
}

/// The collections that existed before one of these changes, and that the base does not have.
fn dropped(
    objects: &BTreeMap<Entry, Vec<StoredKey>>,
    base: &Keys,
) -> Result<BTreeSet<CollectionId>, Failure> {
    let mut dropped = BTreeSet::new();
    for (key, value) in objects.values().flatten() {
        if let Some(id) = keys::collection_id(key).filter(|_| !base.contains_key(key))
            && Definition::decode(key, value.as_ref())?.is_some()
        {
            dropped.insert(id);
        }
    }
    Ok(dropped)
}

fn last_change(base: &Keys) -> Result<Timestamp, Failure> {
    let value = base.get(keys::LAST_CHANGE).and_then(Option::as_ref);
    Ok(decode_timestamp(value)?)
}

fn decoded(objects: Vec<pb::HistoryObject>) -> BTreeMap<Entry, Vec<StoredKey>> {
    let decode = |object: pb::HistoryObject| {
        let keys = object.keys.into_iter().map(|it| (it.key, it.value));
        Some((Entry::parse(&object.name)?.1, keys.collect()))
    };
    objects.into_iter().filter_map(decode).collect()
}
