//! Undoes a delete while a client writes one of its keys.

use anyhow::{Context as _, ensure};

use super::{elements, restores::load_and_read};
use crate::{
    Context, Done, Invariant, Operation,
    model::{Item, Outcome, View},
    now,
};

pub(super) const OPERATIONS: &[Operation] = &[operation!(Admin, 8, undo_delete)];

async fn undo_delete(cx: Context) -> Done {
    let client = cx.client()?;
    let began = now();
    let table = cx.private_table(&client).await?;
    let name = table.name();
    client.write_keys(&table, &[0, 1, 2, 3, 4, 5]).await?;
    if cx.chance(0.5) {
        client.flush(&table).await?;
    }
    let before = load_and_read(&client, &table.database, &name).await?;
    client.delete_keys(&table, &[0, 1, 2, 3]).await?;
    client.write_keys(&table, &[2, 4]).await?;
    cx.sleep(0..3000).await;

    // Key 3 must end with the client's row, whichever write comes first.
    let back = before.iter().filter(|row| row.key < 2);
    let back = back.flat_map(|row| {
        [Item::Row(row.key), Item::Note(row.key)].map(|item| (item, Some(row.serial)))
    });
    let write = cx.model.begin(Some(&table), back);
    let history = cx
        .admin(cx.primary(), &["history", &name, "--json"])
        .await?
        .json()?;
    let events = elements(&history["history"]["events"]).iter();
    let ids: Vec<&str> = events.filter_map(|it| it["delete_id"].as_str()).collect();
    ensure!(
        cx.is_in_window(&table, began),
        "a part of the delete may be gone"
    );
    let undoing = async {
        ids.first().context("the history shows no delete")?;
        for &id in &ids {
            let args = ["restore", "rows", &name, "--undo-delete", id];
            cx.admin(cx.primary(), &args).await?.success()?;
        }
        anyhow::Ok(())
    };
    let writing = async {
        cx.sleep(0..200).await;
        client.write_keys(&table, &[3]).await
    };
    let (undone, written) = tokio::join!(Box::pin(undoing), Box::pin(writing));
    let is_due = cx.must_primary_serve_since(began) && cx.is_in_window(&table, began);
    cx.require_if(is_due, Invariant::Copies, undone)?;
    written?;
    cx.verify(
        Invariant::Copies,
        cx.model.end(write, Outcome::Acknowledged),
    );
    let rows = cx.read_restored(&table.database, &name, began).await?;
    ensure!(
        !cx.model.has_loss(began, now()),
        "a failover may have lost the undo"
    );
    cx.verify(
        Invariant::Copies,
        cx.model
            .check_rows(&table, &rows, &View::between(now(), now())),
    );
    cx.drop_copy(&table.database, &name).await
}
