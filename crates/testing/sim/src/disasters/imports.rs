//! The imports that take rows away: replacements and syncs.

use std::{fs, time::Duration};

use anyhow::{Context as _, ensure};
use holdfast_proto::{
    kv::REPLACES,
    milvus::{common::MsgBase, milvus::ListSnapshotsResponse},
};
use tokio::time::timeout;

use super::{
    PATIENCE,
    moments::Target,
    past::read_at,
    restores::{load_and_read, undo},
    salvage_scenarios::lose,
    snapshots,
};
use crate::{
    Context, Done, Invariant, Layout, Operation, Scenario,
    Shape::{Combined, Folder},
    model::{Contents, Item, Outcome, Table, View},
    now,
    rows::{self, Row, keys_of, namespace_of, partition_of},
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Admin, 10, replace_by_import, events: &["a replacement is undone"]),
    operation!(Admin, 10, sync_by_import),
];

pub(crate) const SCENARIOS: &[Scenario] = &[
    scenario!(a_name_keeps_its_past_through_imports, || Layout::of(&[
        Folder
    ])),
    scenario!(snapshots_follow_a_replacement_that_crashes, || {
        let mut layout = Layout::of(&[Combined]);
        layout.settings.set("recovery.window", "10s");
        layout
    }),
    scenario!(a_salvage_repeats_a_replacement, || Layout::of(&[
        Folder, Folder
    ])),
];

/// A collection whose keys come from its clients, and so from a file.
fn table_with_own_keys(cx: &Context) -> anyhow::Result<Table> {
    let table = cx.table()?;
    ensure!(!table.spec.auto_id, "the server generates its keys");
    Ok(table)
}

/// An export of the rows that are in no named partition, which a replacement would not keep.
struct Export {
    file: String,
    contents: Contents,
}

impl Export {
    async fn of(cx: &Context, table: &Table) -> anyhow::Result<Self> {
        let target = Target::new(table);
        let file = cx.path(&format!("{}.parquet", cx.new_name("export")));
        let filter = format!("key < {}", keys_of(1).start);
        let args = ["export", &target.name, "--to", &file, "--filter", &filter];
        let done = cx.admin(cx.home_of(&table.database), &args).await?;
        done.success()?;
        ensure!(target.has_name(cx), "it was renamed or dropped");
        let view = View::between(target.began, now());
        let mut contents = cx.model.contents(table, &view);
        contents.retain(|item, _| match item {
            Item::Row(key) | Item::Note(key) => partition_of(*key) == 0,
            Item::Partition(_) | Item::Named(_) => false,
            Item::Field(_) => true,
        });
        Ok(Self { file, contents })
    }

    /// Replaces a collection by the exported rows. Its properties are not in the file, and stay as they are.
    async fn replace(mut self, cx: &Context, target: &Target, flags: &[&str]) -> Done {
        let view = View::between(target.began, now());
        let mut kept = cx.model.contents(&target.table, &view);
        kept.retain(|item, _| matches!(item, Item::Named(_)));
        self.contents.extend(kept);
        let import = ["import", &self.file, "--collection", &target.name];
        let args = [&import[..], &["--replace", "--yes"], flags].concat();
        let done = cx.replace(target, self.contents, &args).await;
        let is_due = target.has_name(cx) && cx.must_primary_serve_since(target.began);
        cx.require_if(is_due, Invariant::Copies, done).map(drop)
    }
}

/// Exports a collection, lets clients go on, and replaces it by that export.
async fn replace_by_import(cx: Context) -> Done {
    let table = table_with_own_keys(&cx)?;
    let export = Box::pin(Export::of(&cx, &table)).await?;
    cx.sleep(0..1500).await;
    let target = cx.replaceable(&table)?;
    let keeps = cx.chance(0.6);
    let flags: &[&str] = if keeps { &[] } else { &["--drop-replaced"] };
    Box::pin(export.replace(&cx, &target, flags)).await?;
    if keeps && cx.chance(0.5) {
        Box::pin(undo(&cx, &target)).await?;
        cx.count("a replacement is undone");
    }
    Ok(())
}

/// Makes the default partition or one namespace equal to a file, in which some rows are as they are stored.
async fn sync_by_import(cx: Context) -> Done {
    let table = table_with_own_keys(&cx)?;
    // A sync changes single fields of the rows that it has read, and the model knows no mixture of two writes.
    let _alone = timeout(Duration::from_secs(2), cx.clients.write()).await?;
    let target = cx.replaceable(&table)?;
    let refilled = &cx.disasters.past.refilled;
    let period = refilled.open(&table, now());
    let synced = Box::pin(sync(&cx, &target)).await;
    refilled.close(period);
    synced
}

async fn sync(cx: &Context, target: &Target) -> Done {
    let table = &target.table;
    let client = cx.client_at(cx.home_of(&table.database))?;
    let number = cx.draw_namespace(table);
    let is_synced = |key: i64| partition_of(key) == 0 && namespace_of(key) == number;
    let mut rows = load_and_read(&client, &table.database, &table.name()).await?;
    rows.retain(|row| {
        let is_plain = row.serial < rows::LARGE && row.added.values().all(Option::is_none);
        is_synced(row.key) && is_plain && cx.chance(0.4)
    });
    let serial = cx.model.serial();
    let mut new_keys = rows::keys_in(number, keys_of(0));
    new_keys.retain(|key| rows.iter().all(|row| row.key != *key) && cx.chance(0.4));
    ensure!(!new_keys.is_empty(), "nothing would be written");
    let mut others = cx.model.keys(table);
    others.retain(|key| is_synced(*key) && !new_keys.contains(key));
    let stays = |key| rows.iter().find(|row| row.key == key);
    let others = others.into_iter().flat_map(|key| {
        [
            (Item::Row(key), stays(key).map(|row| row.serial)),
            (Item::Note(key), stays(key).map(|row| row.note)),
        ]
    });
    let writes = [
        cx.model.begin(Some(table), others),
        cx.model.begin_rows(table, &new_keys, Some(serial), &[]),
    ];
    cx.note(format_args!("syncs {serial} to {new_keys:?} of {table}"));
    rows.extend(new_keys.iter().map(|key| Row::new(*key, serial, &[])));

    let file = cx.path(&format!("sync-{serial}.jsonl"));
    let line = |row: &mut Row| {
        row.added.clear();
        format!("{}\n", row.to_json_within_namespace(table.spec))
    };
    fs::write(&file, String::from_iter(rows.iter_mut().map(line)))?;
    let namespace = rows::namespace_name(number);
    let mut args = vec!["import", &file, "--collection", &target.name];
    args.extend(["--sync", "--clear-missing", "--yes"]);
    match &namespace {
        Some(namespace) => args.extend(["--namespace", namespace]),
        None if table.spec.partition_key => {}
        None => args.extend(["--partition", "_default"]),
    }
    let done = Box::pin(cx.command(&client.node, &args)).await;
    cx.require_if(target.is_available(cx), Invariant::Copies, done.success())?;
    // If the name was free, the command has created a collection.
    ensure!(target.has_name(cx), "it was renamed or dropped");
    for write in writes {
        let ended = cx.model.end(write, Outcome::Acknowledged);
        cx.verify(Invariant::Copies, ended);
    }
    client.check_table(table).await
}

/// Moments and snapshots from before, during and between replacements, their undos and syncs.
async fn a_name_keeps_its_past_through_imports(cx: Context) -> Done {
    let table = cx.table()?;
    let cx = cx.on_table(&table);
    let client = cx.client()?;
    cx.sleep(5000..5100).await;
    snapshots::create(&cx, table.clone()).await?;
    let mut moments = Vec::new();
    for flags in [&[][..], &[], &["--drop-replaced"]] {
        let export = Box::pin(Export::of(&cx, &table)).await?;
        client.write(&table).await?;
        let is_undone = moments.is_empty();
        let target = cx.replaceable(&table)?;
        let watching = async {
            for _ in 0..3 {
                moments.push(cx.this_moment());
                cx.sleep(5..40).await;
            }
        };
        tokio::join!(Box::pin(export.replace(&cx, &target, flags)), watching).0?;
        cx.sleep(100..200).await;
        moments.push(cx.this_moment());
        if is_undone {
            Box::pin(undo(&cx, &target)).await?;
        }
        cx.sleep(2500..2600).await;
        cx.run("sync_by_import").await?;
        cx.sleep(2500..2600).await;
    }
    for moment in &moments {
        let rows = read_at(&client, &table, moment).await?;
        cx.check_moment(&table, moment, rows);
    }
    cx.run("restore_snapshot").await
}

/// The coordinator dies after it has exchanged the names, and nobody repeats the command.
async fn snapshots_follow_a_replacement_that_crashes(cx: Context) -> Done {
    let site = cx.site(0);
    let etcd = site.etcd.as_ref().context("a cluster has an etcd")?;
    let records = || etcd.mock.keys("/holdfast/default/replaced/").len();
    // The first time, a client asks at once. The second time, the old collection leaves the window before that.
    for pause in [0..1, 40_000..40_100] {
        let client = cx.client()?;
        let old = cx.private_table(&client).await?;
        let new = cx.private_table(&client).await?;
        let name = cx.new_name("snapshot");
        let request = request!(CreateSnapshotRequest for old { name: name.clone() });
        client.change("CreateSnapshot", request).await?;

        let before = records();
        let request = request!(RenameCollectionRequest {
            base: Some(MsgBase {
                properties: [(REPLACES.to_owned(), "true".to_owned())].into(),
                ..MsgBase::default()
            }),
            old_name: new.name(),
            new_name: old.name(),
        });
        let crash = async {
            while records() == before {
                cx.sleep(1..2).await;
            }
            cx.history.disturb();
            site.kill();
        };
        let both = async { tokio::join!(client.change("RenameCollection", request), crash).0 };
        let delay = Duration::from_millis(20);
        let machines = site.machines();
        let answer = cx
            .delay(&[etcd.machine], &machines, delay, Box::pin(both))
            .await;
        ensure!(answer.is_err(), "the crash came too late");
        site.start();
        cx.retry(PATIENCE, async || site.ready().await).await?;

        cx.sleep(pause).await;
        let list = async || {
            let request = request!(ListSnapshotsRequest for old {});
            let listed: ListSnapshotsResponse = cx.client()?.call("ListSnapshots", request).await?;
            Ok(listed.snapshots)
        };
        let listed = cx.retry(PATIENCE, list).await?;
        ensure!(listed == [&*name], "{name} is lost: {old} has {listed:?}");
    }
    Ok(())
}

/// The rows that a lost replacement had removed go, and those that the new primary has written stay.
async fn a_salvage_repeats_a_replacement(cx: Context) -> Done {
    let east = cx.client_at(0)?;
    let west = cx.client_at(1)?;
    let mut replacements = Vec::new();
    for flags in [&[][..], &["--drop-replaced"]] {
        let table = east.create_plain_table().await?;
        east.write_keys(&table, &[1, 2]).await?;
        let export = Box::pin(Export::of(&cx, &table)).await?;
        east.write_keys(&table, &[2, 3]).await?;
        replacements.push((table, export, flags));
    }
    let tables = Vec::from_iter(replacements.iter().map(|(table, ..)| table.clone()));
    let changes = async {
        for (table, export, flags) in replacements {
            export.replace(&cx, &Target::new(&table), flags).await?;
        }
        Ok(())
    };
    lose(&cx, Box::pin(changes)).await?;
    for table in &tables {
        west.write_keys(table, &[4]).await?;
    }
    cx.model.permit_repeats();
    cx.admin(1, &["region", "salvage", "apply"])
        .await?
        .success()?;
    for table in &tables {
        // The history of the name is not the one that the model has.
        table.is_retired.set(true);
        let mut rows = load_and_read(&west, &table.database, &table.name()).await?;
        rows.sort_by_key(|row| row.key);
        ensure!(
            rows.iter().map(|row| row.key).eq([1, 2, 4]) && rows[0].serial == rows[1].serial,
            "{rows:?}"
        );
    }
    Ok(())
}
