//! Two histories meet: a server starts from a snapshot of its disk or as an empty successor, or a put
//! of a replaced primary lands late. Neither history may damage the other.

use std::collections::BTreeMap;

use anyhow::ensure;
use bytes::Bytes;

use super::{
    PATIENCE, RECOVERY_TIME,
    backups::{self, ADD_SCHEDULE},
    bootstrap::Trial,
    objects::Objects,
};
use crate::{
    ConsistencyLevel::Strong,
    Context, Done, Invariant, Layout, Operation, Scenario,
    Shape::{Bucket, Folder},
    now,
};

pub(super) const OPERATIONS: &[Operation] = &[
    // Few seeds draw its layout.
    operation!(Admin, 80, start_from_snapshot, applies: |layout| layout.second_bucket && layout.sites == [Folder], calls: &["Cluster/RenewSecondBucket"]),
    operation!(Admin, 2, start_empty_successor),
];

pub(crate) const SCENARIOS: &[Scenario] = &[
    scenario!(start_from_snapshot, || Layout {
        second_bucket: true,
        ..Layout::of(&[Folder])
    }),
    scenario!(a_server_that_went_back_keeps_its_later_backup, || {
        Layout::of(&[Folder])
    }),
    scenario!(start_empty_successor, || Layout::of(&[Folder])),
    scenario!(late_records_of_a_lost_history_stay_lost, || Layout::of(&[
        Bucket, Folder
    ])),
    scenario!(late_manifests_of_a_lost_history_stay_lost, || Layout::of(
        &[Bucket, Folder]
    )),
];

/// Copies a store into a new folder, and returns the folder with its path.
pub(super) fn copy_of(cx: &Context, store: &Objects) -> anyhow::Result<(Objects, String)> {
    let path = cx.path(&cx.new_name("copy"));
    let copy = Objects::Folder(path.clone().into());
    store.copy_to(&copy)?;
    Ok((copy, path))
}

/// The objects of a store whose names are wanted, with their bytes.
fn contents(store: &Objects, is_wanted: impl Fn(&str) -> bool) -> BTreeMap<String, Option<Bytes>> {
    let names = store.list().into_iter().filter(|name| is_wanted(name));
    names.map(|name| (name.clone(), store.get(&name))).collect()
}

/// A server starts from an earlier snapshot of its disk. Its second bucket has the only copy of the
/// later writes, and must stay as it is until a renewal moves it aside. Both are copies, so the site
/// itself goes on.
async fn start_from_snapshot(cx: Context) -> Done {
    // Most plans have a fault or a backup within any few seconds, so the step waits for their end.
    let is_calm = async || {
        ensure!(cx.is_undisturbed_since(now()), "faults go on");
        Ok(())
    };
    cx.retry(PATIENCE, is_calm).await?;
    let site = cx.site(0);
    let client = cx.client()?;
    let began = now();
    let table = cx.private_table(&client).await?;
    // Two servers would go on with the same backup.
    let has_no_backup = async || {
        ensure!(
            !cx.history.running().iter().any(|it| it.contains("backup")),
            "a backup is running"
        );
        Ok(())
    };
    cx.retry(RECOVERY_TIME, has_no_backup).await?;
    ensure!(!cx.disasters.has_schedule.get(), "it has a schedule");
    let trial = Trial::new(&cx);
    Objects::Folder(site.nodes[0].data_dir()).copy_to(&Objects::Folder(trial.node.data_dir()))?;
    client.write_keys(&table, &[1]).await?;
    cx.sleep(3500..4000).await;
    ensure!(
        cx.is_undisturbed_since(began),
        "the second bucket may lack the write"
    );

    let (second, path) = copy_of(&cx, &cx.pick(Objects::second(&site))?)?;
    let data = || contents(&second, |name| !name.starts_with("second-bucket"));
    let before = data();
    trial.node.set("second_bucket.location", path);
    let rolled_back = trial.start().await?;
    for key in 1..4 {
        let request = request!(DeleteRequest for table { expr: format!("id in [{key}]") });
        rolled_back.call::<()>("Delete", request).await?;
    }
    cx.sleep(7000..8000).await;
    if data() != before {
        cx.violation(
            Invariant::Copies,
            "a server that went back to a snapshot has changed its second bucket",
        );
    }

    let renew = ["store", "renew-second-bucket", "--json"];
    let renewed = cx.command(&trial.node, &renew).await.json();
    let renewed = cx.require(Invariant::Copies, renewed)?;
    let kept = Objects::Folder(renewed["kept"].as_str().unwrap_or_default().into());
    if let Some((name, _)) = before.iter().find(|(name, it)| kept.get(name) != **it) {
        cx.violation(
            Invariant::Copies,
            format_args!("the renewal of a second bucket has not kept {name}"),
        );
    }
    Ok(())
}

/// The backup from after a snapshot has the only copy of the later writes. Other backups still expire.
async fn a_server_that_went_back_keeps_its_later_backup(cx: Context) -> Done {
    let folder = backups::folder(&cx);
    let location = Objects::Folder(folder.clone().into());
    let documents =
        || Vec::from_iter(contents(&location, |it| it.ends_with("/backup")).into_keys());
    let trial = Trial::new(&cx);
    trial.start().await?;
    cx.command(&trial.node, &[ADD_SCHEDULE, &["--to", &folder]].concat())
        .await
        .success()?;
    cx.sleep(5000..5100).await;
    let disk = Objects::Folder(trial.node.data_dir());
    let (snapshot, _) = copy_of(&cx, &disk)?;
    cx.sleep(10_000..10_100).await;
    trial.node.kill();
    let later = cx.pick(documents().pop())?;
    snapshot.copy_to(&disk)?;
    trial.start().await?;
    cx.sleep(16_000..16_100).await;
    cx.retry(RECOVERY_TIME, async || {
        let left = documents();
        ensure!(
            left.len() == 2 && left[0] == later,
            "{later} and the newest backup must be left, not {left:?}"
        );
        Ok(())
    })
    .await
}

/// An empty server gets the schedule of its predecessor. Its backups must displace none of the earlier ones.
async fn start_empty_successor(cx: Context) -> Done {
    let folder = backups::folder(&cx);
    if !cx.disasters.has_schedule.replace(true) {
        cx.admin(cx.primary(), &[ADD_SCHEDULE, &["--to", &folder]].concat())
            .await?
            .success()?;
    }
    cx.sleep(12_000..13_000).await;
    let (location, path) = copy_of(&cx, &Objects::Folder(folder.into()))?;
    let documents = || {
        contents(&location, |name| {
            name.contains("often") && name.ends_with("/backup")
        })
    };
    let before = documents();
    ensure!(!before.is_empty(), "the schedule has made no backup there");

    let trial = Trial::new(&cx);
    trial.start().await?;
    cx.command(&trial.node, &[ADD_SCHEDULE, &["--to", &path]].concat())
        .await
        .success()?;
    cx.sleep(14_000..15_000).await;
    let after = documents();
    if let Some(name) = before.keys().find(|name| !after.contains_key(*name)) {
        cx.violation(
            Invariant::Garbage,
            format_args!("an empty successor has deleted {name}"),
        );
    }
    ensure!(
        after.len() > before.len(),
        "the successor has made no backup"
    );
    Ok(())
}

async fn late_records_of_a_lost_history_stay_lost(cx: Context) -> Done {
    Box::pin(land_late(&cx, &["archive/", "history/"])).await
}

async fn late_manifests_of_a_lost_history_stay_lost(cx: Context) -> Done {
    Box::pin(land_late(&cx, &["man/", "data/"])).await
}

/// A primary loses writes in a failover. Its puts to these folders land after it was seeded, and then
/// its bucket is bootstrapped.
async fn land_late(cx: &Context, folders: &[&str]) -> Done {
    let [east, west] = [0, 1].map(|site| cx.site(site));
    let store = Objects::first(&east);
    let client = cx.client_at(0)?;
    let table = cx.private_table(&client).await?;
    client.write_keys(&table, &[1]).await?;
    cx.sleep(2000..2100).await;
    let shared = store.list();
    let apart = async {
        for key in 10..20 {
            client.write_keys(&table, &[key]).await?;
        }
        client.flush(&table).await?;
        cx.sleep(2000..2100).await;
        cx.admin(1, &["region", "failover", "--assume-dead"])
            .await?
            .success()?;
        anyhow::Ok(contents(&store, |name| {
            !shared.contains(name) && folders.iter().any(|it| name.starts_with(it))
        }))
    };
    let late = cx
        .cut(&east.machines(), &west.machines(), Box::pin(apart))
        .await?;
    ensure!(!late.is_empty(), "the lost history has no objects");
    cx.wait_for_sites().await?;
    cx.client_at(1)?.write_keys(&table, &[2]).await?;
    cx.sleep(3000..3100).await;
    for (name, bytes) in late {
        store.set(&name, bytes)?;
    }

    let trial = Trial::new(cx);
    trial.bootstrap(&copy_of(cx, &store)?.1).await.success()?;
    east.kill();
    east.start();
    cx.wait_for_sites().await?;
    for reader in [trial.start().await?, client] {
        let read = async || Ok(reader.read_all("default", &table.name(), Strong).await?);
        let rows = cx.retry(RECOVERY_TIME, read).await?;
        let keys: Vec<i64> = rows.iter().map(|row| row.key).collect();
        ensure!(keys == [1, 2], "{} has the keys {keys:?}", reader.node.name);
    }
    Ok(())
}
