//! Process-wide facilities: logging, metrics, signals and restarts. The simulator runs many servers
//! in one process, and gives each its own [`Host`].

use std::{
    env, ffi::OsString, io, os::unix::process::CommandExt, process::Command, sync::OnceLock,
};

use anyhow::{Context, anyhow};
use futures::{future::BoxFuture, stream::BoxStream};
use holdfast_runtime::{
    telemetry::{self, LogFilter},
    traces::Traces,
};
use holdfast_settings::Config;
use metrics::Recorder;

use crate::{allocator, supervision};

/// The process that the program runs in.
pub trait Host {
    /// Starts the log, and the export of traces if it is configured.
    ///
    /// # Errors
    /// The logging or tracing settings are invalid.
    fn start_logging(&self, config: &Config) -> anyhow::Result<Option<Traces>>;

    /// Changes which lines are logged.
    ///
    /// # Errors
    /// The filter is invalid.
    fn set_log_filter(&self, filter: &str) -> anyhow::Result<()>;

    /// Yields at each signal that asks this process to read its settings again.
    ///
    /// # Errors
    /// The signal handler can't be installed.
    fn reload_signals(&self) -> anyhow::Result<BoxStream<'static, ()>>;

    /// Sends the metrics of this process to `recorder`.
    ///
    /// # Errors
    /// The process already has a recorder.
    fn install_recorder(&self, recorder: Box<dyn Recorder + Send + Sync>) -> anyhow::Result<()>;

    /// Resolves with the name of the first signal that asks this process to stop.
    ///
    /// # Errors
    /// The signal handlers can't be installed.
    fn stop_signal(&self) -> anyhow::Result<BoxFuture<'static, &'static str>>;

    /// Resolves when the user cancels a command.
    fn ctrl_c(&self) -> BoxFuture<'static, io::Result<()>>;

    /// Replaces this process with a fresh start of the program. The new run's exit code becomes
    /// that of this process.
    ///
    /// # Errors
    /// The program can't be started.
    fn restart(&self, arguments: &[OsString]) -> io::Result<u8>;
}

/// The [`Host`] of a real operating system process.
#[derive(Debug)]
pub struct System {
    log_filter: OnceLock<LogFilter>,
}

impl System {
    /// Sets up the allocator and the report of panics. Must be called before there are other threads.
    pub fn init() -> Self {
        allocator::configure();
        telemetry::escape_panics();
        Self {
            log_filter: OnceLock::new(),
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "this is the real host")]
impl Host for System {
    fn start_logging(&self, config: &Config) -> anyhow::Result<Option<Traces>> {
        let (filter, traces) = config.trace.init(&config.log, config.name())?;
        self.log_filter.get_or_init(|| filter);
        Ok(traces)
    }

    fn set_log_filter(&self, filter: &str) -> anyhow::Result<()> {
        let started = self.log_filter.get().context("logging has not started")?;
        started.set(filter).context("log.filter")
    }

    fn reload_signals(&self) -> anyhow::Result<BoxStream<'static, ()>> {
        Ok(Box::pin(supervision::reload_signals()?))
    }

    fn install_recorder(&self, recorder: Box<dyn Recorder + Send + Sync>) -> anyhow::Result<()> {
        metrics::set_global_recorder(recorder).map_err(|error| anyhow!("{error}"))
    }

    fn stop_signal(&self) -> anyhow::Result<BoxFuture<'static, &'static str>> {
        Ok(Box::pin(supervision::stop_signal()?))
    }

    fn ctrl_c(&self) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(tokio::signal::ctrl_c())
    }

    fn restart(&self, arguments: &[OsString]) -> io::Result<u8> {
        let mut command = Command::new(env::current_exe()?);
        if let [name, arguments @ ..] = arguments {
            command.arg0(name).args(arguments);
        }
        Err(command.exec())
    }
}
