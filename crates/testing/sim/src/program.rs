//! The shipping program as a simulated process.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io, iter,
    sync::{Arc, Mutex},
};

use futures::{
    FutureExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use holdfast::Host;
use holdfast_runtime::{
    telemetry::{self, LogFormat},
    traces::Traces,
};
use holdfast_settings::Config;
use holdfast_sim_os::{Machine, Process, unsimulated};
use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Metadata, NoopRecorder, Recorder, SharedString, Unit,
};

type SharedRecorder = Arc<dyn Recorder + Send + Sync>;

static RECORDERS: Mutex<BTreeMap<Process, SharedRecorder>> = Mutex::new(BTreeMap::new());

/// Sets up what all simulated processes share. Each one's log goes to its standard error.
///
/// # Panics
/// If the filter is invalid, or at a second call.
pub(crate) fn init(log_filter: &str) {
    // The first use of `quanta` spins until the system's clock has advanced.
    unsimulated(quanta::Instant::now);
    ahash::random_state::set_random_source(SeededHashers).expect("no hasher exists yet");
    telemetry::init(LogFormat::Text, log_filter).expect("a valid log filter");
    metrics::set_global_recorder(ProcessRecorder).expect("no recorder exists yet");
}

/// Starts `holdfast ARGUMENTS...` on a machine.
pub(crate) fn spawn(machine: Machine, name: &str, arguments: &[&str]) -> Process {
    let arguments: Vec<_> = iter::once(&"holdfast")
        .chain(arguments)
        .map(OsString::from)
        .collect();
    machine.spawn(name, move || {
        holdfast::main(&SimulatedHost, &arguments).into()
    })
}

struct SimulatedHost;

impl Host for SimulatedHost {
    fn start_logging(&self, _: &Config) -> anyhow::Result<Option<Traces>> {
        Ok(None)
    }

    fn set_log_filter(&self, _: &str) -> anyhow::Result<()> {
        anyhow::bail!("all simulated processes share one log filter")
    }

    fn reload_signals(&self) -> anyhow::Result<BoxStream<'static, ()>> {
        Ok(Box::pin(stream::pending()))
    }

    fn install_recorder(&self, recorder: Box<dyn Recorder + Send + Sync>) -> anyhow::Result<()> {
        let mut recorders = RECORDERS.lock().expect("no holder panics");
        recorders.insert(Process::current(), recorder.into());
        Ok(())
    }

    fn stop_signal(&self) -> anyhow::Result<BoxFuture<'static, &'static str>> {
        Ok(Process::current().terminated().map(|()| "SIGTERM").boxed())
    }

    fn ctrl_c(&self) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(std::future::pending())
    }

    fn restart(&self, arguments: &[OsString]) -> io::Result<u8> {
        Process::exec();
        Ok(holdfast::main(self, arguments))
    }
}

/// Makes `ahash` deterministic. By default it seeds its hashers from an address.
struct SeededHashers;

impl ahash::random_state::RandomSource for SeededHashers {
    fn gen_hasher_seed(&self) -> usize {
        rand::random::<u32>() as usize
    }
}

/// Passes each metric to the recorder of the process that uses it.
struct ProcessRecorder;

fn recorder() -> SharedRecorder {
    let recorders = RECORDERS.lock().expect("no holder panics");
    let installed = recorders.get(&Process::current()).cloned();
    installed.unwrap_or_else(|| Arc::new(NoopRecorder))
}

impl Recorder for ProcessRecorder {
    fn describe_counter(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        recorder().describe_counter(key, unit, text);
    }

    fn describe_gauge(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        recorder().describe_gauge(key, unit, text);
    }

    fn describe_histogram(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        recorder().describe_histogram(key, unit, text);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        recorder().register_counter(key, metadata)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        recorder().register_gauge(key, metadata)
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        if key.name().ends_with("_seconds") {
            recorder().register_histogram(key, metadata)
        } else {
            // Other histograms are summaries of the last minute by the CPU's own clock, which is
            // not simulated.
            Histogram::noop()
        }
    }
}
