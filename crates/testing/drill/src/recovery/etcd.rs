//! An etcd that is empty, or went back in time. Nothing else is lost, so nothing may be missing.

use tokio::time::Instant;

use super::{Testbed, books::Books, bootstrap, copy_folder, is_etcd, replace_etcd};
use crate::fault::pick_active;

/// Wipes the data folders of all members of etcd under load.
pub(super) async fn lost(testbed: &mut Testbed) -> anyhow::Result<()> {
    let books = Books::create(testbed).await?;
    replace_etcd(testbed, None).await?;
    recover(testbed, books).await
}

/// Brings etcd back as it was before a collection was created, channels were taken over, and rows
/// were flushed.
pub(super) async fn old(testbed: &mut Testbed) -> anyhow::Result<()> {
    let members = testbed.cluster.indexes_of(is_etcd);
    let copies = testbed.cluster.dir().join("old-etcd");
    for at in &members {
        testbed.cluster.members[*at].process.kill().await?;
    }
    for at in &members {
        let member = &testbed.cluster.members[*at];
        copy_folder(&member.data, &copies.join(&member.spec.name))?;
        testbed.cluster.launch(*at)?;
    }
    testbed.until_back(&members).await?;

    let owner = pick_active(testbed, "stream-node").await?;
    testbed.cluster.members[owner].process.kill().await?;
    testbed.until_accepted_since(Instant::now()).await?;
    testbed.cluster.launch(owner)?;
    testbed.until_ready().await?;
    // Creating the collection also flushes its rows.
    let books = Books::create(testbed).await?;

    replace_etcd(testbed, Some(&copies)).await?;
    std::fs::remove_dir_all(copies)?;
    recover(testbed, books).await
}

async fn recover(testbed: &mut Testbed, mut books: Books) -> anyhow::Result<()> {
    let began = Instant::now();
    bootstrap(testbed, &[]).await?;
    let checked = testbed.during(books.check_same()).await?;
    testbed.measure_time("reads_right_ms", began.elapsed());
    if let Err(error) = checked {
        testbed.fault_failures.push(format!("{error:#}"));
    }
    testbed.until_accepted_since(Instant::now()).await?;
    testbed.measure_time("reads_and_writes_ms", began.elapsed());
    testbed.during(books.remove()).await?
}
