//! Reads the past through `name@time`, exports and the change stream, and discards history.

use std::{
    collections::BTreeMap,
    fs,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Context as _, bail, ensure};
use holdfast_proto::{
    admin::{Change, ChangeBatch, ReadChanges, change, read_changes},
    kv::pair,
};
use serde_json::Value;

use super::{
    elements,
    moments::{Moment, Target},
};
use crate::{
    Client, ConsistencyLevel, Context, Done, Invariant, Layout, Operation,
    model::{Spec, Table, View},
    now,
    rows::{
        Row, check_namespace, namespace_name, namespace_of, partition_name, partition_of,
        shard_of_id,
    },
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Admin, 20, read_past, events: &["a moment is read twice"]),
    operation!(Admin, 10, export_past),
    operation!(Admin, 4, export_present),
    operation!(Admin, 12, follow_changes),
    operation!(Admin, 3, show_history),
    operation!(Admin, 2, trim, calls: &["Backups/TrimHistory"]),
    operation!(Admin, 3, purge),
    operation!(Admin, 10, erase, applies: Layout::divides_rows, calls: &["Backups/EraseRows"]),
    operation!(Admin, 3, close_window),
];

/// Rows by the numbers of their namespaces and their primary keys.
type Rows = BTreeMap<(i64, i64), Row>;

pub(super) async fn read_at(
    client: &Client,
    table: &Table,
    moment: &Moment,
) -> anyhow::Result<Vec<Row>> {
    let name = format!("{}@{}", table.name(), moment.text());
    let rows = client
        .read_all(&table.database, &name, ConsistencyLevel::Strong)
        .await;
    rows.with_context(|| format!("reading {name}"))
}

async fn read_past(cx: Context) -> Done {
    let table = cx.table()?;
    let target = Target::new(&table);
    let moment = cx.moment_of(&table)?;
    let rows = read_at(&cx.client()?, &table, &moment).await;
    let rows = cx.require_if(target.is_restorable(&cx, &moment), Invariant::Copies, rows)?;
    cx.check_moment(&table, &moment, rows);
    Ok(())
}

/// Exports one namespace after the other.
async fn export(cx: &Context, target: &Target, flags: &[&str]) -> anyhow::Result<Rows> {
    let mut rows = Rows::new();
    for number in target.table.spec.namespace_numbers() {
        let namespace = namespace_name(number);
        let mut flags = flags.to_vec();
        flags.extend(
            namespace
                .iter()
                .flat_map(|name| ["--namespace", name.as_str()]),
        );
        let own = export_file(cx, &target.name, &flags).await?;
        cx.verify(Invariant::Copies, check_namespace(own.values(), number));
        rows.extend(own);
    }
    Ok(rows)
}

/// The command refuses a namespace without rows. That refusal counts as an empty file, so that the
/// caller's comparison with the model notices a wrong one.
async fn export_file(cx: &Context, name: &str, flags: &[&str]) -> anyhow::Result<Rows> {
    let file = cx.path(&format!("{}.jsonl", cx.new_name("export")));
    let args = [&["export", name, "--to", &file], flags].concat();
    let done = cx.command(&cx.client()?.node, &args).await;
    if done.code == 1 && done.stderr.contains("has no namespace \"") {
        return Ok(Rows::new());
    }
    done.success()?;
    let parse = || {
        let mut rows = Rows::new();
        for line in fs::read_to_string(&file)?.lines() {
            let row: Value = serde_json::from_str(line)?;
            let id = row["id"].as_i64().context("an exported row has no id")?;
            let row = Row::from_json(&row)?;
            ensure!(
                rows.insert((namespace_of(row.key), id), row).is_none(),
                "row {id} was exported twice"
            );
        }
        Ok(rows)
    };
    cx.require(Invariant::Copies, parse())
}

async fn export_at(cx: &Context, table: &Table, moment: &Moment) -> anyhow::Result<Rows> {
    let target = Target::new(table);
    let rows = export(cx, &target, &["--at", &moment.text()]).await;
    let rows = cx.require_if(target.is_restorable(cx, moment), Invariant::Copies, rows)?;
    cx.check_moment(table, moment, rows.values().cloned().collect());
    Ok(rows)
}

async fn export_past(cx: Context) -> Done {
    let table = cx.table()?;
    let moment = cx.moment_of(&table)?;
    export_at(&cx, &table, &moment).await?;
    cx.check_moment(
        &table,
        &moment,
        read_at(&cx.client()?, &table, &moment).await?,
    );
    Ok(())
}

async fn export_present(cx: Context) -> Done {
    let target = Target::new(&cx.table()?);
    let rows = export(&cx, &target, &[]).await?;
    ensure!(target.has_name(&cx), "it was renamed or dropped");
    let rows: Vec<Row> = rows.into_values().collect();
    let view = View::between(target.began, now());
    cx.verify(
        Invariant::Copies,
        cx.model.check_each_namespace(&target.table, &rows, &view),
    );
    Ok(())
}

/// Keeps an export up to date from the change stream, asking any site for each batch. It follows
/// the whole collection, or one namespace.
async fn follow_changes(cx: Context) -> Done {
    let table = cx.table()?;
    let target = Target::new(&table);
    let moment = cx.moment_of(&table)?;
    let mut rows = export_at(&cx, &table, &moment).await?;
    let only = (table.spec.has_namespaces() && cx.chance(0.6)).then(|| cx.draw_namespace(&table));
    let is_followed = |key| only.is_none_or(|only| namespace_of(key) == only);
    rows.retain(|_, row| is_followed(row.key));
    let mut from = read_changes::From::SinceMs(
        moment
            .time
            .duration_since(UNIX_EPOCH)?
            .as_millis()
            .try_into()?,
    );
    let bytes_max = cx.pick([0, 2000])?;
    let until = now() + Duration::from_secs(cx.range(1..12));
    while now() < until {
        let database = table.database.clone();
        let collection = table.name();
        let began = now();
        let request = ReadChanges {
            database,
            collection,
            from: Some(from.clone()),
            wait_ms: 0,
            bytes_max,
            namespace: only.and_then(namespace_name),
        };
        let batch = cx
            .client()?
            .admin::<ChangeBatch>("Changes/Read", request)
            .await;
        // A restored collection begins with rows that are no changes.
        ensure!(
            !cx.disasters
                .past
                .replaced
                .overlap(&table, moment.view.from, now()),
            "it was restored in place"
        );
        let is_due =
            target.is_restorable(&cx, &moment) && !cx.model.has_loss(moment.view.from, now());
        if let Ok(batch) = cx.require_if(is_due, Invariant::Copies, batch.map_err(Into::into)) {
            for change in &batch.changes {
                if only.is_some() && change.key.is_some() {
                    cx.count("changes of a namespace");
                }
                apply(&cx, &mut rows, change, table.spec, only)?;
            }
            from = read_changes::From::Cursor(batch.cursor);
            if !batch.is_caught_up {
                continue;
            }
            ensure!(target.has_name(&cx), "it was renamed or dropped");
            let rows: Vec<Row> = rows.values().cloned().collect();
            let view = View::between(began, now());
            cx.verify(
                Invariant::Copies,
                cx.model
                    .check_rows_among(&table, &rows, &view, &is_followed),
            );
        }
        cx.sleep(300..3000).await;
    }
    Ok(())
}

fn apply(cx: &Context, rows: &mut Rows, change: &Change, spec: Spec, only: Option<i64>) -> Done {
    let namespace = || {
        let mut followed = only.map_or(spec.namespace_numbers(), |only| only..only + 1);
        let number = followed.find(|number| namespace_name(*number) == change.namespace);
        cx.require(
            Invariant::Copies,
            number.with_context(|| format!("the namespace is wrong in {change:?}")),
        )
    };
    match (change.kind(), &change.key) {
        (change::Kind::Insert, Some(change::Key::IntKey(id))) => {
            let row = cx.require(
                Invariant::Copies,
                Row::from_json(&serde_json::from_str(&change.json)?),
            )?;
            cx.verify(Invariant::Copies, check_namespace([&row], namespace()?));
            rows.insert((namespace_of(row.key), *id), row);
        }
        (change::Kind::Delete, Some(change::Key::IntKey(id))) => {
            rows.remove(&(namespace()?, *id));
        }
        (_, Some(change::Key::TextKey(key))) => cx.violation(
            Invariant::Copies,
            format_args!("a change has the key {key:?}"),
        ),
        (change::Kind::Truncate, _) => {
            rows.retain(|(number, id), _| shard_of_id(spec, *number, *id) != change.shard as usize);
        }
        (change::Kind::Definition, _) => {
            let definition: Value = serde_json::from_str(&change.json)?;
            let exists = |number| {
                number == 0
                    || elements(&definition["partitions"]).contains(&partition_name(number).into())
            };
            rows.retain(|_, row| exists(partition_of(row.key)));
        }
        _ => bail!("the stream ends with {change:?}"),
    }
    Ok(())
}

async fn show_history(cx: Context) -> Done {
    let table = cx.table()?;
    let target = Target::new(&table);
    let moment = cx.moment_of(&table)?;
    let shown = cx
        .admin(
            cx.home_of(&table.database),
            &["history", &target.name, "--json"],
        )
        .await?;
    let includes_moment = shown.json().and_then(|report| {
        let from = report["history"]["from"].as_str().unwrap_or_default();
        ensure!(
            *from <= *moment.text(),
            "the history of {table} begins at {from}, after {}",
            moment.text()
        );
        Ok(())
    });
    cx.require_if(
        target.is_restorable(&cx, &moment),
        Invariant::Copies,
        includes_moment,
    )
}

async fn trim(cx: Context) -> Done {
    cx.disasters.was_trimmed.set(true);
    cx.disasters.past.is_shortened.set(true);
    cx.command(
        &cx.client()?.node,
        &["store", "trim", "--keep", cx.pick(["0s", "5s"])?],
    )
    .await
    .success()
}

async fn purge(cx: Context) -> Done {
    cx.disasters.was_trimmed.set(true);
    let table = cx.pick(cx.model.all_tables())?;
    let purged = &cx.disasters.past.purged;
    let period = purged.open(&table, Duration::ZERO);
    cx.command(&cx.client()?.node, &["store", "purge", &table.to_string()])
        .await
        .success()?;
    purged.close(period);
    Ok(())
}

/// Erases the deleted rows of a collection, which must change neither its rows nor its history.
async fn erase(cx: Context) -> Done {
    let table = cx.table()?;
    let args = ["store", "erase", &table.to_string(), "--keep-history"];
    cx.admin(cx.home_of(&table.database), &args)
        .await?
        .success()?;
    cx.client()?.check_table(&table).await
}

/// Sets one collection's recovery window to zero, which must not affect the other collections.
async fn close_window(cx: Context) -> Done {
    let table = cx.pick(cx.model.tables().into_iter().skip(1))?;
    cx.disasters.past.purged.open(&table, Duration::ZERO);
    let request = request!(AlterCollectionRequest for table { properties: vec![pair("recovery.window", "0s")] });
    Ok(cx.client()?.change("AlterCollection", request).await?)
}
