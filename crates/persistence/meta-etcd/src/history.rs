//! Detects an outdated etcd: one that was restored from an old snapshot and lost changes.
//!
//! An outdated etcd would give out epochs, ids and log segments a second time. Its revision does
//! not show it for long: the revision rises again, and a restore may even raise it at once. So the
//! last important change is remembered, and looked up in the history of any etcd that answers.
//!
//! A server must restart to go back in time. So the lookup is the first request on each new
//! connection. An etcd with a different history is treated as unreachable, until the right one is
//! back.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use etcd_client::{
    Client, Compare, CompareOp, GetOptions, GetResponse, ResponseHeader, Txn, TxnOp,
};
use futures::StreamExt;
use holdfast_meta::{
    Changes, Expect, MetaError, MetaStore, Txn as Change, TxnOutcome,
    keys::{FORMAT_LEVEL, OUTDATED, TIMELINE},
    origin::bootstrap_timeline,
};
use tokio::{sync::watch, time::sleep};

use crate::{
    EtcdStore,
    connector::cluster_id,
    fault::Fault,
    keyspace::{Keyspace, revision},
    members::Repeatable,
    metrics,
};

/// Why a process that knew the metadata of an earlier timeline can't continue.
const BOOTSTRAPPED: &str = "the metadata in etcd were replaced by `holdfast bootstrap`";

/// Prefixes of heartbeat keys, which say which processes are alive. They change all the time, and
/// losing them does no harm. An etcd that lacks only such changes is not outdated.
const HEARTBEAT_PREFIXES: [&str; 4] = ["member/", "coordinator/", "wal/node/", "wal/level/"];

/// Pause before another attempt to follow the changes.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Every message about an outdated etcd begins with this.
const OUTDATED_MESSAGE: &str = "etcd is older than";

/// A committed put, which serves as a fingerprint of etcd's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownChange {
    /// The revision of the change.
    pub revision: u64,
    /// A key that the change put.
    pub key: String,
    /// CRC-32C of the key's new value.
    pub checksum: u32,
}

impl KnownChange {
    /// The change that put this key at this revision; `None` for a heartbeat key, whose loss does
    /// no harm.
    #[must_use]
    pub fn of(revision: u64, key: &str, value: &[u8]) -> Option<Self> {
        let counts = key != OUTDATED
            && !HEARTBEAT_PREFIXES
                .iter()
                .any(|prefix| key.starts_with(prefix));
        counts.then(|| Self {
            revision,
            key: key.to_owned(),
            checksum: crc32c::crc32c(value),
        })
    }

    /// Compares the change with the current value of its key, if that is enough to decide.
    fn compare_latest(&self, revision: u64, now: Option<Put>) -> Option<ChangeStatus> {
        match now {
            _ if revision < self.revision => Some(ChangeStatus::Missing),
            Some(put) if put.revision < self.revision => Some(ChangeStatus::Missing),
            Some(put) if put.revision == self.revision => Some(self.compare(put)),
            // The key was changed or deleted later, or was never put: the history has to be read.
            _ => None,
        }
    }

    fn compare(&self, put: Put) -> ChangeStatus {
        if put.revision == self.revision && put.checksum == self.checksum {
            ChangeStatus::Present
        } else {
            ChangeStatus::Missing
        }
    }
}

/// Whether the history of an etcd contains a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeStatus {
    /// The history contains the change.
    Present,
    /// This etcd lacks the change and everything after it.
    Missing,
    /// Unknown, because the history of that revision was compacted.
    Compacted,
}

/// The last put of a key, as of some revision.
#[derive(Clone, Copy, Debug)]
struct Put {
    revision: u64,
    checksum: u32,
}

fn put_of(answer: &GetResponse) -> Option<Put> {
    let kv = answer.kvs().first()?;
    Some(Put {
        revision: revision(kv.mod_revision()),
        checksum: crc32c::crc32c(kv.value()),
    })
}

/// The message about an outdated etcd. `who` knows a change that it lacks, and `what` describes the
/// change.
#[must_use]
pub fn outdated_message(who: &str, what: &str) -> String {
    format!(
        "{OUTDATED_MESSAGE} {who} knows it ({what}), as after the restore of an old snapshot, and \
         is not used: restore the newest data folders of its members, or a later snapshot; if there \
         is none, `holdfast bootstrap` replaces the metadata; leave the disks of the log-nodes \
         and the bucket as they are, because they hold the only copy of what etcd has lost"
    )
}

/// Whether the store is unreachable because only an outdated etcd answers. Asking again soon does
/// not help.
#[must_use]
pub fn is_outdated(error: &MetaError) -> bool {
    matches!(error, MetaError::Unreachable { problem, .. } if problem.starts_with(OUTDATED_MESSAGE))
}

/// What a store knows about the history of its etcd.
#[derive(Debug)]
pub(crate) struct History {
    keys: Keyspace,
    last: Mutex<Option<KnownChange>>,
    /// Why the etcd that answers is refused; `None` while it is accepted.
    outdated: watch::Sender<Option<Arc<str>>>,
    authoritative: AtomicBool,
    /// The timeline of the metadata; `None` before the first connection.
    timeline: Mutex<Option<u64>>,
    /// Whether a later timeline has begun.
    made_again: watch::Sender<bool>,
    /// Any etcd is accepted, because its metadata are about to be replaced.
    replaces_all: AtomicBool,
}

impl History {
    pub(crate) fn new(keys: Keyspace) -> Self {
        Self {
            keys,
            last: Mutex::default(),
            outdated: watch::Sender::new(None),
            authoritative: AtomicBool::new(false),
            timeline: Mutex::default(),
            made_again: watch::Sender::new(false),
            replaces_all: AtomicBool::new(false),
        }
    }

    /// Accepts any etcd from now on.
    pub(crate) fn replace_all(&self) {
        self.replaces_all.store(true, Ordering::Relaxed);
    }

    fn timeline(&self) -> Option<u64> {
        *self.timeline.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Compares the timeline of an etcd with the known one.
    ///
    /// # Errors
    /// Fails if the timelines differ, or etcd does not answer.
    async fn check_timeline(&self, client: &Client) -> Result<u64, Fault> {
        let found = client.kv_client().get(self.keys.full(TIMELINE), None).await;
        let found = found.map_err(|e| Fault::from(&e))?;
        let text = found.kvs().first().map(|kv| kv.value());
        let timeline = bootstrap_timeline(text).map_err(|e| Fault::NotApplied(e.to_string()))?;
        let known = {
            let mut known = self.timeline.lock().unwrap_or_else(PoisonError::into_inner);
            *known.get_or_insert(timeline)
        };
        if timeline > known {
            self.made_again.send_replace(true);
            return Err(self.refuse(BOOTSTRAPPED));
        }
        if timeline < known {
            let what = "its metadata were bootstrapped since";
            return Err(self.refuse(&outdated_message("this process", what)));
        }
        Ok(timeline)
    }

    /// Remembers a put that was committed.
    pub(crate) fn note(&self, revision: u64, key: &str, value: &[u8]) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.as_ref().is_none_or(|last| last.revision < revision)
            && let Some(change) = KnownChange::of(revision, key, value)
        {
            *last = Some(change);
        }
    }

    /// Remembers the puts that a watch delivered.
    pub(crate) fn note_all(&self, changes: &[Changes]) {
        for Changes { revision, events } in changes {
            for event in events {
                if let Some(value) = &event.value {
                    self.note(*revision, &event.key, value);
                }
            }
        }
    }

    fn last(&self) -> Option<KnownChange> {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.clone()
    }

    /// Checks an etcd over a new connection: does its history contain the last change that this
    /// process knows? Returns `None` if no change is known.
    ///
    /// # Errors
    /// The etcd is outdated and must not be used, or it does not answer.
    pub(crate) async fn check(&self, client: &Client) -> Result<Option<ChangeStatus>, Fault> {
        if self.replaces_all.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let timeline = self.check_timeline(client).await?;
        let marked = client.kv_client().get(self.keys.full(OUTDATED), None).await;
        let marked = marked.map_err(|e| Fault::from(&e))?;
        if let Some(kv) = marked.kvs().first() {
            let text = String::from_utf8_lossy(kv.value());
            return Err(self.refuse(&text));
        }
        let Some(change) = self.last() else {
            self.accept();
            return Ok(None);
        };
        let past = find_change(client, &self.keys, &change).await?;
        if past == ChangeStatus::Missing {
            let text = outdated_message("this process", &format!("revision {}", change.revision));
            if self.authoritative.load(Ordering::Relaxed) {
                write_outdated_key(client, &self.keys, timeline, &text).await;
            }
            return Err(self.refuse(&text));
        }
        self.accept();
        Ok(Some(past))
    }

    /// The id of the etcd cluster that a member belongs to. It is read from the answer to an
    /// ordinary read.
    ///
    /// # Errors
    /// The member does not answer, or the user may not read the keys of this Holdfast cluster.
    pub(crate) async fn cluster(&self, client: &Client) -> Result<u64, Fault> {
        let count = GetOptions::new().with_count_only();
        let answer = client
            .kv_client()
            .get(self.keys.full(OUTDATED), Some(count))
            .await;
        let answer = answer.map_err(|e| Fault::from(&e))?;
        Ok(cluster_id(answer.header()))
    }

    /// Why the etcd that answers is refused.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.outdated.borrow().as_deref().map(str::to_owned)
    }

    fn refuse(&self, text: &str) -> Fault {
        self.outdated.send_if_modified(|outdated| {
            let is_new = outdated.as_deref() != Some(text);
            if is_new {
                *outdated = Some(text.into());
            }
            is_new
        });
        metrics::outdated(true);
        Fault::NotApplied(text.to_owned())
    }

    fn accept(&self) {
        self.outdated
            .send_if_modified(|outdated| outdated.take().is_some());
        metrics::outdated(false);
    }
}

/// Looks up a change in the history of an etcd.
async fn find_change(
    client: &Client,
    keys: &Keyspace,
    change: &KnownChange,
) -> Result<ChangeStatus, Fault> {
    let key = keys.full(&change.key);
    let now = client.kv_client().get(key.clone(), None).await;
    let now = now.map_err(|e| Fault::from(&e))?;
    let at = now.header().map_or(0, ResponseHeader::revision);
    if let Some(past) = change.compare_latest(revision(at), put_of(&now)) {
        return Ok(past);
    }
    let at = i64::try_from(change.revision).unwrap_or(i64::MAX);
    let then = GetOptions::new().with_revision(at);
    match client.kv_client().get(key, Some(then)).await {
        Ok(then) => Ok(put_of(&then).map_or(ChangeStatus::Missing, |put| change.compare(put))),
        Err(error) => match Fault::from(&error) {
            Fault::Compacted => Ok(ChangeStatus::Compacted),
            fault => Err(fault),
        },
    }
}

/// Marks this etcd as outdated, for every process that connects to it. An existing message stays,
/// and metadata that were bootstrapped in the meantime are not marked.
async fn write_outdated_key(client: &Client, keys: &Keyspace, timeline: u64, text: &str) {
    let key = keys.full(OUTDATED);
    let absent = Compare::create_revision(key.clone(), CompareOp::Equal, 0);
    let timeline_key = keys.full(TIMELINE);
    let written = Compare::value(timeline_key.clone(), CompareOp::Equal, timeline.to_string());
    let unwritten =
        (timeline == 0).then(|| Compare::create_revision(timeline_key, CompareOp::Equal, 0));
    for unchanged in unwritten.into_iter().chain([written]) {
        let put = TxnOp::put(key.clone(), text, None);
        let txn = Txn::new().when([absent.clone(), unchanged]).and_then([put]);
        if let Err(error) = client.kv_client().txn(txn).await {
            tracing::warn!(
                %error,
                "an outdated etcd could not be marked as such; it is tried again on the next \
                 connection"
            );
            return;
        }
    }
}

impl EtcdStore {
    /// The last important change that this process knows. That includes the changes of other
    /// processes only while [`Self::wait_until_outdated`] runs.
    #[must_use]
    pub fn last_change(&self) -> Option<KnownChange> {
        self.shared().members.history().last()
    }

    /// Whether the history of etcd contains a change.
    ///
    /// # Errors
    /// etcd does not answer.
    pub async fn change_status(&self, change: &KnownChange) -> Result<ChangeStatus, MetaError> {
        let members = &self.shared().members;
        let keys = &self.shared().keys;
        let ask = |client: Arc<Client>| async move { Ok(find_change(&client, keys, change).await) };
        let repeatable = Repeatable::Always;
        let past = members.call("history", repeatable, ask).await;
        past.and_then(|past| past)
            .map_err(|fault| fault.into_meta(members.name()))
    }

    /// Declares that this process knows the right history. If an etcd with another history answers,
    /// this process then marks it as outdated for all processes.
    pub fn set_authoritative(&self) {
        let history = self.shared().members.history();
        history.authoritative.store(true, Ordering::Relaxed);
    }

    /// Whether [`Self::set_authoritative`] was called.
    #[must_use]
    pub fn is_authoritative(&self) -> bool {
        let history = self.shared().members.history();
        history.authoritative.load(Ordering::Relaxed)
    }

    /// Marks this etcd as outdated, for every process that connects to it. `text` comes from
    /// [`outdated_message`]. An existing message stays.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn mark_outdated(&self, text: &str) -> Result<(), MetaError> {
        let written = Expect::Value(self.timeline().to_string().into());
        let unwritten = (self.timeline() == 0).then_some(Expect::Absent);
        for timeline in unwritten.into_iter().chain([written]) {
            let txn = Change::new()
                .expect(OUTDATED, Expect::Absent)
                .expect(TIMELINE, timeline)
                .put(OUTDATED, text.to_owned().into());
            if self.txn(txn).await? != TxnOutcome::Failed {
                break;
            }
        }
        Ok(())
    }

    /// Returns how many times the metadata had been bootstrapped when this process connected.
    #[must_use]
    pub fn timeline(&self) -> u64 {
        self.shared().members.history().timeline().unwrap_or(0)
    }

    /// The reason why the etcd that answers is refused; `None` while it is accepted.
    #[must_use]
    pub fn outdated_reason(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.shared().members.history().outdated.subscribe()
    }

    /// Follows all changes, and returns when another process marks this etcd as outdated, or its
    /// metadata are bootstrapped. Then nothing that was read from it can be trusted. Returns the
    /// message.
    pub async fn wait_until_outdated(&self) -> String {
        let mut made_again = self.shared().members.history().made_again.subscribe();
        let text = tokio::select! {
            text = self.follow_until_outdated() => text,
            // This store keeps the sender.
            _ = made_again.wait_for(|made_again| *made_again) => BOOTSTRAPPED.to_owned(),
        };
        // Drop the connections that were opened before, so that nobody uses them any more.
        self.shared().members.disconnect_all();
        text
    }

    async fn follow_until_outdated(&self) -> String {
        loop {
            match self.outdated().await {
                Ok(text) => return text,
                // Changes were missed, but the next round reads the key and then watches again.
                Err(MetaError::Compacted { .. }) => {}
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "the changes of etcd can't be followed; it is tried again"
                    );
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    async fn outdated(&self) -> Result<String, MetaError> {
        let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
        let now = self.range(OUTDATED).await?;
        if let Some(marked) = now.items.iter().find(|item| item.key == OUTDATED) {
            return Ok(text(&marked.value));
        }
        // The watch does not show a timeline that has begun since this process connected.
        let stored = self.get(TIMELINE).await?;
        let timeline = bootstrap_timeline(stored.as_ref().map(|it| &*it.value));
        if timeline.is_ok_and(|timeline| timeline > self.timeline()) {
            return Ok(BOOTSTRAPPED.to_owned());
        }
        let mut changes = self.watch("", now.revision).await?;
        while let Some(change) = changes.next().await {
            let events = change?.events;
            let changes = |key: &str| events.iter().any(|event| event.key == key);
            // Raising the format level also rewrites the timeline key, but only to stop processes
            // of level 1.
            if changes(TIMELINE) && !changes(FORMAT_LEVEL) {
                return Ok(BOOTSTRAPPED.to_owned());
            }
            let mut events = events.into_iter();
            if let Some(value) = events.find(|e| e.key == OUTDATED).and_then(|e| e.value) {
                return Ok(text(&value));
            }
        }
        Err(MetaError::Closed("its watch has ended".to_owned()))
    }
}

#[cfg(test)]
mod tests;
