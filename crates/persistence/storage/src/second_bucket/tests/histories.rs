//! A server goes back to a snapshot: which buckets it continues, and how a refusal ends.

use holdfast_meta::Versioned;
use holdfast_proto::persisted::mirror::{Label, Lineage};
use prost::Message;

use super::*;

/// The disk of a server at one moment.
struct Snapshot {
    keys: Vec<Versioned>,
    first: Arc<FaultyStore>,
    last: u64,
    epoch: u64,
}

/// Returns a bucket with the objects in a folder of `from`.
async fn copy_of(from: &FaultyStore, folder: &str) -> Arc<FaultyStore> {
    let copy = bucket();
    for ObjectMeta { location, .. } in objects(from, folder).await {
        let bytes = from.get(&location).await.unwrap().bytes().await.unwrap();
        let name = Path::from(&location.as_ref()[folder.len()..]);
        copy.put(&name, bytes.into()).await.unwrap();
    }
    copy
}

impl World {
    /// A running server whose second bucket has one record of the returned shard.
    async fn with_one_record() -> (Self, ShardId) {
        let mut world = Self::new("ours", bucket()).await;
        let books = world.create("books").await;
        world.start().await;
        world.write(false).await;
        sleep(A_WHILE).await;
        (world, books)
    }

    async fn take_over(&self) {
        let meta = &*self.parts.meta;
        self.server.epoch.fetch_add(1, Ordering::SeqCst);
        let last = Lsn(self.server.last.load(Ordering::SeqCst));
        if let Some((key, payload)) = start_of_owner(meta, CHANNEL, last).await.unwrap() {
            let value = envelope::seal(&key, &payload);
            let txn = Txn::new().put(key, value);
            meta.txn(txn).await.map(drop).unwrap();
        }
    }

    /// Starts the channel's owner and the coordinator.
    async fn start(&mut self) {
        self.stop().await;
        self.take_over().await;
        self.restart().await;
    }

    async fn snapshot(&self) -> Snapshot {
        Snapshot {
            keys: self.parts.meta.range("").await.unwrap().items,
            first: copy_of(&self.first, "").await,
            last: self.server.last.load(Ordering::SeqCst),
            epoch: self.server.epoch.load(Ordering::SeqCst),
        }
    }

    /// Lets the second bucket catch up, and goes back to a snapshot. Only the channel's owner runs then.
    async fn go_back(mut self, snapshot: Snapshot) -> Self {
        sleep(A_WHILE).await;
        self.stop().await;
        let meta = Arc::new(MemoryStore::new());
        let keys = snapshot.keys.into_iter().map(|it| (it.key, it.value));
        crate::mirror::bootstrap::write(&*meta, keys).await.unwrap();
        let second = Arc::clone(&self.server.second);
        let mut world = Self::over("ours", meta, snapshot.first, second).await;
        world.parts.clock = self.parts.clock;
        world.server.last.store(snapshot.last, Ordering::SeqCst);
        world.server.epoch.store(snapshot.epoch, Ordering::SeqCst);
        world.take_over().await;
        world
    }

    /// Writes so much that no position or revision is behind the bucket's, and deletes the records.
    async fn write_and_trim(&self, shard: ShardId) {
        for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
            self.create(name).await;
            self.write(false).await;
            self.flush(shard).await;
        }
        wipe(&self.first, "archive").await;
    }

    async fn check_refused(&mut self) {
        let before = objects(&self.server.second, "").await;
        self.start().await;
        self.check_problem(RENEW_COMMAND);
        assert!(self.parts.progress.store().await.unwrap().is_none());
        assert_eq!(objects(&self.server.second, "").await, before);
    }

    async fn check_continued(&mut self) {
        self.start().await;
        self.write(false).await;
        sleep(A_WHILE).await;
        assert_eq!(self.status(), Status::default());
        let last = self.server.last.load(Ordering::SeqCst);
        assert_eq!(self.records(last).await, [last]);
    }

    /// Writes the bucket's catalog as a release without labels does.
    async fn copy_as_earlier_release(&mut self) {
        sleep(A_WHILE).await;
        self.stop().await;
        let mut state = State::new(None);
        let present = self.parts.meta.range("").await.unwrap();
        let revision = present.revision;
        state.jump(present, Timestamp::ZERO, Timestamp::ZERO);
        let mut copied = state.complete();
        copied.retain(|it| !keys::is_of_lineage(&it.key));
        let at = Position {
            timeline: 0,
            revision,
        };
        let mirror = Mirror::new(self.second());
        mirror.write_complete(at, copied).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn whatever_a_snapshot_has_lost_stays_in_the_bucket() {
    for lost in ["record", "record of next owner", "schema", "manifest"] {
        for gone in ["nothing", "catalog", label::OBJECT] {
            let (world, books) = World::with_one_record().await;
            let snapshot = world.snapshot().await;
            match lost {
                "schema" => drop(world.create("later").await),
                "manifest" => drop(world.flush(books).await),
                "record" => world.write(false).await,
                _ => {
                    world.take_over().await;
                    world.write(false).await;
                }
            }
            let mut world = world.go_back(snapshot).await;
            wipe(&world.server.second, gone).await;
            world.second().delete_named(gone).await.unwrap();
            world.write_and_trim(books).await;
            world.check_refused().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_copy_with_a_known_label_is_refused_when_it_replaces_the_bucket() {
    let (world, _) = World::with_one_record().await;
    let snapshot = world.snapshot().await;
    world.write(false).await;
    let mut world = world.go_back(snapshot).await;
    let second = Arc::clone(&world.server.second);
    let abandoned = copy_of(&second, "").await;
    wipe(&second, "").await;
    world.check_continued().await;
    let has_own_label = async || {
        let progress = &world.parts.progress;
        let second = world.second();
        progress.has_own_label(&second, &*world.parts.meta).await
    };
    assert!(has_own_label().await.unwrap());

    wipe(&second, "").await;
    for ObjectMeta { location, .. } in objects(&abandoned, "").await {
        let bytes = abandoned.get(&location).await.unwrap().bytes().await;
        second.put(&location, bytes.unwrap().into()).await.unwrap();
    }
    assert!(!has_own_label().await.unwrap());
    let before = objects(&second, "").await;
    world.create("later").await;
    sleep(A_WHILE).await;
    world.check_problem(RENEW_COMMAND);
    assert_eq!(objects(&second, "").await, before);
}

#[tokio::test(start_paused = true)]
async fn a_clone_that_is_in_the_middle_of_its_label_keeps_the_server_from_copying() {
    let (world, books) = World::with_one_record().await;
    // The clone's label is in the catalog, and not yet in the label object.
    let mut of_clone = lineage::read(&*world.parts.meta).await.unwrap();
    lineage::add_label(&mut of_clone, 77, None);
    let change = crate::mirror::KeyChange {
        key: keys::LINEAGE.to_owned(),
        revision: world.parts.meta.range("").await.unwrap().revision + 1,
        value: Some(holdfast_meta::envelope::seal(
            keys::LINEAGE,
            &of_clone.encode_to_vec(),
        )),
    };
    let mirror = Mirror::new(world.second());
    mirror.write_changes(0, None, vec![change]).await.unwrap();

    world.flush(books).await;
    sleep(A_WHILE).await;
    world.check_problem("at the same time");
    world.check_problem(RENEW_COMMAND);
    assert_eq!(objects(&world.server.second, "man").await, []);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_has_lost_nothing_continues_the_bucket() {
    let (mut world, _) = World::with_one_record().await;
    let snapshot = world.snapshot().await;
    for _ in 0..3 {
        world.start().await;
    }
    let mut world = world.go_back(snapshot).await;
    world.check_continued().await;
    // Its revision is below that of the bucket's last catalog.
    world.create("later").await;
    sleep(A_WHILE).await;
    world.stop().await;
    let names = world.bootstrap().await.into_keys();
    assert!(names.eq(["default.books", "default.later"]));
}

#[tokio::test(start_paused = true)]
async fn a_bucket_that_was_away_for_many_starts_is_continued() {
    let (mut world, books) = World::with_one_record().await;
    for _ in 0..40 {
        // The bucket can be read, so each start makes labels that never arrive.
        let faults = std::iter::repeat_n(Some(Fault::Unavailable), 1_000);
        world.server.second.fail_puts(faults);
        world.write(false).await;
        world.start().await;
    }
    world.stop().await;
    world.write_and_trim(books).await;
    world.server.second.clear_puts();
    world.check_continued().await;
}

#[tokio::test(start_paused = true)]
async fn a_bucket_of_an_earlier_release_is_continued_unless_it_is_known_to_differ() {
    for case in ["trimmed", "other record", "marked", "no catalog"] {
        let (mut world, books) = World::with_one_record().await;
        let snapshot = world.snapshot().await;
        world.write(false).await;
        world.copy_as_earlier_release().await;
        let second = world.second();
        match case {
            "other record" => {
                world = world.go_back(snapshot).await;
                world.write(false).await;
                for name in 0..20 {
                    world.create(&format!("c{name}")).await;
                }
            }
            "marked" => {
                let marker = "second-bucket.diverged/0.0.2";
                second.put_named(marker, Bytes::new()).await.unwrap();
            }
            "no catalog" => {
                wipe(&world.server.second, "catalog").await;
                second.delete_named(label::OBJECT).await.unwrap();
            }
            _ => {}
        }
        if case != "other record" {
            world.write_and_trim(books).await;
        }
        if case == "trimmed" {
            world.check_continued().await;
        } else {
            world.check_refused().await;
            // Only the stored refusal is left to tell.
            wipe(&world.first, "archive").await;
            world.check_refused().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_renewal_keeps_the_refused_copy_even_if_it_is_interrupted() {
    let (world, _) = World::with_one_record().await;
    let renew_now = async |world: &World| renew(&*world.parts.meta, world.parts.now()).await;
    let early = renew_now(&world).await.unwrap_err();
    assert!(early.message.contains("is not refused"), "{early}");
    let snapshot = world.snapshot().await;
    world.create("abandoned").await;
    let mut world = world.go_back(snapshot).await;
    world.create("new").await;
    let second = Arc::clone(&world.server.second);
    let foreign = Path::from("backups/nightly");
    second.put(&foreign, "backup".into()).await.unwrap();
    world.check_refused().await;

    second.set_unavailable(true);
    let failed = renew_now(&world).await.unwrap_err();
    assert!(failed.message.contains("tries until it works"), "{failed}");
    world.stop().await;
    second.set_unavailable(false);
    // An attempt has died after deleting a part of what it had copied.
    let known = lineage::read(&*world.parts.meta).await.unwrap();
    let folder = known.refusal.unwrap().folder;
    kept::copy_into(&world.second(), &folder).await.unwrap();
    wipe(&second, "catalog").await;

    world.check_continued().await;
    world.stop().await;
    second.head(&foreign).await.unwrap();
    let kept = World::new("ours", copy_of(&second, &folder).await).await;
    assert_eq!(kept.records(1).await, [1]);
    let names = kept.bootstrap().await.into_keys();
    assert!(names.eq(["default.abandoned", "default.books"]));
    let names = world.bootstrap().await.into_keys();
    assert!(names.eq(["default.books", "default.new"]));
}

#[tokio::test(start_paused = true)]
async fn a_renewal_spares_a_bucket_that_has_become_the_store_of_a_server() {
    let (world, _) = World::with_one_record().await;
    let snapshot = world.snapshot().await;
    world.write(false).await;
    let mut world = world.go_back(snapshot).await;
    world.check_refused().await;
    world.bootstrap().await;
    let before = objects(&world.server.second, "").await;
    let renewing = renew(&*world.parts.meta, world.parts.now());
    let failed = renewing.await.unwrap_err();
    assert!(failed.message.contains("bootstrapped from it"), "{failed}");
    assert_eq!(objects(&world.server.second, "").await, before);
}

#[tokio::test(start_paused = true)]
async fn labels_and_starts_keep_their_bytes() {
    let world = World::new("ours", bucket()).await;
    let session = world.session(State::new(None));
    session.label().await.unwrap();
    let label = b"\x09\x01\0\0\0\0\0\0\0\x10\x01";
    let object = session.second.get_named(label::OBJECT).await.unwrap();
    assert_eq!(object, crate::envelope::seal(*b"HFST", 1, label));
    let labels = vec![Label::decode(&label[..]).unwrap()];
    let expect = Lineage {
        labels,
        ..Lineage::default()
    };
    assert_eq!(
        expect.encode_to_vec(),
        [&b"\x0a\x0b"[..], &label[..]].concat()
    );
    assert_eq!(lineage::read(&*world.parts.meta).await.unwrap(), expect);
    let start = start_of_owner(&*world.parts.meta, CHANNEL, Lsn(7)).await;
    let (key, payload) = start.unwrap().unwrap();
    assert_eq!(key, "channel/00000000000000000000/starts");
    assert_eq!(payload, b"\x0a\x04\x08\x01\x10\x07");
}
