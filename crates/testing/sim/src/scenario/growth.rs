//! Namespaces and division by vector on encrypted servers. The fixed seeds draw neither.

use anyhow::{Context as _, ensure};

use crate::{Context, Done, Encryption, Layout, Scenario, Shape, liveness::RESUME_WITHIN, rows};

pub(super) const SCENARIOS: &[Scenario] = &[
    scenario!(a_namespace_is_dropped_and_restored_alone, || Layout {
        namespaces: true,
        ..divided_and_encrypted()
    }),
    scenario!(
        searches_of_a_divided_shard_stay_complete,
        divided_and_encrypted
    ),
];

fn divided_and_encrypted() -> Layout {
    Layout {
        encryption: Encryption::Always,
        ..Layout::of(&[Shape::Folder]).with_division()
    }
}

async fn a_namespace_is_dropped_and_restored_alone(cx: Context) -> Done {
    let table = cx.table()?;
    run_until(&cx, "list_namespaces", "division by namespace").await?;
    run_all(&cx, &["create_backup", "import", "drop_namespace"]).await?;
    for (id, restore) in [
        (1, "restore_namespace"),
        (2, "restore_namespace_from_backup"),
    ] {
        // Whichever namespace is restored, it has a deleted, a changed and an added row.
        for number in rows::NAMESPACES {
            let keys = rows::keys_in(number, [id, id + 10, id + 25]);
            cx.client()?.delete_keys(&table, &keys[..1]).await?;
            cx.client()?.write_keys(&table, &keys[1..]).await?;
        }
        run_all(&cx, &[restore]).await?;
    }
    run_until(&cx, "follow_changes", "changes of a namespace").await?;
    run_all(&cx, &["crash", "erase"]).await
}

async fn searches_of_a_divided_shard_stay_complete(cx: Context) -> Done {
    // The first iterator is open while the shard is divided.
    run_until(&cx, "search_in_pages", "division by vector").await?;
    run_all(&cx, &["upsert", "delete", "crash", "search_in_pages"]).await?;
    // The last merges wait for ten scheduling intervals.
    cx.sleep(7000..7100).await;
    let all = segments_visited_by(&cx, "search").await?;
    let mut fewest = u64::MAX;
    for _ in 0..8 {
        cx.run("search_nearest").await?;
        cx.run("search_range").await?;
        fewest = fewest.min(segments_visited_by(&cx, "search_roughly").await?);
    }
    cx.note(format_args!(
        "a search has visited {fewest} of {all} segments"
    ));
    ensure!(all > 16 && fewest < all, "no search has skipped a segment");
    Ok(())
}

async fn segments_visited_by(cx: &Context, name: &str) -> anyhow::Result<u64> {
    let visited = async || {
        let (_, metrics) = cx.client()?.node.http("GET", "/metrics", "").await?;
        let series = "holdfast_query_node_searched_segments_total ";
        let count = metrics.lines().find_map(|line| line.strip_prefix(series));
        anyhow::Ok(count.context("no segment was searched")?.parse::<u64>()?)
    };
    let before = visited().await?;
    cx.run(name).await?;
    Ok(visited().await? - before)
}

/// Repeats an operation until an event has happened.
async fn run_until(cx: &Context, name: &str, event: &str) -> Done {
    let has_happened = async || {
        cx.run(name).await?;
        ensure!(cx.history.has_counted(event), "never happened: {event}");
        Ok(())
    };
    cx.retry(5 * RESUME_WITHIN, has_happened).await
}

/// Repeats each operation until it gets through.
async fn run_all(cx: &Context, names: &[&'static str]) -> Done {
    for &name in names {
        let done = cx.retry(RESUME_WITHIN, async || cx.run(name).await);
        done.await.context(name)?;
    }
    Ok(())
}
