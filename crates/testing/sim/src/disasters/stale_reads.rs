//! Scripts in which a site or a proxy could answer without the changes made at another.

use std::{
    cell::Cell,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::ensure;
use futures::future::{try_join, try_join_all};
use holdfast_proto::milvus::milvus::QueryResults;
use holdfast_sim_os::{Disk, Machine};
use holdfast_types::Timestamp;

use super::PATIENCE;
use crate::{
    Client,
    ConsistencyLevel::{Bounded, Eventually, Session, Strong},
    Context, Done, Layout, Scenario,
    Shape::{Folder, Separate},
    model::View,
    now,
    rows::{self, Row},
};

pub(crate) const SCENARIOS: &[Scenario] = &[
    scenario!(
        a_strong_read_shows_nothing_that_a_failover_takes_back,
        || {
            let mut layout = Layout::of(&[Folder, Folder]);
            layout.settings.set("region.synchronous", "wait");
            layout
        }
    ),
    scenario!(a_session_read_misses_no_write_of_the_next_primary, || {
        Layout {
            witness: true,
            ..Layout::of(&[Folder, Folder, Folder])
        }
    }),
    scenario!(a_third_site_answers_no_session_read_by_itself, || {
        Layout::of(&[Folder, Folder, Folder])
    }),
    scenario!(a_bootstrap_closes_no_timestamp_at_a_standby, || Layout::of(
        &[Folder, Folder]
    )),
    scenario!(a_strong_read_that_outlasts_its_term_misses_no_write, || {
        Layout {
            witness: true,
            ..Layout::of(&[Folder, Folder])
        }
    }),
    scenario!(a_strong_read_at_a_standby_sees_a_restore_in_place, || {
        Layout::of(&[Folder, Folder])
    }),
    scenario!(a_lagging_proxy_reads_no_replaced_collection, separate),
    scenario!(a_lagging_proxy_writes_to_the_restored_collection, separate),
    scenario!(a_proxy_without_etcd_loses_no_write_to_a_restore, separate),
    scenario!(an_owner_without_etcd_loses_no_write_to_a_restore, separate),
    scenario!(a_moving_alias_fails_no_write, separate),
    scenario!(a_session_read_over_rest_sees_the_last_write, separate),
    scenario!(a_restore_in_place_fails_no_write, separate),
];

fn separate() -> Layout {
    Layout::of(&[Separate])
}

async fn a_strong_read_shows_nothing_that_a_failover_takes_back(cx: Context) -> Done {
    let table = cx.table()?;
    let east = cx.site(0);
    let west = cx.site(1);
    super::failovers::wait_for_partner(&cx).await;
    let mut client = cx.client_at(0)?;
    let idle = client.create_table("default").await?;
    client.write(&idle).await?;
    client.flush(&idle).await?;
    client.patience = Duration::from_secs(1);
    let apart = async {
        ensure!(
            client.write_keys(&table, &[1]).await.is_err(),
            "it was acknowledged"
        );
        let read = client.check_table(&table).await;
        ensure!(
            read.is_err(),
            "a Strong read has seen a write that only one site has"
        );
        client.check_table(&idle).await
    };
    cx.cut(&east.machines(), &west.machines(), apart).await?;
    cx.retry(PATIENCE, async || client.check_table(&table).await)
        .await
}

/// Waits until all sites have the rows, and returns the one that would take over from the first.
async fn successor(cx: &Context) -> anyhow::Result<usize> {
    let find = async || {
        for site in cx.sites() {
            cx.client_at(site.index)?.check_table(&cx.table()?).await?;
        }
        let protection = &cx.groups_at(0).await?[0].protection;
        ensure!(protection.automatic_failover, "the primary is alone");
        cx.pick(
            cx.sites()
                .iter()
                .position(|it| it.name == protection.partner),
        )
    };
    Box::pin(cx.retry(PATIENCE, find)).await
}

async fn wait_for_take_over(cx: &Context, site: usize) -> Done {
    let has_taken_over = async || {
        cx.groups_at(site).await?;
        ensure!(cx.primary() == site, "it has not taken over");
        Ok(())
    };
    Box::pin(cx.retry(PATIENCE, has_taken_over)).await
}

/// The third site goes on following the former primary.
async fn a_session_read_misses_no_write_of_the_next_primary(cx: Context) -> Done {
    let table = cx.table()?;
    let next = successor(&cx).await?;
    let behind = [0, 3 - next];
    let apart = async {
        wait_for_take_over(&cx, next).await?;
        cx.client_at(next)?.write_keys(&table, &[1]).await?;
        cx.sleep(1000..1100).await;
        for site in behind {
            let client = cx.client_at(site)?;
            let read = client.check_level(&table, Session).await;
            ensure!(read.is_err(), "{} has answered", client.node.name);
            client.read_all("default", &table.name(), Bounded).await?;
        }
        anyhow::Ok(())
    };
    let these = behind.map(|site| cx.site(site).nodes[0].machine);
    let those = [
        cx.site(next).nodes[0].machine,
        cx.pick(&cx.witness)?.machine,
    ];
    cx.cut(&these, &those, Box::pin(apart)).await?;
    cx.wait_for_sites().await
}

/// The site has passed the session's timestamp, but can't tell which primary issued that timestamp.
async fn a_third_site_answers_no_session_read_by_itself(cx: Context) -> Done {
    let table = cx.table()?;
    let west = cx.client_at(1)?;
    cx.client_at(0)?.write_keys(&table, &[1]).await?;
    cx.retry(PATIENCE, async || west.check_level(&table, Session).await)
        .await?;
    let read = Box::pin(west.check_level(&table, Session));
    let read = cx
        .cut(&cx.site(0).machines(), &cx.site(1).machines(), read)
        .await;
    ensure!(read.is_err(), "it has answered");
    cx.wait_for_sites().await
}

/// The site lacks a write from before its bootstrap.
async fn a_bootstrap_closes_no_timestamp_at_a_standby(cx: Context) -> Done {
    let table = cx.table()?;
    let east = cx.site(0);
    let west = cx.site(1);
    cx.sleep(2000..2100).await;
    cx.client_at(1)?.check_table(&table).await?;
    let apart = async {
        cx.client_at(0)?.write_keys(&table, &[1]).await?;
        cx.sleep(100..200).await;
        let written_ms = u64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?;
        cx.sleep(100..200).await;
        west.kill();
        std::fs::remove_file(west.nodes[0].data_dir().join("meta.redb"))?;
        west.start();
        let answers = async || {
            cx.client_at(1)?
                .read_all("default", &table.name(), Eventually)
                .await?;
            anyhow::Ok(())
        };
        cx.retry(PATIENCE, answers).await?;
        let request = request!(QueryRequest for table {
            expr: "serial > 0".to_owned(),
            consistency_level: Bounded.into(),
            guarantee_timestamp: Timestamp::from_unix_ms(written_ms).0,
        });
        let read: Result<QueryResults, _> = cx.client_at(1)?.call("Query", request).await;
        ensure!(read.is_err(), "it has answered without the write");
        anyhow::Ok(())
    };
    cx.cut(&east.machines(), &west.machines(), Box::pin(apart))
        .await?;
    cx.wait_for_sites().await
}

/// The read waits for a lease until its site hears of the next term.
async fn a_strong_read_that_outlasts_its_term_misses_no_write(cx: Context) -> Done {
    let table = cx.table()?;
    let next = successor(&cx).await?;
    let east = cx.client_at(0)?;
    let name = table.name();
    let mut read = Box::pin(east.read_all("default", &name, Strong));
    let apart = async {
        wait_for_take_over(&cx, next).await?;
        cx.client_at(next)?.delete_keys(&table, &[1]).await?;
        let early = tokio::time::timeout(Duration::from_millis(200), &mut read).await;
        ensure!(early.is_err(), "the read has not waited");
        anyhow::Ok(())
    };
    let others = [
        cx.site(next).nodes[0].machine,
        cx.pick(&cx.witness)?.machine,
    ];
    cx.cut(&[east.node.machine], &others, Box::pin(apart))
        .await?;
    if let Ok(rows) = read.await {
        ensure!(
            rows.iter().all(|row| row.key != 1),
            "it shows a deleted row"
        );
    }
    cx.wait_for_sites().await
}

async fn a_strong_read_at_a_standby_sees_a_restore_in_place(cx: Context) -> Done {
    let table = cx.table()?;
    let west = cx.client_at(1)?;
    cx.admin(0, &["backup", "create", "first"])
        .await?
        .success()?;
    let contents = cx.model.contents(&table, &View::between(now(), now()));
    cx.client_at(0)?.delete_keys(&table, &[1, 2, 3]).await?;
    cx.retry(PATIENCE, async || west.check_table(&table).await)
        .await?;
    west.node
        .machine
        .set_disk(Disk::Slow(Duration::from_millis(50)));
    let target = cx.replaceable(&table)?;
    cx.replace(
        &target,
        contents,
        &["restore", "collection", &target.name, "--from", "first"],
    )
    .await?;
    // The read may be refused until the files have arrived, but never lacks the three rows.
    let read = cx
        .retry(PATIENCE, async || west.check_table(&table).await)
        .await;
    west.node.machine.set_disk(Disk::Healthy);
    read
}

/// Restores three deleted rows in place and then runs `after`, while these machines lack etcd.
async fn restore_unnoticed(cx: &Context, by: &[Machine], after: impl Future) -> Done {
    let table = cx.table()?;
    let site = cx.site(0);
    let client = Client::new(cx, &site.nodes[0]);
    cx.admin(0, &["backup", "create", "first"])
        .await?
        .success()?;
    let contents = cx.model.contents(&table, &View::between(now(), now()));
    client.delete_keys(&table, &[1, 2, 3]).await?;
    let target = cx.replaceable(&table)?;
    let apart = async {
        let args = ["restore", "collection", &target.name, "--from", "first"];
        cx.replace_at(&client, &target, contents, &args).await?;
        after.await;
        anyhow::Ok(())
    };
    let etcd = cx.pick(&site.etcd)?.machine;
    cx.cut(&[etcd], by, Box::pin(apart)).await
}

/// Makes a call at a proxy that hears of an earlier restore only during that call.
async fn call_while_lagging(
    cx: &Context,
    call: impl AsyncFnOnce(&Client) -> Done,
) -> anyhow::Result<Done> {
    let lagging = Client::new(cx, &cx.site(0).nodes[1]);
    let mut call = Box::pin(call(&lagging));
    let mut early = None;
    let begin = async {
        early = tokio::time::timeout(Duration::from_millis(200), &mut call)
            .await
            .ok();
    };
    Box::pin(restore_unnoticed(cx, &[lagging.node.machine], begin)).await?;
    ensure!(early.is_none(), "the call has not waited: {early:?}");
    Ok(call.await)
}

async fn a_lagging_proxy_reads_no_replaced_collection(cx: Context) -> Done {
    let table = cx.table()?;
    call_while_lagging(&cx, async |client| client.check_table(&table).await).await?
}

async fn a_lagging_proxy_writes_to_the_restored_collection(cx: Context) -> Done {
    let table = cx.table()?;
    call_while_lagging(&cx, async |client| client.write_keys(&table, &[1]).await).await??;
    cx.client()?.check_table(&table).await
}

async fn a_proxy_without_etcd_loses_no_write_to_a_restore(cx: Context) -> Done {
    write_without_etcd(&cx, Vec::new()).await
}

async fn an_owner_without_etcd_loses_no_write_to_a_restore(cx: Context) -> Done {
    let owners = cx.site(0).owners();
    write_without_etcd(&cx, owners.iter().map(|it| it.machine).collect()).await
}

/// Writes after a restore of which neither the proxy nor these machines hear. The write may fail.
async fn write_without_etcd(cx: &Context, mut cut_off: Vec<Machine>) -> Done {
    let table = cx.table()?;
    let client = Client::new(cx, &cx.site(0).nodes[1]);
    cut_off.push(client.node.machine);
    let write = client.write_keys(&table, &[1]);
    Box::pin(restore_unnoticed(cx, &cut_off, write)).await?;
    cx.retry(PATIENCE, async || client.check_table(&table).await)
        .await
}

/// Two clients of each proxy write without a pause until `moves` ends. No write may fail.
async fn write_during(
    cx: &Context,
    moves: impl Future<Output = Done>,
    write: impl AsyncFn(&Client) -> Done,
) -> Done {
    let has_ended = Cell::new(false);
    let keep_writing = async |node: usize| -> Done {
        let client = Client::new(cx, &cx.site(0).nodes[node]);
        while !has_ended.get() {
            Box::pin(write(&client)).await?;
        }
        Ok(())
    };
    let writers = try_join_all((0..4).map(|writer| keep_writing(writer % 2)));
    let moves = async { moves.await.map(|()| has_ended.set(true)) };
    try_join(writers, moves).await.map(drop)
}

/// Each row is in exactly one of the two collections.
async fn a_moving_alias_fails_no_write(cx: Context) -> Done {
    let client = cx.client()?;
    let alias = "current";
    let first = client.create_plain_table().await?;
    let second = client.create_plain_table().await?;
    // The model does not follow writes through an alias.
    first.is_retired.set(true);
    second.is_retired.set(true);
    let request = request!(CreateAliasRequest for first { alias: alias.to_owned() });
    client.change("CreateAlias", request).await?;
    cx.sleep(200..300).await;
    let moves = async {
        for table in [&second, &first, &second] {
            let request = request!(AlterAliasRequest for table { alias: alias.to_owned() });
            client.change("AlterAlias", request).await?;
        }
        anyhow::Ok(())
    };
    let sent = Cell::new(0);
    let write = async |client: &Client| -> Done {
        let row = Row::new(sent.replace(sent.get() + 1), 1, &[]);
        let request = request!(InsertRequest {
            collection_name: alias.to_owned(),
            fields_data: rows::to_columns(&[row], first.spec),
            num_rows: 1,
        });
        Ok(client.call::<()>("Insert", request).await?)
    };
    write_during(&cx, Box::pin(moves), write).await?;
    let mut keys = Vec::new();
    for name in [first.name(), second.name()] {
        let found = client.read_all("default", &name, Strong).await?;
        keys.extend(found.iter().map(|row| row.key));
    }
    keys.sort_unstable();
    ensure!(keys.iter().copied().eq(0..sent.get()), "they have {keys:?}");
    Ok(())
}

async fn a_restore_in_place_fails_no_write(cx: Context) -> Done {
    let table = cx.table()?;
    cx.admin(0, &["backup", "create", "first"])
        .await?
        .success()?;
    let contents = cx.model.contents(&table, &View::between(now(), now()));
    let target = cx.replaceable(&table)?;
    let args = ["restore", "collection", &target.name, "--from", "first"];
    let restore = async { cx.replace(&target, contents, &args).await.map(drop) };
    let write = async |client: &Client| client.write(&table).await;
    write_during(&cx, Box::pin(restore), write).await?;
    cx.client()?.check_table(&table).await
}

async fn a_session_read_over_rest_sees_the_last_write(cx: Context) -> Done {
    let table = cx.table()?;
    let [writer, reader] = [0, 1].map(|at| Client::new(&cx, &cx.site(0).nodes[at]));
    for key in 0..4 {
        writer.write_keys(&table, &[key]).await?;
        reader.check_over_rest(&table, Session).await?;
    }
    Ok(())
}
