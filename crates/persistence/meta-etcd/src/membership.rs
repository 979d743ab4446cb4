//! Adds, replaces and removes members of etcd.

use std::sync::Arc;

use etcd_client::{Client, ClusterClient, Error, MemberAddOptions};
use holdfast_meta::MetaError;

use crate::{EtcdStore, members::Repeatable};

/// A member of etcd, as etcd lists it.
pub type EtcdMember = etcd_client::Member;

impl EtcdStore {
    /// Lists the members. A member has an empty name until it first starts.
    ///
    /// # Errors
    /// etcd has no quorum.
    pub async fn list_members(&self) -> Result<Vec<EtcdMember>, MetaError> {
        let listed = self
            .call_cluster(Repeatable::Always, |mut it| async move {
                it.member_list().await
            })
            .await?;
        Ok(listed.members().to_vec())
    }

    /// Adds a member without a vote, so that it can't cost the quorum if it never starts.
    ///
    /// # Errors
    /// etcd has no quorum, misses a member, or has a learner already.
    pub async fn add_learner(&self, peer_url: &str) -> Result<(), MetaError> {
        self.add_member(peer_url, &MemberAddOptions::new().with_is_learner())
            .await
    }

    /// Gives a learner its vote.
    ///
    /// # Errors
    /// etcd has no quorum, or the learner has not caught up.
    pub async fn promote_member(&self, id: u64) -> Result<(), MetaError> {
        self.call_cluster(Repeatable::IfNotApplied, |mut it| async move {
            it.member_promote(id).await
        })
        .await
        .map(drop)
    }

    /// Removes a member.
    ///
    /// # Errors
    /// etcd has no quorum, or refuses the change because it would risk that.
    pub async fn remove_member(&self, id: u64) -> Result<(), MetaError> {
        self.call_cluster(Repeatable::IfNotApplied, |mut it| async move {
            it.member_remove(id).await
        })
        .await
        .map(drop)
    }

    /// Removes the member with this peer URL, and adds one that can join there with an empty
    /// directory: a member that has lost its data has forgotten its votes, so it needs a new id.
    /// After a failure, a second call does what is left.
    ///
    /// # Errors
    /// The other members have no quorum, or etcd refuses the change because it would risk that.
    pub async fn replace_member(&self, peer_url: &str) -> Result<(), MetaError> {
        let members = self.list_members().await?;
        if let Some(old) = members
            .iter()
            .find(|it| it.peer_urls().iter().any(|url| url == peer_url))
        {
            if old.name().is_empty() {
                return Ok(());
            }
            self.remove_member(old.id()).await?;
        }
        self.add_member(peer_url, &MemberAddOptions::new()).await
    }

    async fn add_member(
        &self,
        peer_url: &str,
        options: &MemberAddOptions,
    ) -> Result<(), MetaError> {
        let add = |mut it: ClusterClient| async move {
            it.member_add([peer_url.to_owned()], Some(options.clone()))
                .await
        };
        self.call_cluster(Repeatable::IfNotApplied, add)
            .await
            .map(drop)
    }

    async fn call_cluster<T, F: Future<Output = Result<T, Error>>>(
        &self,
        repeatable: Repeatable,
        call: impl Fn(ClusterClient) -> F,
    ) -> Result<T, MetaError> {
        let members = &self.shared().members;
        let answer = members
            .call("members", repeatable, |client: Arc<Client>| {
                call(client.cluster_client())
            })
            .await;
        answer.map_err(|fault| fault.into_meta(members.name()))
    }
}
