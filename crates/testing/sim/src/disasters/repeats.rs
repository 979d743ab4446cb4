//! Writes that are sent again with the same idempotency key or the same version, through any proxy.

use std::time::Duration;

use anyhow::ensure;
use holdfast_proto::milvus::milvus::{
    MutationResult, WriteCondition, field_change::Operation as Change, write_condition::Op,
};

use super::RECOVERY_TIME;
use crate::{
    Client, Context, Done, Invariant, Operation, now,
    rows::{self, Row},
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Admin, 8, repeat_write),
    operation!(Admin, 8, race_conditional_upserts),
    operation!(Admin, 10, race_for_stock),
];

/// A repeat within this time must be recognised. Idempotency keys are kept well beyond it.
const REPEAT_MAX: Duration = Duration::from_secs(300);

/// Repeats a write with the same idempotency key. If it took effect twice, it would double rows
/// with generated keys, or bring a deleted row back.
async fn repeat_write(cx: Context) -> Done {
    ensure!(
        cx.disasters.incident.try_lock().is_ok(),
        "a site may be rebuilt"
    );
    let began = now();
    let table = cx.private_table_with(&cx.client()?, cx.chance(0.6)).await?;
    // The model does not track this collection, because a failover may lose the idempotency key
    // together with the write.
    table.is_retired.set(true);
    let serial = cx.model.serial();
    let written: Vec<Row> = (0..6).map(|key| Row::new(key, serial, &[])).collect();
    let request = request!(InsertRequest for table { fields_data: rows::to_columns(&written, table.spec), num_rows: 6 });
    let send = async |patience: Duration| {
        let client = Client {
            key: Some(serial),
            patience,
            ..cx.client()?
        };
        anyhow::Ok(
            client
                .call::<MutationResult>("Insert", request.clone())
                .await?,
        )
    };
    let persist = async || {
        cx.retry(RECOVERY_TIME, async || send(Duration::from_secs(20)).await)
            .await
    };
    // One attempt is given up at any point, while the other goes on.
    let hasty = send(Duration::from_millis(cx.range(1..40)));
    let (hasty, first) = tokio::join!(Box::pin(hasty), Box::pin(persist()));
    let first = first?;
    cx.client()?.delete_keys(&table, &[0]).await?;
    if cx.chance(0.5) {
        cx.client()?.flush(&table).await?;
    }
    cx.sleep(0..8000).await;
    let again = Box::pin(persist()).await?;
    let found = cx
        .read_restored(&table.database, &table.name(), began)
        .await?;
    let mut keys: Vec<i64> = found.iter().map(|row| row.key).collect();
    keys.sort_unstable();
    let is_once =
        again == first && hasty.ok().is_none_or(|it| it == first) && keys == [1, 2, 3, 4, 5];
    let may_be_forgotten = cx.model.has_loss(began, now())
        || cx.disasters.was_trimmed.get()
        || now() > began + REPEAT_MAX;
    if !is_once && !may_be_forgotten {
        cx.violation(
            Invariant::Once,
            format_args!("{table} has {keys:?} after {first:?} and {again:?}"),
        );
    }
    cx.drop_copy(&table.database, &table.name()).await
}

/// Clients send versions of the same rows at once. Each version of a row is written at most once, and none
/// replaces a newer one.
async fn race_conditional_upserts(cx: Context) -> Done {
    ensure!(
        cx.disasters.incident.try_lock().is_ok(),
        "a site may be rebuilt"
    );
    let began = now();
    let table = cx.private_table(&cx.client()?).await?;
    table.is_retired.set(true);
    let send = async |version: i64| {
        cx.sleep(0..20).await;
        let written: Vec<Row> = (0..4).map(|key| Row::new(key, version, &[])).collect();
        let write_condition = Some(WriteCondition {
            field: "serial".to_owned(),
            op: Op::Gt.into(),
            ..WriteCondition::default()
        });
        let request = request!(UpsertRequest for table { fields_data: rows::to_columns(&written, table.spec), num_rows: 4, write_condition });
        let answer: MutationResult = cx.client()?.call("Upsert", request).await?;
        anyhow::Ok((version, answer.succ_index))
    };
    let answers =
        futures::future::join_all([1, 2, 3, 1, 2, 3].map(|version| Box::pin(send(version)))).await;
    let answers: Vec<_> = answers.into_iter().flatten().collect();
    let found = cx
        .read_restored(&table.database, &table.name(), began)
        .await?;
    let mut wins = std::collections::BTreeSet::new();
    let is_right = answers.iter().all(|(version, rows)| {
        rows.iter().all(|row| wins.insert((*version, *row)))
            && found.iter().filter(|row| row.serial >= *version).count() == 4
    });
    if !is_right && !cx.model.has_loss(began, now()) {
        cx.violation(
            Invariant::Once,
            format_args!("{table} has {found:?} after {answers:?}"),
        );
    }
    cx.drop_copy(&table.database, &table.name()).await
}

/// Clients take one from the stock of each row at once, if any is left, and repeat their requests. Every
/// request counts once, and no stock falls below zero.
async fn race_for_stock(cx: Context) -> Done {
    const ROWS: i64 = 5;
    const CLIENTS: i64 = 6;

    ensure!(
        cx.disasters.incident.try_lock().is_ok(),
        "a site may be rebuilt"
    );
    let began = now();
    let table = cx.private_table(&cx.client()?).await?;
    table.is_retired.set(true);
    // The field `note` is the stock. Some rows have enough for all clients, and some don't.
    let stock_of = |key: i64| 2 * key + 1;
    let keys = Vec::from_iter(0..ROWS);
    let written = Vec::from_iter(keys.iter().map(|key| Row::new(*key, stock_of(*key), &[])));
    let request = request!(InsertRequest for table { fields_data: rows::to_columns(&written, table.spec), num_rows: ROWS as u32 });
    cx.client()?
        .call::<MutationResult>("Insert", request)
        .await?;
    if cx.chance(0.5) {
        cx.client()?.flush(&table).await?;
    }

    let take = async |_| {
        let key = cx.model.serial();
        let request = request!(UpdateRequest for table {
            primary_keys: cx.chance(0.5).then(|| rows::primary_keys(&keys)),
            filter: "note > 0".to_owned(),
            changes: vec![rows::change("note", Change::Increment, -1)],
        });
        let send = async |patience: Duration| {
            let client = Client {
                key: Some(key),
                patience,
                ..cx.client()?
            };
            let answer: MutationResult = client.call("Update", request.clone()).await?;
            anyhow::Ok(answer.changed_cnt)
        };
        cx.sleep(0..20).await;
        let hasty = send(Duration::from_millis(cx.range(1..40)));
        let persistent = cx.retry(RECOVERY_TIME, async || send(Duration::from_secs(20)).await);
        tokio::join!(Box::pin(hasty), Box::pin(persistent)).1
    };
    let taken = futures::future::join_all((0..CLIENTS).map(|client| Box::pin(take(client)))).await;
    let taken: Vec<i64> = taken.into_iter().collect::<Result<_, _>>()?;

    let found = cx
        .read_restored(&table.database, &table.name(), began)
        .await?;
    let is_right = found.len() == keys.len()
        && found
            .iter()
            .all(|row| row.note == (stock_of(row.key) - CLIENTS).max(0))
        && taken.iter().sum::<i64>() == found.iter().map(|row| row.serial - row.note).sum::<i64>();
    let may_be_forgotten = cx.model.has_loss(began, now())
        || cx.disasters.was_trimmed.get()
        || now() > began + REPEAT_MAX;
    if !is_right && !may_be_forgotten {
        cx.violation(
            Invariant::Once,
            format_args!("{table} has {found:?} after clients took {taken:?}"),
        );
    }
    cx.drop_copy(&table.database, &table.name()).await
}
