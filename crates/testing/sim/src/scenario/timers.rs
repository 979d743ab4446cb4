//! Scenarios for behavior that shows only after a timeout or a long period, and so would be slow to
//! test with real clocks.

use std::{
    collections::VecDeque,
    fs,
    path::Path,
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, bail, ensure};
use holdfast_sim_os::create_durably;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{Instant, sleep, timeout_at},
};

use crate::{ConsistencyLevel::Strong, Context, Done, Layout, Scenario, Shape};

pub(super) const SCENARIOS: &[Scenario] = &[
    scenario!(
        a_request_that_is_never_finished_does_not_keep_its_connection,
        || Layout::of(&[Shape::Folder])
    ),
    scenario!(
        a_primary_that_went_back_in_time_gets_no_confirmation,
        synchronous
    ),
    scenario!(
        moments_stay_whole_while_merges_and_garbage_collection_run,
        short_window
    ),
    scenario!(
        garbage_goes_after_a_boot_with_a_clock_that_is_behind,
        no_window
    ),
    scenario!(merges_end_after_a_boot_with_a_clock_that_is_behind, || {
        Layout::of(&[Shape::Bucket])
    }),
];

const MINUTE: Duration = Duration::from_secs(60);

fn synchronous() -> Layout {
    let mut layout = Layout::of(&[Shape::Folder; 2]);
    layout.settings.set("region.synchronous", "wait");
    layout
}

fn short_window() -> Layout {
    let mut layout = Layout::of(&[Shape::Bucket]);
    layout.settings.set("recovery.window", "20s");
    layout.settings.set("coordinator.gc_grace", "5s");
    layout
        .settings
        .set("stream_node.archive_cleanup_interval", "5s");
    layout
}

fn no_window() -> Layout {
    let mut layout = Layout::of(&[Shape::Bucket]);
    layout.settings.set("recovery.window", "0s");
    layout
}

async fn a_request_that_is_never_finished_does_not_keep_its_connection(cx: Context) -> Done {
    let server = cx.client()?.node;
    let deadline = Instant::now() + MINUTE;
    let rest = "POST /v2/vectordb/collections/list HTTP/1.1\r\nHost: x\r\n";
    let mut connections = Vec::new();
    for address in [server.address(), server.http_address()] {
        for beginning in ["", rest, "PRI * HTTP/2.0\r\n"] {
            let mut connection = TcpStream::connect(address).await?;
            connection.write_all(beginning.as_bytes()).await?;
            connections.push((address, beginning, connection));
        }
    }
    for (address, beginning, mut connection) in connections {
        // The server may answer with an error before it closes the connection.
        let read = timeout_at(deadline, connection.read_to_end(&mut Vec::new())).await;
        ensure!(
            matches!(read, Ok(Ok(_))),
            "{address} after {beginning:?}: {read:?}"
        );
    }
    Ok(())
}

/// The primary's next record gets a position at which the standby site has confirmed another
/// record.
async fn a_primary_that_went_back_in_time_gets_no_confirmation(cx: Context) -> Done {
    let mut east = cx.client_at(0)?;
    let west = cx.client_at(1)?;
    let table = cx.table()?;
    east.patience = MINUTE;
    let primary = &east.node;
    let earlier = cx.path("earlier");
    cx.retry(MINUTE, async || {
        let (_, status) = primary.http("GET", "/region/status?local=true", "").await?;
        let status: serde_json::Value = serde_json::from_str(&status)?;
        ensure!(
            status["groups"][0]["protection"]["is_synchronous"] == true,
            "{status}"
        );
        Ok(())
    })
    .await?;
    primary.kill();
    copy_folder(&primary.data_dir(), Path::new(&earlier))?;
    primary.start();
    for key in 0..8 {
        cx.retry(MINUTE, async || east.write_keys(&table, &[key]).await)
            .await?;
    }
    let before = east
        .read_all(&table.database, &table.name(), Strong)
        .await?;
    primary.kill();
    fs::remove_dir_all(primary.data_dir())?;
    copy_folder(Path::new(&earlier), &primary.data_dir())?;
    primary.start();
    cx.retry(MINUTE, async || {
        Ok(east.call::<()>("GetVersion", ()).await?)
    })
    .await?;
    let Err(refusal) = east.write_keys(&table, &[9]).await else {
        bail!("the write is acknowledged");
    };
    ensure!(
        refusal
            .to_string()
            .contains("the standby site does not confirm"),
        refusal
    );
    primary.kill();
    cx.command(&west.node, &["region", "failover", "--assume-dead"])
        .await
        .text()?;
    let after = cx.retry(MINUTE, async || {
        Ok(west
            .read_all(&table.database, &table.name(), Strong)
            .await?)
    });
    ensure!(after.await? == before, "the new primary has other rows");
    primary.start();
    Ok(())
}

fn copy_folder(from: &Path, to: &Path) -> std::io::Result<()> {
    if from.is_file() {
        return create_durably(to, &fs::read(from)?);
    }
    fs::create_dir(to)?;
    for entry in from.read_dir()? {
        let name = entry?.file_name();
        copy_folder(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}

/// Reads moments near the end of the window, whose files merges replaced longer ago than `gc_grace`.
async fn moments_stay_whole_while_merges_and_garbage_collection_run(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    let site = cx.site(0);
    let bucket = &site.bucket.as_ref().context("it has a bucket")?.mock;
    client.flush(&table).await?;
    let first_files = bucket.list("data/");
    let mut moments = VecDeque::new();
    for round in 0..20 {
        client.write(&table).await?;
        client.flush(&table).await?;
        client.delete_keys(&table, &[round]).await?;
        client.write(&table).await?;
        cx.sleep(10..20).await;
        let rows = client
            .read_all(&table.database, &table.name(), Strong)
            .await?;
        moments.push_back((humantime::format_rfc3339_millis(SystemTime::now()), rows));
        sleep(Duration::from_secs(3)).await;
        if round >= 4
            && let Some((moment, rows)) = moments.pop_front()
        {
            let name = format!("{}@{moment}", table.name());
            let then = client.read_all(&table.database, &name, Strong).await?;
            ensure!(then == rows, "{name} has {then:?}, not {rows:?}");
        }
    }
    let is_gone = |file: &String| bucket.get(file).is_none();
    ensure!(first_files.iter().any(is_gone), "no garbage was collected");
    Ok(())
}

/// Leaves the server's time an hour behind its timestamps, its machine and its bucket.
async fn boot_an_hour_behind(cx: &Context) -> Done {
    let node = cx.client()?.node;
    cx.expect_wrong_clock();
    node.machine.set_clock(-3_600_000, 0);
    node.machine.lose_power();
    node.hold(cx.sleep(100..200)).await;
    cx.retry(MINUTE, async || node.ready().await).await?;
    node.machine.set_clock(0, 0);
    Ok(())
}

/// The last checks drop a collection, and wait for its files to go.
async fn garbage_goes_after_a_boot_with_a_clock_that_is_behind(cx: Context) -> Done {
    boot_an_hour_behind(&cx).await
}

/// The deletes are dated ahead, so no merge can drop their rows.
async fn merges_end_after_a_boot_with_a_clock_that_is_behind(cx: Context) -> Done {
    boot_an_hour_behind(&cx).await?;
    let client = cx.client()?;
    let table = cx.table()?;
    let site = cx.site(0);
    let bucket = &site.bucket.as_ref().context("it has a bucket")?.mock;
    let keys: Vec<i64> = (0..8).collect();
    for _ in 0..4 {
        cx.retry(MINUTE, async || client.write_keys(&table, &keys).await)
            .await?;
        client.delete_keys(&table, &keys[1..]).await?;
        client.flush(&table).await?;
    }
    sleep(MINUTE / 2).await;
    let merged = bucket.list("data/");
    sleep(MINUTE / 2).await;
    let mut added = bucket.list("data/");
    added.retain(|file| !merged.contains(file));
    ensure!(added.is_empty(), "merges go on, and write {added:?}");
    Ok(())
}
