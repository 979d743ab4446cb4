//! Regression scenarios for bugs within one site.

use std::{fs, rc::Rc, time::Duration};

use holdfast_sim_os::Disk;

use crate::{Client, Context, Done, Layout, Node, Scenario, Shape, model::Table, rows};

pub(super) const SCENARIOS: &[Scenario] = &[
    scenario!(a_server_knows_its_bucket_after_a_power_loss, || Layout::of(
        &[Shape::Bucket]
    )),
    scenario!(a_lagging_proxy_keeps_a_new_field, || Layout::of(&[
        Shape::Combined
    ])),
    scenario!(a_partial_upsert_brings_no_truncated_row_back, || {
        Layout::of(&[Shape::Combined])
    }),
    scenario!(a_proxy_without_etcd_omits_no_new_partition, || Layout::of(
        &[Shape::Separate]
    )),
    scenario!(a_truncate_is_not_repeated_at_the_next_owner, one_channel),
    scenario!(the_next_owner_knows_the_truncate_of_a_branch, one_channel),
    scenario!(a_truncate_on_a_full_disk_is_not_called_refused, || {
        Layout::of(&[Shape::Folder])
    }),
    scenario!(a_partition_is_loaded_while_a_replica_lacks_its_node, || {
        Layout::of(&[Shape::Combined])
    }),
];

async fn a_partition_is_loaded_while_a_replica_lacks_its_node(cx: Context) -> Done {
    let (owner, other) = owner_and_bystander(&cx)?;
    let client = Client::new(&cx, &owner);
    let table = client.create_plain_table().await?;
    let request = request!(LoadCollectionRequest for table { replica_number: 3 });
    client.change("LoadCollection", request).await?;
    let partition = client.create_partition(&table).await?;
    client
        .write_keys(&table, &[rows::keys_of(partition).start])
        .await?;
    client.release_partition(&table, partition).await?;
    other.kill();
    cx.sleep(12_000..12_100).await;
    client.load(&table.database, &table.name()).await?;
    table.released.borrow_mut().clear();
    let checked = client.check_table(&table).await;
    other.start();
    checked
}

async fn a_truncate_on_a_full_disk_is_not_called_refused(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.client()?.create_plain_table().await?;
    client.write_keys(&table, &[1, 2]).await?;
    client.node.machine.set_disk(Disk::Full);
    // The log has room for the truncate's record, but the manifest can't be written.
    let outcome = client.truncate(&table).await;
    client.node.machine.set_disk(Disk::Healthy);
    cx.note(format_args!("{outcome:?}"));
    client.check_table(&table).await
}

fn one_channel() -> Layout {
    let mut layout = Layout::of(&[Shape::Separate]);
    layout.settings.set("channels", 1);
    layout
}

async fn a_truncate_is_not_repeated_at_the_next_owner(cx: Context) -> Done {
    let table = cx.client()?.create_plain_table().await?;
    cx.client()?.write_keys(&table, &[1]).await?;
    lose_owner_during_truncate(&cx, &table).await
}

async fn the_next_owner_knows_the_truncate_of_a_branch(cx: Context) -> Done {
    cx.run("branch").await?;
    lose_owner_during_truncate(&cx, &cx.pick(cx.model.tables().pop())?).await
}

/// The owner logs the truncate and a later write, and dies before it has written a manifest.
async fn lose_owner_during_truncate(cx: &Context, table: &Table) -> Done {
    let site = cx.site(0);
    let client = cx.client()?;
    let owner = cx.pick(site.owners())?;
    let bucket = cx.pick(&site.bucket)?.machine;
    let meanwhile = async {
        cx.sleep(300..400).await;
        client.check_table(table).await?;
        client.write_keys(table, &[1]).await?;
        owner.kill();
        Done::Ok(())
    };
    let both = Box::pin(async { tokio::join!(client.truncate(table), meanwhile) });
    let (outcome, written) = cx.cut(&[owner.machine], &[bucket], both).await;
    written?;
    outcome?;
    let checked = client.check_table(table).await;
    owner.start();
    checked
}

async fn a_server_knows_its_bucket_after_a_power_loss(cx: Context) -> Done {
    let node = cx.client()?.node;
    let restart_without = async |file: &str| -> Done {
        node.kill();
        fs::remove_file(node.data_dir().join(file))?;
        node.start();
        cx.retry(Duration::from_secs(5), async || node.ready().await)
            .await
    };
    // A power loss may spare a file that was not synced.
    for _ in 0..3 {
        node.machine.lose_power();
        restart_without("meta.redb").await?;
        restart_without("cluster").await?;
    }
    Ok(())
}

async fn a_proxy_without_etcd_omits_no_new_partition(cx: Context) -> Done {
    let site = cx.site(0);
    let table = cx.client()?.create_plain_table().await?;
    let [current, cut_off] = [0, 1].map(|at| Client::new(&cx, &site.nodes[at]));
    // From here on the definition lists the loaded partitions.
    current
        .release_partition(&table, current.create_partition(&table).await?)
        .await?;
    cut_off.check_table(&table).await?;
    let script = async {
        let keys = rows::keys_of(current.create_partition(&table).await?);
        current.write_keys(&table, &[keys.start]).await?;
        current.check_table(&table).await?;
        // The read may be refused.
        cx.note(format_args!("{:?}", cut_off.check_table(&table).await));
        Ok(())
    };
    cx.cut(
        &[cx.pick(&site.etcd)?.machine],
        &[cut_off.node.machine],
        script,
    )
    .await
}

async fn a_lagging_proxy_keeps_a_new_field(cx: Context) -> Done {
    let table = cx.table()?;
    with_lagging_proxy(&cx, async |current, lagging| {
        current.add_field(&table).await?;
        for key in 0..3 {
            current.write_keys(&table, &[key]).await?;
        }
        lagging.write_notes(&table, &[0, 1, 2]).await
    })
    .await
}

async fn a_partial_upsert_brings_no_truncated_row_back(cx: Context) -> Done {
    let table = cx.client()?.create_plain_table().await?;
    let (owner, other) = owner_and_bystander(&cx)?;
    let near = Client::new(&cx, &owner);
    let far = Client::new(&cx, &other);
    // One of the truncates comes between the read and the write.
    for pause in [300, 500, 700] {
        near.write_keys(&table, &[1]).await?;
        let truncate = async {
            cx.sleep(pause..pause + 10).await;
            near.truncate(&table).await
        };
        let both = async { tokio::join!(far.write_notes(&table, &[1]), truncate) };
        let delay = Duration::from_millis(200);
        let (upserted, truncated) = cx
            .delay(&[other.machine], &[owner.machine], delay, both)
            .await;
        // The partial upsert may fail: without an existing row, it lacks fields.
        cx.note(format_args!("{upserted:?}"));
        truncated?;
        near.check_table(&table).await?;
    }
    Ok(())
}

/// Returns the owner of a channel, and a node that is neither that owner nor the active
/// coordinator.
fn owner_and_bystander(cx: &Context) -> anyhow::Result<(Rc<Node>, Rc<Node>)> {
    let site = cx.site(0);
    let etcd = cx.pick(&site.etcd)?;
    let owner = cx.pick(site.owners())?;
    let (_, active) = cx.pick(etcd.mock.keys("/holdfast/default/coordinator/active"))?;
    let others = site
        .nodes
        .iter()
        .filter(|node| node.name != owner.name && !active.starts_with(node.name.as_bytes()));
    let other = Rc::clone(cx.pick(others)?);
    Ok((owner, other))
}

/// Runs `script` with clients of two proxies. The second hears from etcd late.
async fn with_lagging_proxy(
    cx: &Context,
    script: impl AsyncFnOnce(Client, Client) -> Done,
) -> Done {
    let site = cx.site(0);
    let etcd = cx.pick(&site.etcd)?;
    let (owner, lagging) = owner_and_bystander(cx)?;
    let script = script(Client::new(cx, &owner), Client::new(cx, &lagging));
    cx.delay(
        &[etcd.machine],
        &[lagging.machine],
        Duration::from_millis(700),
        script,
    )
    .await
}
