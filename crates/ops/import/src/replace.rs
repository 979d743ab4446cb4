//! Replaces a collection: the rows go into a new one, which takes the name of the old one when it has
//! them all. As after a restore in place, the old one is kept under another name, but it is not
//! loaded.

mod inherited;
mod late_writes;
mod losses;
mod superseded;

use anyhow::{Context, bail};
use holdfast_client::{
    described, request,
    server::{Collection, Refused},
};
use holdfast_proto::{
    kv::{REPLACES, REPLACES_AND_KEEPS},
    milvus::{
        common::{MsgBase, Status},
        milvus::RenameCollectionRequest,
    },
};
use holdfast_types::shell::operand;
use tokio::runtime::Handle;

use self::late_writes::LateWrites;
use crate::{
    Report,
    collection::{self, Existing, ExportedIndex},
    steps::Import,
};

/// What an older server answers if it takes the request for a plain rename.
const NAME_IS_TAKEN: &str = "duplicated new collection name";
/// What such a server answers if both names are the same.
const NAMES_ARE_SAME: &str = "name should be different";

/// The collection that is replaced.
pub(crate) struct Replaced<'a> {
    at: Collection<'a>,
    pub(crate) old: &'a Existing,
    indexes: Vec<ExportedIndex>,
    /// The collection that the previous replacement has kept, and this one drops.
    superseded: Option<String>,
}

pub(crate) fn run(
    import: &Import<'_>,
    at: Collection<'_>,
    old: &Existing,
) -> anyhow::Result<Report> {
    let runtime = Handle::current();
    // The user may have given an alias.
    let at = Collection {
        name: &old.name,
        ..at
    };
    let name = format!("replacement_of_{}", old.id);
    let new = Collection { name: &name, ..at };
    let is_dry_run = import.options.dry_run;
    let keeps = !import.options.drop_replaced;
    if keeps && !is_dry_run {
        runtime.block_on(check_server(at))?;
    }
    let indexes = runtime.block_on(indexes_of(at))?;
    let superseded = runtime.block_on(superseded::find(at, old))?;
    let replaced = Replaced {
        at,
        old,
        indexes,
        superseded,
    };
    // An interrupted attempt may have had other files.
    if !is_dry_run && runtime.block_on(collection::find(new))?.is_some() {
        runtime.block_on(at.server.call(request!(DropCollectionRequest, new)))?;
    }
    let late_writes = runtime.block_on(LateWrites::begin(at))?;
    let mut report = import.fill(new, None, Some(&replaced))?;
    if let Some(refused) = report.refused.describe() {
        bail!("nothing was replaced, because rows would be lost: {refused}");
    }
    at.name.clone_into(&mut report.plan.collection);
    if is_dry_run {
        return Ok(report);
    }
    let full_name = |name: &str| operand(&format!("{}.{name}", at.server.database));
    let exchanging = async {
        collection::check_same(at, old.id).await?;
        let mut keeps = keeps;
        if !keeps {
            let (are_found, note) = late_writes.find(at).await?;
            // A drop would take the only copy of those writes.
            keeps = are_found && check_server(at).await.is_ok();
            report.plan.notes.extend(note.filter(|_| !keeps));
        }
        let mut notes = Vec::new();
        // This comes first, because after the exchange no repeated import would find that collection.
        if replaced.superseded.is_some()
            && let Some(name) = &superseded::find(at, old).await?
        {
            let copy = Collection { name, ..at };
            if let Err(refused) = at.server.ask(request!(DropCollectionRequest, copy)).await? {
                notes.push(format!("{name} stays, because {refused}."));
            }
        }
        if keeps {
            let kept = exchange_and_keep(new, at).await?;
            let (_, note) = late_writes.find(Collection { name: &kept, ..at }).await?;
            report.plan.notes.extend(note);
            notes.push(format!(
                "The earlier collection is kept as {kept} until the next replacement. `{}` brings it back, and `{}` frees its space.",
                import
                    .commands
                    .line(format!("restore undo {}", full_name(at.name))),
                import.commands.line(format!("drop {}", full_name(&kept)))
            ));
            return anyhow::Ok(notes);
        }
        notes.extend(exchange_and_drop(new, at).await?);
        let undo = format!(
            "restore dropped {} --as replaced_{}",
            full_name(at.name),
            old.id
        );
        notes.push(format!(
            "The earlier collection is dropped. Within the recovery window, `{}` brings it back.",
            import.commands.line(undo)
        ));
        Ok(notes)
    };
    let notes = runtime.block_on(exchanging).with_context(|| {
        format!(
            "the rows are stored, but the collection {name} has not fully taken the place of {}",
            at.name
        )
    })?;
    report.plan.notes.extend(notes);
    Ok(report)
}

async fn indexes_of(at: Collection<'_>) -> anyhow::Result<Vec<ExportedIndex>> {
    let indexes = described::indexes(at).await?.into_iter().map(|index| {
        // This one says how the index is built so far, and is not part of its definition.
        let params = index.params.into_iter().filter(|it| it.key != "served_by");
        let params = params.map(|it| (it.key, it.value)).collect();
        (index.index_name, index.field_name, params)
    });
    Ok(indexes.collect())
}

/// Refuses a server that can't keep a replaced collection, and a user who may not replace this one,
/// before any row is stored or embedded.
async fn check_server(at: Collection<'_>) -> anyhow::Result<()> {
    match complete(at).await? {
        Ok(_) => Ok(()),
        Err(refused) if is_too_old(&refused) => bail!(
            "this server can't keep a replaced collection, as 0.7.0 and later do: upgrade it, or add --drop-replaced, which drops {} with its snapshots",
            at.name
        ),
        Err(refused) => Err(refused.into()),
    }
}

/// Has the server complete the last replacement of a collection, if that was interrupted.
async fn complete(at: Collection<'_>) -> anyhow::Result<Result<Status, Refused>> {
    let request = rename(at, at, Some(REPLACES_AND_KEEPS));
    Ok(at.server.ask(request).await?)
}

fn is_too_old(refused: &Refused) -> bool {
    refused.words_of_older_server().contains(NAMES_ARE_SAME)
}

/// Puts `new` in the place of `old`, and returns the name under which that is kept.
async fn exchange_and_keep(new: Collection<'_>, old: Collection<'_>) -> anyhow::Result<String> {
    let id = id_of(new).await?.context("it was dropped meanwhile")?;
    let request = rename(new, old, Some(REPLACES_AND_KEEPS));
    let mut status = match new.server.ask(request).await? {
        Ok(status) => status,
        // The first answer was lost, or the server was interrupted after it had moved the names.
        Err(_) if id_of(old).await? == Some(id) => complete(old).await??,
        Err(refused) => return Err(refused.into()),
    };
    let kept = status.extra_info.remove(REPLACES_AND_KEEPS);
    kept.context("somebody has dropped or restored the earlier collection meanwhile")
}

/// Puts `new` in the place of `old`, which is dropped. Returns a note if the server could not do that
/// at one moment.
async fn exchange_and_drop(
    new: Collection<'_>,
    old: Collection<'_>,
) -> anyhow::Result<Option<String>> {
    let server = new.server;
    let id = id_of(new).await?.context("it was dropped meanwhile")?;
    let Err(refused) = server.ask(rename(new, old, Some(REPLACES))).await? else {
        return Ok(None);
    };
    match id_of(old).await? {
        // The call was repeated because its first answer was lost.
        Some(holder) if holder == id => match complete(old).await? {
            Err(refused) if !is_too_old(&refused) => Err(refused.into()),
            Ok(_) | Err(_) => Ok(None),
        },
        // The old collection was dropped meanwhile.
        None => server.call(rename(new, old, None)).await.map(|_| None),
        Some(_) if refused.words_of_older_server().contains(NAME_IS_TAKEN) => {
            server.call(request!(DropCollectionRequest, old)).await?;
            server.call(rename(new, old, None)).await?;
            Ok(Some("This server can't exchange two collections, so the name was missing for a moment. Holdfast 0.6.0 and later can.".to_owned()))
        }
        Some(_) => Err(refused.into()),
    }
}

async fn id_of(at: Collection<'_>) -> anyhow::Result<Option<i64>> {
    Ok(collection::find(at).await?.map(|it| it.id))
}

/// The request that renames a collection, with the property that makes it a replacement.
fn rename(
    from: Collection<'_>,
    to: Collection<'_>,
    property: Option<&str>,
) -> RenameCollectionRequest {
    RenameCollectionRequest {
        base: property.map(|key| MsgBase {
            properties: [(key.to_owned(), "true".to_owned())].into(),
            ..MsgBase::default()
        }),
        db_name: from.server.database.clone(),
        old_name: from.name.to_owned(),
        new_name: to.name.to_owned(),
        ..Default::default()
    }
}
