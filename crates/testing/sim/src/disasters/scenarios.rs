//! Scripts for the faults of recovery and regions that seeds have found.

use std::time::Duration;

use anyhow::ensure;
use holdfast_sim_os::Disk;

use crate::{Context, Done, Layout, Scenario, Shape::Folder};

/// A [`Scenario`] that is named after its function.
macro_rules! scenario {
    ($body:ident, $layout:expr) => {
        Scenario {
            name: stringify!($body),
            layout: || $layout,
            body: |cx| Box::pin($body(cx)),
        }
    };
}

pub(crate) const SCENARIOS: &[Scenario] = &[
    scenario!(
        a_first_flush_that_a_failover_loses_drops_no_collection,
        Layout::of(&[Folder, Folder])
    ),
    scenario!(
        a_definition_whose_caller_has_left_is_mirrored,
        Layout::of(&[Folder])
    ),
    scenario!(
        a_switchover_ends_the_jobs_of_the_former_primary,
        Layout::of(&[Folder, Folder])
    ),
];

async fn a_switchover_ends_the_jobs_of_the_former_primary(cx: Context) -> Done {
    let backup = [
        "backup",
        "create",
        "slow",
        "--to",
        &cx.path("backups"),
        "--rate",
        "100",
    ];
    let switchover = async {
        cx.sleep(500..600).await;
        cx.run("switchover").await
    };
    let (backup, switchover) = tokio::join!(cx.admin(0, &backup), switchover);
    let backup = backup?;
    ensure!(
        backup.code == 1 && backup.stderr.contains("another site became the primary"),
        "{backup:?}"
    );
    switchover
}

/// Seeding deletes the pointer of that flush, which is no proof that its collection was dropped.
async fn a_first_flush_that_a_failover_loses_drops_no_collection(cx: Context) -> Done {
    let (table, east, west) = (cx.table()?, cx.site(0), cx.site(1));
    cx.retry(super::PATIENCE, async || {
        cx.client_at(1)?.check_table(&table).await
    })
    .await?;
    let apart = async {
        cx.client_at(0)?.flush(&table).await?;
        cx.admin(1, &["region", "failover", "--assume-dead"])
            .await?
            .success()
    };
    cx.cut(&east.machines(), &west.machines(), apart).await?;
    cx.wait_for_sites().await?;
    super::objects::check_proofs_of_drops(&cx).await?;
    cx.run("switchover").await?;
    cx.client_at(0)?.flush(&table).await
}

/// The scrub at the end compares the mirror with the metadata.
async fn a_definition_whose_caller_has_left_is_mirrored(cx: Context) -> Done {
    let mut client = cx.client()?;
    client
        .node
        .machine
        .set_disk(Disk::Slow(Duration::from_millis(200)));
    client.patience = Duration::from_millis(50);
    let entity = Some(holdfast_proto::milvus::milvus::RoleEntity {
        name: "late".to_owned(),
        ..Default::default()
    });
    ensure!(
        client
            .change("CreateRole", request!(CreateRoleRequest { entity }))
            .await
            .is_err(),
        "it was in time"
    );
    // This reads the metadata while the transaction is being synced.
    cx.client()?.admin::<()>("Jobs/List", ()).await?;
    client.node.machine.set_disk(Disk::Healthy);
    Ok(())
}
