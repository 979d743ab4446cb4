//! Several stream-nodes behind one interface: the owner of the channels answers.

use std::{any::Any, sync::Arc, time::Duration};

use async_trait::async_trait;
use holdfast_node_api::{
    StreamNode, Topology,
    calls::{Call, Handle},
    write::WriteRequest,
};
use holdfast_stream_node::StreamNodeService;
use holdfast_types::{ChannelId, Code, Failure};

/// Pause before the next node is asked.
const AGAIN: Duration = Duration::from_millis(1);
/// Maximum time without an owner.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Stream-nodes that share channels. Except during a take-over, one node owns all of them.
pub struct Fleet {
    nodes: Vec<Arc<StreamNodeService>>,
    channels: Vec<ChannelId>,
}

impl Fleet {
    /// Makes one interface of these nodes.
    #[must_use]
    pub fn new(nodes: Vec<Arc<StreamNodeService>>, channels: Vec<ChannelId>) -> Self {
        Self { nodes, channels }
    }

    /// All nodes.
    #[must_use]
    pub fn nodes(&self) -> &[Arc<StreamNodeService>] {
        &self.nodes
    }

    /// Waits for a node that owns all channels and is not `before`.
    ///
    /// # Panics
    /// If there is none for a long time.
    pub async fn owner(&self, before: Option<usize>) -> usize {
        let found = async {
            loop {
                let owns_all =
                    |node: &Arc<StreamNodeService>| node.owned_channels() == self.channels;
                match self.nodes.iter().position(owns_all) {
                    Some(owner) if Some(owner) != before => return owner,
                    _ => tokio::time::sleep(AGAIN).await,
                }
            }
        };
        let found = tokio::time::timeout(WAIT_MAX, found).await;
        found.expect("a node owns all channels")
    }

    /// Makes a node take over all channels.
    ///
    /// # Errors
    /// Fails with the node's error.
    pub async fn take_over(&self, node: usize) -> Result<(), Failure> {
        for channel in &self.channels {
            self.nodes[node].take_over(*channel).await?;
        }
        Ok(())
    }
}

impl Topology for Fleet {}

/// Asks each node in turn until the owner answers.
#[async_trait]
impl<C: Call> Handle<C> for Fleet
where
    dyn StreamNode: Handle<C>,
{
    async fn handle(&self, request: C::Request) -> Result<C::Answer, Failure> {
        // Flushes and truncations are not retried, because tests want to see why they fail.
        let is_repeatable = match (&request as &dyn Any).downcast_ref::<WriteRequest>() {
            Some(write) => write.request.is_some(),
            None => !matches!(C::NAME, "Flush" | "Truncate"),
        };
        let mut last = None;
        let asked = tokio::time::timeout(WAIT_MAX, async {
            for node in self.nodes.iter().cycle() {
                match <dyn StreamNode as Handle<C>>::handle(&**node, request.clone()).await {
                    Err(failure)
                        if failure.code == Code::NotOwner
                            || is_repeatable
                                && matches!(
                                    failure.code,
                                    Code::OutcomeUnknown | Code::Unavailable
                                ) =>
                    {
                        last = Some(failure);
                    }
                    answer => return answer,
                }
                tokio::time::sleep(AGAIN).await;
            }
            Err(Failure::new(Code::Unavailable, "there is no stream-node"))
        });
        asked.await.unwrap_or_else(|_| {
            let problem = format!("no node owns the channels: {last:?}");
            Err(Failure::new(Code::Unavailable, problem))
        })
    }
}
