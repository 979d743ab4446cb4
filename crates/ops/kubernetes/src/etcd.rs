//! Waits for etcd, and replaces a member that has lost its data.

use std::{path::Path, time::Duration};

use anyhow::Context;
use holdfast_meta::{MetaError, MetaStore, keys::CLUSTER_ID};
use holdfast_meta_etcd::{EtcdStore, Options};

const POLL_EVERY: Duration = Duration::from_secs(1);

/// Waits until etcd answers and, if `with_cluster` is set, holds a cluster id. A process that
/// started on an empty etcd would create a new cluster, and its disk would belong to that cluster.
///
/// # Errors
/// The settings or the credentials are wrong.
pub async fn wait(
    options: &Options,
    with_cluster: bool,
    say: &mut dyn FnMut(String),
) -> anyhow::Result<()> {
    loop {
        let reading = async {
            let etcd = EtcdStore::connect_to_replace(options.clone()).await?;
            etcd.get(CLUSTER_ID).await
        };
        match Box::pin(reading).await {
            Ok(None) if with_cluster => {
                say("etcd is empty: waiting for the bootstrap to begin".to_owned());
            }
            Ok(_) => return Ok(()),
            Err(error @ MetaError::Unreachable { .. }) => {
                say(format!("waiting for etcd: {:#}", anyhow::Error::new(error)));
            }
            Err(error) => return Err(error).context("etcd"),
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// Registers the member at `peer_url` as a new one, unless `data_dir` has its log.
///
/// # Errors
/// The other members have no quorum.
pub async fn replace_member(
    options: Options,
    data_dir: &Path,
    peer_url: &str,
    say: &mut dyn FnMut(String),
) -> anyhow::Result<()> {
    // A start that etcd has refused leaves other files behind.
    let log = data_dir.join("member/wal");
    if log
        .try_exists()
        .with_context(|| log.display().to_string())?
    {
        say("this member has its data, and is not replaced".to_owned());
        return Ok(());
    }
    let replacing = async {
        let etcd = EtcdStore::connect_to_replace(options).await?;
        etcd.replace_member(peer_url).await
    };
    Box::pin(replacing).await.context(
        "this member has no data, and can only be replaced while the others have a quorum; if they are lost too, bootstrap a new etcd",
    )?;
    say(format!("{peer_url} had no data, and joins as a new member"));
    Ok(())
}
