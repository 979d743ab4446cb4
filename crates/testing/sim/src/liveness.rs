//! The final checks of a run: once the faults have ended, all data is there and everything works
//! again.

use std::{path::Path, time::Duration};

use anyhow::{Context as _, ensure};
use holdfast_proto::milvus::milvus::DescribeCollectionResponse;

use crate::{
    Client, ConsistencyLevel, Context, Done, Invariant, Node, Site,
    model::{Table, View},
    now,
};

/// The time in which servers must be ready, and take reads and writes.
pub(crate) const RESUME_WITHIN: Duration = Duration::from_secs(60);
/// The time in which jobs must end, memory must be released, and garbage must go.
const FINISH_WITHIN: Duration = Duration::from_secs(120);

pub(crate) async fn check(cx: &Context) -> Done {
    let ended = now();
    let mut sites = cx.sites();
    sites.retain(|site| site.takes_clients.get());
    for site in &sites {
        cx.retry(RESUME_WITHIN, async || site.ready().await)
            .await
            .context("a server is not ready")?;
    }
    for site in &sites {
        cx.retry(FINISH_WITHIN, async || jobs_have_ended(cx, site).await)
            .await
            .context("jobs do not end")?;
    }
    // A proxy that has a new collection has all definitions from before it.
    let created = cx.retry(RESUME_WITHIN, async || {
        cx.client()?.create_table("default").await
    });
    let last = created.await.context("no collection can be created")?;
    let proxies = sites.iter().flat_map(|site| site.with_role("proxy"));
    let clients: Vec<Client> = proxies.map(|proxy| Client::new(cx, &proxy)).collect();
    for client in &clients {
        let resumed = cx.retry(RESUME_WITHIN, async || {
            client.write(&last).await?;
            client.check_table(&last).await
        });
        resumed
            .await
            .with_context(|| format!("{} does not serve a new collection", client.node.name))?;
    }
    for table in cx.model.tables() {
        let checked = cx.retry(RESUME_WITHIN, async || {
            check_table(cx, &clients, &table, ended).await
        });
        checked
            .await
            .with_context(|| format!("{table} can't be used"))?;
    }
    for client in &clients {
        let view = View::between(ended, now());
        cx.retry(RESUME_WITHIN, async || client.check_databases(&view).await)
            .await?;
        cx.retry(RESUME_WITHIN, async || client.check_users(&view).await)
            .await?;
    }
    for node in sites.iter().flat_map(|site| &site.nodes) {
        cx.retry(FINISH_WITHIN, async || memory_is_released(node).await)
            .await?;
    }
    if cx.layout.settings.duration("recovery.window").is_zero() {
        let id = cx
            .retry(RESUME_WITHIN, async || {
                make_garbage(&cx.client()?, &last).await
            })
            .await?;
        for site in &sites {
            cx.retry(FINISH_WITHIN, async || garbage_is_gone(site, id))
                .await?;
        }
    }
    Ok(())
}

async fn check_table(cx: &Context, clients: &[Client], table: &Table, ended: Duration) -> Done {
    let any = cx.pick(clients)?;
    if !any.locate(table).await? {
        let published = table.published.get().unwrap_or(table.created);
        ensure!(cx.model.has_loss(table.created, published), "it is gone");
        table.is_retired.set(true);
        return Ok(());
    }
    any.load(&table.database, &table.name()).await?;
    let released = table.released.take();
    let began = now();
    let read = any
        .read_all(&table.database, &table.name(), ConsistencyLevel::Strong)
        .await;
    let checked = read.map(|rows| {
        cx.model
            .check_each_namespace(table, &rows, &View::strong(began, now()))
    });
    table.released.replace(released);
    cx.verify(Invariant::Durability, checked?);
    any.check_count_and_search(table).await?;
    any.write(table).await?;
    for client in clients {
        client.check_table(table).await?;
        client
            .check_definition(table, &table.name(), &View::between(ended, now()))
            .await?;
    }
    Ok(())
}

async fn jobs_have_ended(cx: &Context, site: &Site) -> Done {
    let listed: holdfast_proto::admin::JobList =
        cx.client_at(site.index)?.admin("Jobs/List", ()).await?;
    for job in listed.jobs {
        ensure!(
            !matches!(&*job.state, "pending" | "running"),
            "{} has {job:?}",
            site.name
        );
    }
    Ok(())
}

async fn memory_is_released(node: &Node) -> Done {
    let (_, metrics) = node.http("GET", "/metrics", "").await?;
    for kind in ["incoming", "query", "build"] {
        let series = format!("holdfast_runtime_memory_bytes{{kind=\"{kind}\"}} ");
        let bytes = metrics.lines().find_map(|line| line.strip_prefix(&series));
        // A log-node alone has no memory budget.
        let is_released = bytes.map_or(node.roles == "log-node", |bytes| bytes == "0");
        ensure!(
            is_released,
            "{} keeps {bytes:?} bytes of {kind} memory reserved",
            node.name
        );
    }
    Ok(())
}

/// Flushes a collection and drops it. Returns its id.
async fn make_garbage(client: &Client, table: &Table) -> anyhow::Result<i64> {
    let request = request!(DescribeCollectionRequest for table {});
    let described: DescribeCollectionResponse = client.call("DescribeCollection", request).await?;
    client.flush(table).await?;
    client.drop_table(table).await?;
    Ok(described.collection_id)
}

fn garbage_is_gone(site: &Site, collection: i64) -> Done {
    let prefix = format!("data/{collection}/");
    let is_left = match &site.bucket {
        Some(bucket) => !bucket.mock.list(&prefix).is_empty(),
        None => has_files(&site.nodes[0].data_dir().join("objects").join(&prefix)),
    };
    ensure!(
        !is_left,
        "{} keeps {prefix} of a dropped collection",
        site.name
    );
    Ok(())
}

fn has_files(path: &Path) -> bool {
    let mut entries = path.read_dir().into_iter().flatten().flatten();
    path.is_file() || entries.any(|entry| has_files(&entry.path()))
}
