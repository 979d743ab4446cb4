//! One seed, from its start to the verdict.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, UNIX_EPOCH},
};

use holdfast_types::{ChannelId, Lsn};
use holdfast_wal_protocol::{invariants::Violation, messages::ProcessId};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use turmoil::{Builder, Sim};

use crate::{
    checker::{Checker, Counts},
    device::certain,
    faults::Faults,
    meta::SimMetaStore,
    nemesis::Nemesis,
    node::SimNode,
    objects::SimObjectStore,
    process::{LOGS, Life},
};

/// Simulated time per step.
const STEP: Duration = Duration::from_millis(1);
/// Maximum time after the faults in which all logs must work again.
const LIVENESS_MAX: Duration = Duration::from_secs(60);
/// Maximum time, once all logs work again, until every entry has all its copies or is in object
/// storage.
const RE_REPLICATION_MAX: Duration = Duration::from_secs(30);
/// Time between two checks of the copies.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// How many appends each log must acknowledge after the faults.
const LIVE_ACKNOWLEDGEMENTS: u64 = 5;

/// The result of one seed.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The invariant that did not hold, if any.
    pub violation: Option<Violation>,
    /// What was counted.
    pub counts: Counts,
    /// Simulated time that the run took.
    pub simulated: Duration,
    /// Hash of all events.
    pub trace_hash: u64,
    /// All events as text, if requested.
    pub trace: Vec<String>,
}

/// Panics of all tasks. Otherwise the panic of a task would disappear with the task.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Runs one seed. Call this only once per process, because a run leaves state behind that would
/// change the next one.
#[must_use]
pub fn run(seed: u64, traced: bool) -> Outcome {
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        PANICS.lock().push(panic.to_string());
    }));
    let mut rng = StdRng::seed_from_u64(seed);
    let faults = Faults::draw(&mut rng);
    let checker = Checker::new(traced);
    checker.note(format_args!("seed {seed}: {faults:?}"));
    let meta = SimMetaStore::new(checker.clone(), (faults.meta_delay_max, faults.meta_lost));
    let mut sim = Builder::new()
        .rng_seed(rng.random())
        .epoch(UNIX_EPOCH)
        .tick_duration(STEP)
        .simulation_duration(Duration::from_secs(3_600))
        .min_message_latency(Duration::ZERO)
        .max_message_latency(faults.latency_max)
        .ephemeral_ports(1_024..=u16::MAX)
        .tcp_capacity(4_096)
        .enable_random_order()
        .build();
    let objects = SimObjectStore::new(rng.random(), faults.store_lost);
    let zones = if rng.random_bool(0.15) { 1 } else { 2 };
    let nodes = add_nodes(
        &mut sim,
        &mut rng,
        (&faults, zones),
        (&meta, &objects, &checker),
    );
    let processes = add_processes(
        &mut sim,
        &mut rng,
        (&faults, zones),
        (&meta, &objects, &checker),
    );
    let mut nemesis = Nemesis::new(
        rng,
        faults.clone(),
        nodes.clone(),
        processes,
        (meta.clone(), objects, checker.clone()),
    );
    let mut phase = Phase::Faults;
    while checker.violation().is_none() {
        if let Err(error) = sim.step() {
            let problem = format!("a host failed: {error}");
            checker.violated(13, ChannelId(0), problem);
        }
        if let Some(panic) = PANICS.lock().pop() {
            checker.violated(13, ChannelId(0), panic);
        }
        let now = sim.elapsed();
        checker.at(now);
        meta.run_late(now);
        nemesis.step(&mut sim);
        match phase {
            Phase::Faults if now >= faults.lasts => {
                nemesis.end_all_faults(&mut sim);
                phase = Phase::Recovery { since: now };
            }
            Phase::Recovery { .. } if checker.is_live(&LOGS, LIVE_ACKNOWLEDGEMENTS) => {
                checker.start_re_replication();
                phase = Phase::ReReplication {
                    since: now,
                    next: now,
                };
            }
            Phase::Recovery { since } if now - since > LIVENESS_MAX => {
                checker.violated(11, ChannelId(0), checker.stuck(&LOGS));
            }
            Phase::ReReplication { since, next } if now >= next => {
                match is_fully_replicated(&checker, &nodes) {
                    Ok(()) => break,
                    Err(Violation {
                        number,
                        log,
                        problem,
                    }) if now - since > RE_REPLICATION_MAX => {
                        checker.violated(number, log, problem);
                    }
                    Err(_) => {
                        let next = now + CHECK_EVERY;
                        phase = Phase::ReReplication { since, next };
                    }
                }
            }
            _ => {}
        }
    }
    let simulated = sim.elapsed();
    let outcome = Outcome {
        seed,
        violation: checker.violation(),
        counts: checker.counts(),
        simulated,
        trace_hash: checker.hash(),
        trace: checker.take_trace(),
    };
    drop(sim);
    outcome
}

/// The phases of a run.
enum Phase {
    /// Faults happen.
    Faults,
    /// There are no more faults, and all logs must work again.
    Recovery { since: Duration },
    /// All logs work again, and copies that were lost must be re-replicated.
    ReReplication { since: Duration, next: Duration },
}

fn is_fully_replicated(checker: &Checker, nodes: &[SimNode]) -> Result<(), Violation> {
    let images: Vec<_> = nodes.iter().map(SimNode::image).collect();
    checker.is_fully_replicated(|log, segment, disk| {
        let on = images.iter().find(|(storage, _)| *storage == disk);
        on.map_or(Lsn(0), |(_, image)| certain(image, log, segment))
    })
}

fn add_nodes(
    sim: &mut Sim<'_>,
    rng: &mut StdRng,
    (faults, zones): (&Faults, usize),
    (meta, objects, checker): (&SimMetaStore, &SimObjectStore, &Checker),
) -> Vec<SimNode> {
    let count = rng.random_range(3..=5);
    let names: &[&str] = match (zones, count) {
        (1, _) => &["a"; 5],
        (_, 3) => &["a", "b", "c"],
        _ => &["a", "b", "c", "b", "a"],
    };
    let may_lose_data = rng.random_range(0..count);
    let nodes: Vec<SimNode> = (0..count)
        .map(|n| SimNode::new(n, names[n], (rng.random(), faults.sync_max)))
        .collect();
    nodes[may_lose_data].state.lock().may_lose_data = true;
    for node in &nodes {
        let node = node.clone();
        let meta = meta.clone();
        let checker = checker.clone();
        let seed = rng.random();
        let objects = objects.of_logs();
        sim.host(&*node.name.clone(), move || {
            node.clone()
                .run(meta.clone(), objects.clone(), checker.clone(), seed)
        });
    }
    nodes
}

fn add_processes(
    sim: &mut Sim<'_>,
    rng: &mut StdRng,
    (faults, zones): (&Faults, usize),
    (meta, objects, checker): (&SimMetaStore, &SimObjectStore, &Checker),
) -> Vec<Arc<str>> {
    let writers = rng.random_range(1..=2);
    let mut processes = Vec::new();
    for p in 0..=writers {
        let name: Arc<str> = if p == writers {
            "reader".into()
        } else {
            format!("writer-{p}").into()
        };
        let lives = AtomicU64::new(0);
        let seed = rng.random::<u64>();
        let meta = meta.clone();
        let checker = checker.clone();
        let needless_take_over = faults.needless_take_over;
        let objects = objects.of_logs();
        let host = Arc::clone(&name);
        sim.host(&*name, move || {
            let incarnation = lives.fetch_add(1, Ordering::Relaxed);
            let life = Life {
                owner: ProcessId {
                    node: Arc::clone(&host),
                    incarnation,
                },
                meta: meta.clone(),
                objects: objects.clone(),
                checker: checker.clone(),
                seed: seed ^ incarnation << 40,
                needless_take_over,
                zones,
            };
            async move {
                if p == writers {
                    life.read().await
                } else {
                    life.write().await
                }
            }
        });
        processes.push(name);
    }
    processes
}
