//! One run, which takes a whole process.

use std::{collections::BTreeMap, rc::Rc, time::Duration};

use anyhow::Context as _;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::{
    runtime::Runtime,
    task::{LocalSet, spawn_local},
    time::{sleep, timeout},
};

use crate::{
    Context, Done, Invariant, Kind, Plan, Record, Refutation, Scenario, Step, World, coverage,
    disasters, liveness, now, program, rows,
};

/// A run that takes longer in simulated time is stuck.
const RUN_TIME_MAX: Duration = Duration::from_secs(900);

/// What to run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Case {
    /// Decides the plan, and the order of all threads.
    pub seed: u64,
    /// A script to run in place of the plan.
    pub scenario: Option<String>,
    /// Whether the seed draws a [`Refutation`] in place of a plan.
    pub refutes: bool,
    /// The numbers of the steps to keep, if not all.
    pub steps: Option<Vec<usize>>,
    /// Whether the history and the servers' logs are printed as they happen.
    pub verbose: bool,
}

/// How a run went.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// A description of the run's sites.
    pub layout: String,
    /// What happened.
    pub record: Record,
    /// The hash of all that happened.
    pub hash: u64,
    /// The simulated time that the run took.
    pub simulated: Duration,
    /// The CPU time that the run took.
    pub cpu: Duration,
}

/// Runs a case in this process, which can't run another.
pub fn run(case: Case) -> anyhow::Result<Report> {
    let find = |name: &String| {
        let found = Scenario::all().find(|scenario| scenario.name == name);
        found.with_context(|| format!("there is no scenario {name}"))
    };
    let scenario = case.scenario.as_ref().map(find).transpose()?;
    Ok(holdfast_sim_os::run(case.seed, move || {
        program::init("info,hnsw_rs=warn");
        holdfast_sim_os::echo_output(case.verbose);
        LocalSet::new().block_on(&runtime(), Box::pin(drive(&case, scenario)))
    }))
}

pub(crate) fn runtime() -> Runtime {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.expect("a simulated machine has no limits")
}

async fn drive(case: &Case, scenario: Option<&Scenario>) -> Report {
    let plan = Plan::draw(case.seed);
    let refutation = case.refutes.then(|| Refutation::draw(case.seed));
    let (layout, large_writes) = match (&refutation, scenario) {
        (Some(refutation), _) => (refutation.layout.clone(), 0),
        (None, Some(scenario)) => ((scenario.layout)(), 0),
        (None, None) => (plan.layout.clone(), plan.large_writes()),
    };
    let description = refutation
        .as_ref()
        .map_or_else(|| layout.to_string(), Refutation::to_string);
    if case.verbose {
        eprint!("{description}\n{}", layout.settings);
    }
    let large_writes = large_writes + usize::from(layout.division);
    let world = Rc::new(World::new(layout, large_writes));
    world.history.echo.set(case.verbose);
    let context = |label| Context::new(&world, label, case.seed);
    let phases = async {
        if let Some(refutation) = &refutation {
            return Box::pin(refutation.run(&context("operator"))).await;
        }
        start(&context("start")).await.context("at the start")?;
        match scenario {
            Some(scenario) => (scenario.body)(context("script")).await?,
            None => run_steps(&world, &plan.steps, case.steps.as_deref()).await,
        }
        let cx = context("end");
        disasters::settle(&cx).await?;
        liveness::check(&cx).await?;
        disasters::check(&cx).await
    };
    let cx = context("monitor");
    tokio::select! {
        biased;
        () = world.history.violated() => {}
        () = monitor(&cx) => {}
        ended = timeout(RUN_TIME_MAX, Box::pin(phases)) => {
            let ended = ended.with_context(|| format!("{:?} never ended", world.history.running()));
            cx.verify(Invariant::Liveness, ended.flatten().map_err(|error| format!("{error:#}")));
        }
    }
    check_panics(&cx);
    Report {
        layout: description,
        record: world.history.take(),
        hash: holdfast_sim_os::trace_hash(),
        simulated: now(),
        cpu: Duration::ZERO,
    }
}

/// Starts the sites, and creates the first collection.
pub(crate) async fn start(cx: &Context) -> Done {
    cx.execute(cx.operator, &["certs", "dev", "--dir", &cx.path("certs")])
        .await
        .text()?;
    for site in cx.sites() {
        site.start();
        cx.retry(liveness::RESUME_WITHIN, async || site.ready().await)
            .await?;
    }
    disasters::start(cx).await?;
    let client = cx.client_at(0)?;
    let table = client.create_table("default").await?;
    for namespace in table.spec.namespace_numbers() {
        let keys = rows::keys_in(namespace, rows::keys_of(0).take(24));
        client.write_keys(&table, &keys).await?;
    }
    if cx.layout.division {
        client.write_bulk(&table).await?;
    }
    Ok(())
}

async fn run_steps(world: &Rc<World>, steps: &[Step], kept: Option<&[usize]>) {
    let steps = steps.iter().copied().enumerate();
    let steps = steps.filter(|(number, _)| kept.is_none_or(|kept| kept.contains(number)));
    let tasks = steps.map(|(number, step)| {
        let label = format!("#{number} {}", step.operation.name);
        spawn_local(run_step(Context::new(world, &label, step.seed), step))
    });
    // The panic of a step is reported like any other.
    join_all(tasks).await;
}

async fn run_step(cx: Context, step: Step) {
    sleep(step.at).await;
    let is_client = matches!(step.operation.kind, Kind::Rows | Kind::Definition);
    let Ok(_shared) = is_client.then(|| cx.clients.try_read()).transpose() else {
        return;
    };
    match cx.run(step.operation.name).await {
        Ok(()) => cx.note("done"),
        Err(error) => cx.note(format_args!("{error:#}")),
    }
}

/// Restarts servers as systemd would, and looks for panics and for background work in their logs.
async fn monitor(cx: &Context) {
    let mut read = BTreeMap::new();
    let mut last_exit = String::new();
    loop {
        sleep(Duration::from_millis(250)).await;
        check_panics(cx);
        for node in cx.nodes() {
            let processes = node.processes();
            let Some(process) = processes.last() else {
                continue;
            };
            let log = process.stderr();
            let from = read.insert((node.name.clone(), processes.len()), log.len());
            coverage::count_background_work(&cx.history, &log[from.unwrap_or(0)..]);
            if node.supervise() {
                cx.history.disturb_part(cx.part_of(node.machine));
                let exit = format!(
                    "{} has exited: {}",
                    node.name,
                    log.lines().last().unwrap_or_default()
                );
                if exit != last_exit {
                    cx.note(&exit);
                    last_exit = exit;
                }
            }
        }
    }
}

fn check_panics(cx: &Context) {
    if let Some(panic) = holdfast_sim_os::panics().first() {
        cx.violation(Invariant::NoPanic, panic);
    }
}
