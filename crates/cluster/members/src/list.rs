//! The list of all members.

use std::sync::Arc;

use holdfast_meta::{MetaError, MetaStore, Range};
use holdfast_runtime::Shutdown;
use tokio::sync::watch;

use crate::{
    follow::{changed, follow},
    member::{Member, MemberRole, PREFIX},
};

/// Follows the members that the metadata store lists. While the store is unreachable, the last
/// known list stays.
#[derive(Clone, Debug)]
pub struct Members(watch::Receiver<Arc<[Member]>>);

impl Members {
    /// Lists the members, and follows the list until shutdown.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn follow(store: Arc<dyn MetaStore>, shutdown: &Shutdown) -> Result<Self, MetaError> {
        Ok(Self(follow(store, PREFIX, parse, shutdown).await?))
    }

    /// Reads the list once. It is sorted by name.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn read(store: &dyn MetaStore) -> Result<Arc<[Member]>, MetaError> {
        Ok(parse(&store.range(PREFIX).await?))
    }

    /// Creates a member list that is fed by a channel instead of the metadata store.
    #[must_use]
    pub fn from_watch(list: watch::Receiver<Arc<[Member]>>) -> Self {
        Self(list)
    }

    /// All members, sorted by name.
    #[must_use]
    pub fn now(&self) -> Arc<[Member]> {
        Arc::clone(&self.0.borrow())
    }

    /// The members that have this role.
    #[must_use]
    pub fn of(&self, role: MemberRole) -> Vec<Member> {
        let all = self.now();
        all.iter().filter(|m| m.has(role)).cloned().collect()
    }

    /// Returns the member named `node`, if there is one.
    #[must_use]
    pub fn named(&self, node: &str) -> Option<Member> {
        self.now().iter().find(|m| &*m.node == node).cloned()
    }

    /// Marks the current list as seen, so that [`Self::changed`] waits for the next one.
    pub fn mark_seen(&mut self) {
        self.0.mark_unchanged();
    }

    /// Waits for the next change since the last call, or since [`Self::mark_seen`]. Never returns once no
    /// more changes can come.
    pub async fn changed(&mut self) {
        changed(&mut self.0).await;
    }
}

fn parse(range: &Range) -> Arc<[Member]> {
    let members = range.items.iter().filter_map(|item| {
        let decoded = Member::decode(&item.key, &item.value);
        // One damaged entry must not hide the others.
        decoded
            .inspect_err(
                |error| tracing::error!(%error, "a member's entry is damaged, and is ignored"),
            )
            .ok()
    });
    members.collect()
}
