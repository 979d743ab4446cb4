//! Replaces a member of etcd that has lost its data. It has forgotten its votes, so it may only come
//! back under a new id.

use std::sync::Arc;

use etcd_client::Client;
use holdfast_meta::MetaError;

use crate::{EtcdStore, fault::Fault, members::Repeatable};

impl EtcdStore {
    /// Removes the member with this peer URL, and adds one that can join there with an empty
    /// directory. After a failure, a second call does what is left.
    ///
    /// # Errors
    /// Fails if the other members have no quorum, or etcd refuses the change because it would
    /// endanger the quorum.
    pub async fn replace_member(&self, peer_url: &str) -> Result<(), MetaError> {
        let members = &self.shared().members;
        let error = |fault: Fault| fault.into_meta(members.name());
        let list = |client: Arc<Client>| async move { client.cluster_client().member_list().await };
        let listed = members.call("members", Repeatable::Always, list).await;
        let listed = listed.map_err(error)?;
        let mut all = listed.members().iter();
        if let Some(old) = all.find(|it| it.peer_urls().iter().any(|url| url == peer_url)) {
            // A member gets its name when it first starts.
            if old.name().is_empty() {
                return Ok(());
            }
            let id = old.id();
            let remove = |client: Arc<Client>| async move {
                client.cluster_client().member_remove(id).await
            };
            let removed = members
                .call("members", Repeatable::IfNotApplied, remove)
                .await;
            removed.map_err(error)?;
        }
        let add = |client: Arc<Client>| async move {
            client
                .cluster_client()
                .member_add([peer_url.to_owned()], None)
                .await
        };
        let added = members.call("members", Repeatable::IfNotApplied, add).await;
        added.map(drop).map_err(error)
    }
}
