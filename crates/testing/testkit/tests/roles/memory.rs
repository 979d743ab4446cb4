//! Memory is accounted for while it is held, and released afterwards.

use std::{sync::Arc, time::Duration};

use holdfast_runtime::MemoryKind;
use holdfast_testkit::{
    Rig, Settings,
    rows::{self, map, rows_of},
    until,
};
use holdfast_types::{Code, DataType, Timestamp};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletes_are_accounted_for_on_both_roles_until_they_are_merged_away() {
    let rig = Rig::new(Settings::default()).await;
    rig.put(&rows_of(0..2_000, 1), 1, false).await.unwrap();
    rig.flush().await.unwrap();
    until("the rows are given back", async || {
        rig.budget.used(MemoryKind::Growing) == 0
    })
    .await;
    assert_eq!(rig.strong().await.1.len(), 2_000);
    let bare = rig.budget.used(MemoryKind::Sealed);
    rig.delete(&(0..1_000).collect::<Vec<_>>()).await.unwrap();
    let keys = rig.budget.used(MemoryKind::Growing);
    assert!((8_000..8_500).contains(&keys), "{keys}");
    // A strong read waits until the deletes are applied.
    assert_eq!(rig.strong().await.1.len(), 1_000);
    let deleted = rig.budget.used(MemoryKind::Sealed);
    assert!(deleted > bare + 1_000 * 26, "{bare} became {deleted}");
    rig.flush().await.unwrap();
    assert_eq!(rig.budget.used(MemoryKind::Growing), 0);
    let (now, _) = rig.strong().await;
    rig.compact(now).await.unwrap();
    until("what was deleted is forgotten", async || {
        rig.strong().await.1.len() == 1_000 && rig.budget.used(MemoryKind::Sealed) <= bare
    })
    .await;
    assert_eq!(rig.budget.used(MemoryKind::Build), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_rows_are_replayed_beyond_the_memory_budget_and_new_writes_wait() {
    let mut settings = Settings::default();
    settings.stream.memory_wait_max = Duration::from_millis(50);
    // Nothing is flushed automatically until memory is short.
    let mut rig = Rig::new(settings).await;
    for number in 1..=20 {
        let keys = number * 1_000..(number + 1) * 1_000;
        rig.put(&rows_of(keys, number), 1, false).await.unwrap();
    }
    let expected = rig.strong().await.1;
    assert_eq!(expected.len(), 20_000);
    let held = rig.budget.used(MemoryKind::Growing);
    rig.settings.budget = held;
    rig.crash().await;
    assert!(rig.budget.limit(MemoryKind::Growing) < held);
    assert_eq!(rig.strong().await.1, expected);
    until("a write is taken", async || {
        match rig.put(&[(1, 1)], 1, false).await {
            Ok(_) => true,
            Err(failure) => {
                assert_eq!(failure.code, Code::QuotaExceeded, "{failure}");
                false
            }
        }
    })
    .await;
    let mut expected = expected;
    expected.extend(map(&[(1, 1)]));
    assert_eq!(rig.strong().await.1, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_refused_while_all_memory_is_taken_and_accepted_afterwards() {
    let mut settings = Settings::default();
    settings.stream.memory_wait_max = Duration::from_millis(50);
    let rig = Rig::new(settings).await;
    rig.put(&rows_of(0..10, 1), 1, false).await.unwrap();
    let all = rig.budget.charge(MemoryKind::Sealed, rig.budget.total());
    let refused = rig.put(&rows_of(10..20, 1), 1, false).await.unwrap_err();
    assert_eq!(refused.code, Code::QuotaExceeded, "{refused}");
    assert_eq!(rig.strong().await.1, map(&rows_of(0..10, 1)));
    // What frees memory must still work.
    rig.flush().await.unwrap();
    rig.compact(Timestamp::ZERO).await.unwrap();
    drop(all);
    rig.put(&rows_of(10..20, 1), 1, false).await.unwrap();
    assert_eq!(rig.strong().await.1, map(&rows_of(0..20, 1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletes_that_fill_the_memory_can_still_be_merged_away() {
    let mut settings = Settings::default();
    settings.stream.memory_wait_max = Duration::from_millis(50);
    let mut rig = Rig::new(settings).await;
    rig.put(&rows_of(0..20_000, 1), 1, false).await.unwrap();
    rig.flush().await.unwrap();
    rig.delete(&(0..19_000).collect::<Vec<_>>()).await.unwrap();
    rig.flush().await.unwrap();
    let (now, rows) = rig.strong().await;
    assert_eq!(rows.len(), 1_000);
    // The budget is as much as the deletes take, of which the merge needs half.
    let segment = rig.newest().await[0].segments[0].bytes;
    let deletes = rig.budget.used(MemoryKind::Sealed);
    rig.settings.budget = deletes.max(2 * segment);
    rig.crash().await;
    assert_eq!(rig.strong().await.1, rows);
    let held = rig.budget.charge(MemoryKind::Sealed, rig.budget.total());
    rig.compact(now).await.unwrap();
    drop(held);
    until("writes are taken", async || {
        rig.put(&[(1, 2)], 1, false).await.is_ok()
    })
    .await;
    let mut rows = rows;
    rows.insert(1, 2);
    assert_eq!(rig.strong().await.1, rows);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_of_short_texts_needs_little_memory() {
    let mut rig = Rig::new(Settings::default()).await;
    let changed = rig.catalog.update_collection(rig.collection, None, |meta| {
        let mut meta = meta.clone();
        let schema = Arc::make_mut(&mut meta.schema);
        let field = schema.fields.iter_mut().find(|f| f.id == rows::TEXT);
        let field = field.unwrap();
        field.data_type = DataType::Text;
        field.max_length = None;
        schema.version += 1;
        Ok(meta)
    });
    changed.await.unwrap();
    rig.crash().await;
    let all = rows_of(0..20, 1);
    rig.put(&all[..10], 1, false).await.unwrap();
    rig.flush().await.unwrap();
    rig.put(&all[10..], 1, false).await.unwrap();
    assert_eq!(rig.strong().await.1, map(&all));
    // Leave less memory than a read assumes for text of unknown size.
    let kind = MemoryKind::Query;
    let _taken = rig
        .budget
        .charge(kind, rig.budget.available(kind) - (1 << 20));
    assert_eq!(rig.strong().await.1, map(&all));
}
