//! Keeps a process's own entry in the store for as long as it runs, whatever happens to the store.

use std::{sync::Arc, time::Duration};

use holdfast_meta::{MetaError, MetaStore, Session, Sessions, Txn, TxnOutcome};
use holdfast_runtime::Shutdown;
use tokio::sync::{oneshot, watch};

use crate::{
    list::Members,
    member::Member,
    name::{NameError, find_member},
};

/// Pause before another attempt to open a session.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Maximum pause before rechecking a name that another process has. A change of the member list
/// ends the pause early.
const CHECK_PERIOD_MAX: Duration = Duration::from_secs(1);

/// Keeps this process registered as a member. An expired session or a removed entry is replaced, so
/// a process that was cut off rejoins automatically.
#[derive(Debug)]
pub struct Registration {
    wanted: watch::Sender<Member>,
    written: watch::Receiver<Option<Member>>,
    conflict: watch::Receiver<Option<Arc<str>>>,
    /// Dropping this sender asks the registration task to remove the entry. `left` completes once
    /// it has.
    leave: oneshot::Sender<()>,
    left: oneshot::Receiver<()>,
}

impl Registration {
    /// Registers the process, and keeps it registered until it [leaves](Self::leave) or shuts down.
    ///
    /// The entry of a dead process expires `ttl` after its last heartbeat. An entry with the
    /// incarnation `replaces` is overwritten at once: see
    /// [`wait_for_free_name`](crate::wait_for_free_name). `members` is the list that this process
    /// follows.
    ///
    /// # Errors
    /// The store is unreachable, or another process has the name.
    pub async fn new<S: Sessions + 'static>(
        store: Arc<S>,
        members: Members,
        me: Member,
        replaces: Option<u64>,
        ttl: Duration,
        shutdown: &Shutdown,
    ) -> Result<Self, NameError> {
        let session = Arc::clone(&store).open_session(ttl).await?;
        if let Some(other) = put(&*store, &*session, &me, replaces).await? {
            return Err(NameError::taken(&other));
        }
        let (written, reading) = watch::channel(Some(me.clone()));
        let (conflict, conflicts) = watch::channel(None);
        let (wanted, changes) = watch::channel(me);
        let (leave, leaving) = oneshot::channel();
        let (ended, left) = oneshot::channel();
        let task = RegistrationTask {
            store,
            members,
            replaces,
            ttl,
            changes,
            written,
            conflict,
        };
        drop(shutdown.spawn(async move {
            task.run(session, leaving).await;
            drop(ended);
        }));
        Ok(Self {
            wanted,
            written: reading,
            conflict: conflicts,
            leave,
            left,
        })
    }

    /// Changes this process's member entry. The change is written as soon as the metadata store
    /// accepts it.
    pub fn change(&self, change: impl FnOnce(&mut Member)) {
        self.wanted.send_if_modified(|entry| {
            let before = entry.clone();
            change(entry);
            *entry != before
        });
    }

    /// Waits until the last [change](Self::change) is in the store, where other processes can read
    /// it.
    pub async fn wait_until_written(&self) {
        let wanted = self.wanted.borrow().clone();
        let mut written = self.written.clone();
        // An error means that the task which writes the entry has ended: there is nothing to wait
        // for.
        drop(written.wait_for(|now| now.as_ref() == Some(&wanted)).await);
    }

    /// Watches for another process that is registered under this process's name. The value is its
    /// address, or `None` if there is no conflict.
    #[must_use]
    pub fn name_conflict(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.conflict.clone()
    }

    /// Removes the entry. If the store is unreachable, the entry expires after the `ttl`.
    pub async fn leave(self) {
        drop(self.leave);
        // The task drops its end of the channel when it is done.
        drop(self.left.await);
    }
}

struct RegistrationTask<S> {
    store: Arc<S>,
    members: Members,
    replaces: Option<u64>,
    ttl: Duration,
    changes: watch::Receiver<Member>,
    written: watch::Sender<Option<Member>>,
    conflict: watch::Sender<Option<Arc<str>>>,
}

impl<S: Sessions + 'static> RegistrationTask<S> {
    async fn run(mut self, mut session: Box<dyn Session>, mut leaving: oneshot::Receiver<()>) {
        loop {
            let ended = tokio::select! {
                _ = &mut leaving => break,
                () = session.ended() => true,
                changed = self.changes.changed() => {
                    if changed.is_err() {
                        break;
                    }
                    false
                }
                () = self.members.changed() => {
                    if self.is_listed() {
                        continue;
                    }
                    false
                }
            };
            if ended {
                self.written.send_replace(None);
                tracing::warn!(
                    "the session with the metadata store has ended; this process registers again"
                );
            }
            tokio::select! {
                _ = &mut leaving => break,
                () = self.register(ended, &mut session) => {}
            }
        }
        if let Err(error) = session.close().await {
            tracing::warn!(
                %error,
                "the entry of this process could not be removed; it expires with its session"
            );
        }
    }

    /// Whether the member list has this process's own entry under its name. The list may lag, which
    /// only causes a redundant write.
    fn is_listed(&self) -> bool {
        let me = self.changes.borrow();
        let listed = self.members.named(&me.node);
        listed.is_some_and(|listed| listed.incarnation == me.incarnation)
    }

    /// Writes the latest version of the entry, and retries until that succeeds. Opens a new session
    /// if the last one has expired.
    async fn register(&mut self, mut ended: bool, session: &mut Box<dyn Session>) {
        loop {
            if ended {
                match Arc::clone(&self.store).open_session(self.ttl).await {
                    Ok(opened) => *session = opened,
                    Err(_) => {
                        tokio::time::sleep(RETRY_PAUSE).await;
                        continue;
                    }
                }
                ended = false;
            }
            let me = self.changes.borrow_and_update().clone();
            self.members.mark_seen();
            match put(&*self.store, &**session, &me, self.replaces).await {
                Ok(None) => {
                    if self.conflict.send_replace(None).is_some() {
                        tracing::info!(
                            node = %me.node,
                            "this node is registered under its name again"
                        );
                    }
                    self.written.send_replace(Some(me));
                    return;
                }
                Ok(Some(other)) => {
                    self.written.send_replace(None);
                    let address = Some(Arc::clone(&other.address));
                    if self.conflict.send_replace(address.clone()) != address {
                        tracing::error!(
                            error = %NameError::taken(&other),
                            "other nodes can't find this process; it registers again when the \
                             other one ends"
                        );
                    }
                    let changed = tokio::time::timeout(CHECK_PERIOD_MAX, self.members.changed());
                    // Check again after a change of the list as well as after the timeout.
                    let _timed_out = changed.await;
                }
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "the entry of this process could not be written; it is tried again"
                    );
                    ended = !session.is_live() || matches!(error, MetaError::Closed(_));
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

/// Writes the member entry. If another process has the name, returns that process instead. An entry
/// of this incarnation, or of the incarnation `replaces`, is overwritten.
async fn put(
    store: &dyn MetaStore,
    session: &dyn Session,
    me: &Member,
    replaces: Option<u64>,
) -> Result<Option<Member>, MetaError> {
    loop {
        let (read, found) = find_member(store, &me.node).await?;
        let may_replace =
            |other: &Member| [Some(me.incarnation), replaces].contains(&Some(other.incarnation));
        if let Some(other) = found.filter(|other| !may_replace(other)) {
            return Ok(Some(other));
        }
        let txn = Txn::new().expect_unchanged(me.key(), read.as_ref());
        match session.txn(txn.put(me.key(), me.encode())).await? {
            TxnOutcome::Done { .. } => return Ok(None),
            // Another process changed the entry first: read it again.
            TxnOutcome::Failed => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_meta::{MemoryStore, MetaStore};

    use super::*;
    use crate::{MemberRole, Members, member::example};

    const TTL: Duration = Duration::from_secs(5);

    async fn until(members: &mut Members, what: impl Fn(&[Member]) -> bool) {
        let reached = async {
            while !what(&members.now()) {
                members.changed().await;
            }
        };
        let reached = tokio::time::timeout(Duration::from_secs(60), reached).await;
        reached.unwrap_or_else(|_| panic!("{:?}", members.now()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_is_seen_changes_and_leaves() {
        let store = Arc::new(MemoryStore::new());
        let shutdown = Shutdown::new();
        let mut members = Members::follow(Arc::clone(&store) as Arc<dyn MetaStore>, &shutdown)
            .await
            .unwrap();
        assert!(members.now().is_empty());
        let joining = Registration::new(
            Arc::clone(&store),
            members.clone(),
            example("a", 1),
            None,
            TTL,
            &shutdown,
        );
        let registration = joining.await.unwrap();
        until(&mut members, |all| all == [example("a", 1)]).await;
        assert_eq!(members.of(MemberRole::Worker).len(), 1);
        assert!(members.of(MemberRole::Proxy).is_empty());
        registration.change(|me| me.leaving = true);
        registration.wait_until_written().await;
        until(&mut members, |all| all.iter().any(|m| m.leaving)).await;
        registration.leave().await;
        until(&mut members, <[Member]>::is_empty).await;
    }

    #[tokio::test(start_paused = true)]
    async fn one_that_starts_again_replaces_its_earlier_self() {
        let store = Arc::new(MemoryStore::new());
        let shutdown = Shutdown::new();
        let mut members = Members::follow(Arc::clone(&store) as Arc<dyn MetaStore>, &shutdown)
            .await
            .unwrap();
        let list = members.clone();
        let join = |n, replaces| {
            let store = Arc::clone(&store);
            let list = list.clone();
            Registration::new(store, list, example("a", n), replaces, TTL, &shutdown)
        };
        let killed = join(1, None).await.unwrap();
        let again = join(2, Some(1)).await.unwrap();
        until(&mut members, |all| {
            all.first().is_some_and(|m| m.incarnation == 2)
        })
        .await;
        killed.leave().await;
        tokio::time::advance(TTL * 3).await;
        assert_eq!(*members.now(), [example("a", 2)]);
        again.leave().await;
    }
    #[tokio::test(start_paused = true)]
    async fn of_two_with_one_name_the_first_stays() {
        let store = Arc::new(MemoryStore::new());
        let shutdown = Shutdown::new();
        let mut members = Members::follow(Arc::clone(&store) as Arc<dyn MetaStore>, &shutdown)
            .await
            .unwrap();
        let list = members.clone();
        let join = |n| {
            let store = Arc::clone(&store);
            let list = list.clone();
            Registration::new(store, list, example("a", n), None, TTL, &shutdown)
        };
        let first = join(1).await.unwrap();
        let refused = join(2).await.unwrap_err().to_string();
        assert!(refused.contains("node \"a\" runs already"), "{refused}");
        // A process of an earlier version takes the name without checking it.
        let twin = Arc::clone(&store).open_session(TTL).await.unwrap();
        let other = example("a", 3);
        let txn = Txn::new().put(other.key(), other.encode());
        twin.txn(txn).await.map(drop).unwrap();
        let mut rival = first.name_conflict();
        rival.wait_for(Option::is_some).await.unwrap();
        assert_eq!(*members.now(), [example("a", 3)]);
        twin.close().await.unwrap();
        until(&mut members, |all| all == [example("a", 1)]).await;
        rival.wait_for(Option::is_none).await.unwrap();
        // An entry that is deleted by hand is written again.
        let txn = Txn::new().delete(example("a", 1).key());
        store.txn(txn).await.map(drop).unwrap();
        while store.get(&example("a", 1).key()).await.unwrap().is_none() {
            members.changed().await;
        }
        first.leave().await;
    }
}
