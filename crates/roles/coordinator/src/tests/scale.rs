//! A collection with as many segments as ten billion vectors have, and the steps that place and plan
//! them.
//!
//! The test counts what each step produces. `benches/scale.py` runs one step at a time, and counts
//! its machine instructions.

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use holdfast_node_api::{
    coordinator::CreateCollection,
    placement::{Candidate, Choice, Placement, SegmentFilter, Selections},
};
use holdfast_storage::{
    CommitError, Manifest, NextManifest, SegmentEntry, encode_manifest,
    gc::{self, AgedObject, Condemned, Evidence},
};
use holdfast_types::{ShardId, Timestamp};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    fixtures,
    world::{World, new, on},
};
use crate::index_jobs;

const SHARDS: u32 = 16;
/// A row with 768 dimensions.
const ROW_BYTES: u64 = 3_100;
/// What one query-node serves: about 500 GB.
const SEGMENTS_PER_NODE: usize = 120;
const SEARCHES: usize = 1_000;
const COMMITS: usize = 60;
const STEPS: [&str; 8] = [
    "placement",
    "routing",
    "merges",
    "forced",
    "indexes",
    "commit",
    "garbage",
    "planning",
];

struct Simulation {
    world: World,
    manifests: Vec<Arc<Manifest>>,
}

impl Simulation {
    /// Most segments are large, some full, a few small. One in ten lacks its index.
    async fn new(segments: usize) -> Self {
        let world = World::new().await;
        let create = CreateCollection {
            shards: SHARDS,
            ..new("c", fixtures::schema())
        };
        world.service.create_collection(create).await.unwrap();
        let hnsw = [("index_type", "HNSW"), ("metric_type", "L2")];
        world.index("vec", &hnsw).await.unwrap();
        let meta = world.c();
        let mut rng = StdRng::seed_from_u64(7);
        let shards: Vec<ShardId> = meta.shard_ids().collect();
        let mut entries = vec![Vec::new(); shards.len()];
        for number in 0..segments {
            let at = number % shards.len();
            let id = 1_000_000 + number as i64;
            let mut entry = fixtures::segment(shards[at], meta.partitions[0].id, id);
            let mebibytes: u64 = match number % 7 {
                0 => rng.random_range(64..256),
                1 | 2 => rng.random_range(256..512),
                _ => rng.random_range(3_072..4_096),
            };
            entry.bytes = mebibytes << 20;
            entry.rows = (mebibytes << 20) / ROW_BYTES;
            if number % 10 != 0 {
                let index = fixtures::index_entry(shards[at], entry.id, meta.indexes[0].id);
                entry.indexes.push(index);
            }
            entries[at].push(entry);
        }
        let mut manifests = Vec::new();
        for (shard, entries) in shards.into_iter().zip(entries) {
            manifests.push(commit(&world, shard, entries).await);
        }
        Self { world, manifests }
    }

    fn segments(&self) -> impl Iterator<Item = &SegmentEntry> {
        self.manifests.iter().flat_map(|m| &m.segments)
    }

    /// Runs a step, and returns how much it has produced.
    async fn run(&self, step: &str) -> usize {
        let service = &self.world.service;
        let meta = self.world.c();
        match step {
            "placement" => {
                let placement = self.placement();
                let own = placement.of_node("query-0");
                self.segments().filter(|s| own.holds(s.id)).count()
            }
            "routing" => self.route(),
            "planning" => self.plan_after_commits().await,
            "merges" => usize::from(service.plan_merge().await),
            "forced" => {
                let id = service.compact(&on("c"), true).await.unwrap();
                service.compaction_progress(id).await.unwrap().plans.len()
            }
            "indexes" => {
                service.index_progress(&on("c"), None).await.unwrap();
                index_jobs::missing(&meta, &self.manifests, Some(1)).len()
            }
            "commit" => {
                let shard = self.manifests[0].shard;
                let entry = fixtures::segment(shard, meta.partitions[0].id, 999_999);
                encode_manifest(&*commit(&self.world, shard, vec![entry]).await).len()
            }
            "garbage" => {
                service.collect_garbage().await.unwrap();
                self.condemn()
            }
            _ => 0,
        }
    }

    /// Returns how many segments the merge loop examines over many commits.
    async fn plan_after_commits(&self) -> usize {
        let service = &self.world.service;
        let id = self.world.c().id;
        let work = &service.merge_work;
        let period = Duration::from_secs(86_400);
        let mut looked_at = 0;
        for _ in 0..COMMITS {
            work.announce_commit(id);
            let woken = work.wait(&self.world.catalog, period).now_or_never();
            if woken.is_some() {
                service.plan_merge().await;
                looked_at += self.segments().count();
            }
        }
        looked_at
    }

    /// A cluster that has grown with the collection.
    fn placement(&self) -> Placement {
        let nodes = self.segments().count().div_ceil(SEGMENTS_PER_NODE).max(2);
        let candidates = (0..nodes).map(|number| Candidate {
            node: format!("query-{number}").into(),
            zone: format!("zone-{}", number % 3).into(),
            weight: 1.0,
        });
        Placement {
            candidates: candidates.collect(),
            copies: 1,
            placed: Arc::default(),
        }
    }

    /// Returns how many segments one query-node examines over many searches. The first search with
    /// each filter examines all.
    fn route(&self) -> usize {
        let filter = SegmentFilter {
            choices: vec![Choice {
                placement: self.placement(),
                turn: 0,
                chosen: "query-0".into(),
            }],
            ..SegmentFilter::default()
        };
        let mut looked_at = 0;
        for manifest in &self.manifests {
            let selections = Selections::default();
            for _ in 0..SEARCHES {
                let ids = manifest.segments.iter().map(|s| s.id);
                let own = selections.of(&filter, ids.inspect(|_| looked_at += 1));
                looked_at += own.len();
            }
        }
        looked_at
    }

    /// Plans garbage collection over the objects of all segments, plus as many replaced segments.
    fn condemn(&self) -> usize {
        let mut objects = Vec::new();
        let mut evidence = Evidence::default();
        let age = Duration::from_secs(3_600);
        for manifest in &self.manifests {
            evidence.shards.insert(manifest.shard, manifest.version);
            evidence.reachable.extend(manifest.paths().cloned());
            for entry in &manifest.segments {
                let replaced = fixtures::segment(manifest.shard, entry.partition, entry.id.0 << 8);
                for object in entry.objects().chain(replaced.objects()) {
                    let path = object.path.clone();
                    let size = object.size;
                    objects.push(AgedObject { path, size, age });
                }
            }
        }
        let plan = gc::plan(&objects, &evidence, &Condemned::new(), age, age / 2);
        assert_eq!(plan.condemned.len(), self.segments().count());
        plan.condemned.len()
    }
}

async fn commit(world: &World, shard: ShardId, more: Vec<SegmentEntry>) -> Arc<Manifest> {
    let update = world.manifests.update(shard, |current| {
        let empty = NextManifest::empty(Timestamp::ZERO);
        let mut next = current.map_or(empty, |m| m.next(Timestamp::ZERO));
        next.segments.extend(more.iter().cloned());
        Ok::<_, CommitError>(Some(next))
    });
    update.await.unwrap().unwrap()
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "settings of tests")]
async fn work_grows_no_faster_than_the_segments() {
    let setting = |name| std::env::var_os(name).map(|value| value.into_string().unwrap());
    if let Some(step) = setting("HOLDFAST_SCALE_STEP") {
        let segments = setting("HOLDFAST_SCALE_SEGMENTS").unwrap();
        let simulation = Simulation::new(segments.parse().unwrap()).await;
        println!("{step}: {}", simulation.run(&step).await);
        return;
    }
    let billion = Simulation::new(720).await;
    let ten_billion = Simulation::new(7_200).await;
    for step in STEPS {
        let before = billion.run(step).await;
        let after = ten_billion.run(step).await;
        println!("{step}: {before} for 720 segments, {after} for 7,200");
        // A query-node has as much to do in a cluster that is ten times as large, and a commit is
        // followed by as much planning.
        let is_constant = ["placement", "routing", "planning"].contains(&step);
        let growth_max = if is_constant { 2 } else { 12 };
        assert!(before > 0 && after <= before * growth_max, "{step}");
    }
}
