//! Scenarios in which a primary loses its synchronous partner for good.

use anyhow::ensure;

use super::{
    PATIENCE,
    regions::{add_home, join_empty, remove},
};
use crate::{Context, Done, Layout, Scenario, Shape::Folder};

pub(crate) const SCENARIOS: &[Scenario] = &[
    scenario!(a_primary_does_not_pair_with_a_removed_site, || waiting(2)),
    scenario!(a_partner_that_starts_empty_is_paired_again, || waiting(2)),
    scenario!(another_home_does_not_wait_for_a_removed_site, || waiting(3)),
];

fn waiting(sites: usize) -> Layout {
    let mut layout = Layout::of(&[Folder; 3][..sites]);
    layout.settings.set("region.synchronous", "wait");
    layout
}

/// Waits until the primary of the last group is paired, and returns its partner.
async fn partner_of(cx: &Context, home: usize) -> anyhow::Result<usize> {
    let find = async || {
        cx.check_sites().await?;
        let mut groups = cx.groups_at(home).await?;
        let partner = cx.pick(groups.pop())?.protection.partner;
        cx.pick(cx.sites().iter().position(|it| it.name == partner))
    };
    Box::pin(cx.retry(PATIENCE, find)).await
}

/// The partner's last confirmation is still fresh when the partner is removed.
async fn a_primary_does_not_pair_with_a_removed_site(cx: Context) -> Done {
    let partner = cx.site(partner_of(&cx, 0).await?);
    remove(&cx, &partner).await?;
    cx.sleep(5000..5100).await;
    cx.client_at(0)?.write(&cx.table()?).await?;
    join_empty(&cx, &partner).await
}

/// The emptied partner replaces its own entry, under another number.
async fn a_partner_that_starts_empty_is_paired_again(cx: Context) -> Done {
    let partner = cx.site(partner_of(&cx, 0).await?);
    let client = cx.client_at(0)?;
    let table = cx.table()?;
    partner.kill();
    ensure!(client.write(&table).await.is_err(), "it was acknowledged");
    join_empty(&cx, &partner).await?;
    partner_of(&cx, 0).await?;
    client.write(&table).await
}

async fn another_home_does_not_wait_for_a_removed_site(cx: Context) -> Done {
    cx.wait_for_sites().await?;
    let table = add_home(&cx, 1).await?;
    let partner = cx.site(partner_of(&cx, 1).await?);
    if partner.index == 0 {
        let switchover = ["region", "switchover", "--group", "default"];
        cx.admin(2, &switchover).await?.success()?;
        cx.wait_for_sites().await?;
    }
    remove(&cx, &partner).await?;
    cx.sleep(5000..5100).await;
    cx.client_at(1)?.write(&table).await?;
    join_empty(&cx, &partner).await
}
