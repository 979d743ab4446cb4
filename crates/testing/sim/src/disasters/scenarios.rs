//! Scripts for the faults of recovery and regions that seeds have found.

use anyhow::ensure;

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

pub(crate) const SCENARIOS: &[Scenario] = &[scenario!(
    a_switchover_ends_the_jobs_of_the_former_primary,
    Layout::of(&[Folder, Folder])
)];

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
