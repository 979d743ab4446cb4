//! Loads what a copy has to read, and puts the load state back afterwards.

use anyhow::bail;
use holdfast_proto::milvus::common::LoadState;
use tokio::time::sleep;

use crate::{
    definitions::{self, Definition},
    server::{Collection, PAUSE, request},
};

/// The parts of a collection that are not loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Released {
    Nothing,
    Partitions(Vec<String>),
    All,
}

impl Released {
    /// Finds the parts of a collection that are not loaded. Partitions are checked too, because a
    /// collection counts as loaded as soon as one partition is.
    pub(crate) async fn of(of: Collection<'_>, definition: &Definition) -> anyhow::Result<Self> {
        if state(of, &[]).await? == LoadState::NotLoad {
            return Ok(Self::All);
        }
        let mut released = Vec::new();
        // A collection with namespaces would list those as its partitions.
        if definition.partitions.len() > 1 && !has_namespaces(of).await? {
            for name in definitions::partitions(of).await? {
                if state(of, std::slice::from_ref(&name)).await? == LoadState::NotLoad {
                    released.push(name);
                }
            }
        }
        Ok(if released.is_empty() {
            Self::Nothing
        } else {
            Self::Partitions(released)
        })
    }

    /// Releases these parts again, which restores the original load state.
    pub(crate) async fn restore(self, of: Collection<'_>) -> anyhow::Result<()> {
        match self {
            Self::Nothing => Ok(()),
            Self::Partitions(names) => {
                let release = request!(ReleasePartitionsRequest, of, partition_names: names);
                of.server.call(release).await.map(drop)
            }
            Self::All => {
                let release = request!(ReleaseCollectionRequest, of);
                of.server.call(release).await.map(drop)
            }
        }
    }
}

/// Loads whatever is not loaded of a collection, and waits for that.
pub(crate) async fn load(of: Collection<'_>, definition: &Definition) -> anyhow::Result<()> {
    match Released::of(of, definition).await? {
        Released::Nothing => {}
        Released::Partitions(names) => {
            let load = request!(LoadPartitionsRequest, of, partition_names: names.clone());
            of.server.call(load).await?;
            wait(of, &names).await?;
        }
        Released::All => {
            of.server.call(request!(LoadCollectionRequest, of)).await?;
        }
    }
    wait(of, &[]).await
}

async fn has_namespaces(of: Collection<'_>) -> anyhow::Result<bool> {
    let schema = definitions::describe(of).await?.schema;
    Ok(schema.is_some_and(|it| it.enable_namespace))
}

async fn wait(of: Collection<'_>, partitions: &[String]) -> anyhow::Result<()> {
    loop {
        match state(of, partitions).await? {
            LoadState::Loaded => return Ok(()),
            LoadState::Loading => sleep(PAUSE).await,
            LoadState::NotLoad | LoadState::NotExist => bail!("the server has given up the load"),
        }
    }
}

/// Returns the load state of a collection or its `partitions`. A server without load states counts
/// as loaded.
async fn state(of: Collection<'_>, partitions: &[String]) -> anyhow::Result<LoadState> {
    let request = request!(GetLoadStateRequest, of, partition_names: partitions.to_vec());
    let answer = of.server.call_if_known(request).await?;
    Ok(answer.map_or(LoadState::Loaded, |answer| answer.state()))
}
