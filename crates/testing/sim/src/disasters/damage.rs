//! Damages stored objects. Reads may fail meanwhile but are never wrong, and a command that verifies
//! a file succeeds only if that is intact.

use bytes::Bytes;

use super::{gaps, objects::Objects};
use crate::{Context, Done, Invariant, Operation, now};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Fault, 15, damage_object, calls: &["Cluster/ScrubStore"], events: &["damage is repaired"]),
    operation!(Admin, 4, scrub, events: &["a deletion is checked"]),
];

/// Deletes an object, cuts it short, or flips a bit. Returns its name and its former bytes.
pub(super) fn damage(cx: &Context, store: &Objects) -> anyhow::Result<(String, Bytes)> {
    let names = store.list();
    let folders = [
        "data/", "data/", "data/", "idx/", "del/", "man/", "history/", "history/", "archive/",
    ];
    let folder = cx.pick(
        folders
            .into_iter()
            .filter(|folder| names.iter().any(|name| name.starts_with(folder))),
    )?;
    let in_folder = |name: &String| name.starts_with(folder) && !name.ends_with("/dropped");
    let name = cx.pick(store.live().into_keys().filter(in_folder));
    let name = name.or_else(|_| cx.pick(names.into_iter().filter(in_folder)))?;
    let original = store.get(&name).unwrap_or_default();
    anyhow::ensure!(!original.is_empty(), "{name} is empty");
    let mut bytes = original.to_vec();
    let at = cx.range(0..original.len());
    bytes[at] ^= 1;
    let (what, bytes) = cx.pick([
        ("deletes", None),
        ("truncates", Some(original.slice(..at))),
        ("flips a bit of", Some(bytes.into())),
    ])?;
    cx.note(format_args!("{what} {name}"));
    store.set(&name, bytes)?;
    Ok((name, original))
}

/// Flushes twice, because a file counts as needed only when two manifests name it.
async fn make_files(cx: &Context) -> Done {
    let _shared = cx.clients.try_read()?;
    let client = cx.client()?;
    let table = cx.table()?;
    for _ in 0..2 {
        client.write(&table).await?;
        client.flush(&table).await?;
    }
    // Other sites and second buckets get the files a little later.
    cx.sleep(500..2000).await;
    Ok(())
}

async fn damage_object(cx: Context) -> Done {
    let _incident = cx.begin_incident().await?;
    let site = cx.pick(cx.sites())?;
    let began = now();
    let first = Objects::first(&site);
    let second = Objects::second(&site);
    if first.live().is_empty() {
        // If no new files can be made, there are other objects to damage.
        drop(Box::pin(make_files(&cx)).await);
    }
    let is_second = second.is_some() && cx.chance(0.3);
    let store = second.as_ref().filter(|_| is_second).unwrap_or(&first);
    cx.note(format_args!(
        "at {}, in its {} store",
        site.name,
        if is_second { "second" } else { "first" }
    ));
    let (name, original) = damage(&cx, store)?;
    let is_intact = |store: &Objects| store.get(&name).as_ref() == Some(&original);
    let has_copy = is_intact(&first) || second.as_ref().is_some_and(is_intact);

    cx.provoke(&[
        "read_past",
        "export_past",
        "restore_beside",
        "branch",
        "create_backup",
        "compact",
    ])
    .await?;
    let repair = ["store", "scrub", "--repair", "--local"];
    let backup = cx.new_name("backup");
    let args: &[&str] = match site.index == cx.primary() {
        _ if is_second || cx.has_homes() || cx.chance(0.4) => &repair,
        true => &["backup", "create", &backup],
        false => &["region", "switchover"],
    };
    let done = cx
        .admin(site.index, args)
        .await
        .and_then(|output| output.success());
    if is_intact(store) {
        cx.count("damage is repaired");
        return Ok(());
    }
    // A backup needs no deleted rows, and no deletes that it has applied.
    let is_verified = if args[0] == "backup" {
        store
            .backed_up()
            .get(&name)
            .is_some_and(|it| it.contains(&backup))
    } else {
        true
    };
    if is_verified
        && store.live().contains_key(&name)
        && cx.is_only_fault_since(began)
        && (done.is_ok() || has_copy)
    {
        cx.violation(
            Invariant::Copies,
            format_args!("{name} is still damaged after {args:?}, which ended with {done:?}"),
        );
    }
    // Put the object back, like an operator who has another copy. History that a scrub has given up
    // meanwhile stays gone.
    if name.starts_with("history/") || name.starts_with("archive/") {
        cx.disasters.past.is_shortened.set(true);
    }
    Ok(store.set(&name, Some(original))?)
}

/// Checks that a scrub reports no false damage, whatever is written and deleted meanwhile.
async fn scrub(cx: Context) -> Done {
    let began = now();
    let done = gaps::scrub(&cx, &cx.client()?.node).await;
    cx.require_if(cx.is_undisturbed_since(began), Invariant::Garbage, done)
}
