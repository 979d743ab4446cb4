//! Starts, watches, pauses and kills a process.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::Duration,
};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    process::{Child, Command},
    time::timeout,
};

/// Number of log lines that are shown for a process that exited.
const LOG_TAIL_LINES: usize = 5;

/// Runs one process at a time, with one log for all of them. The process is killed on drop.
#[derive(Debug)]
pub struct Process {
    /// The process's name.
    pub name: String,
    /// Log file with the output of this process and of its predecessors.
    pub log: PathBuf,
    child: Option<Child>,
}

impl Process {
    /// Creates a handle without starting a process.
    #[must_use]
    pub fn new(name: String, log: PathBuf) -> Self {
        Self {
            name,
            log,
            child: None,
        }
    }

    /// Starts the process. Its output goes to the log.
    ///
    /// # Errors
    /// Fails if the process is already running, or cannot be started.
    pub fn spawn(&mut self, mut command: Command) -> anyhow::Result<()> {
        ensure!(self.child.is_none(), "{} is already running", self.name);
        let log = File::options().create(true).append(true).open(&self.log)?;
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true);
        let program = Path::new(command.as_std().get_program()).to_owned();
        let child = command.spawn();
        self.child = Some(child.with_context(|| program.display().to_string())?);
        Ok(())
    }

    /// The process id, while the process runs.
    #[must_use]
    pub fn id(&self) -> Option<u32> {
        self.child.as_ref()?.id()
    }

    /// Whether the process was started and has not been stopped or killed by this program.
    #[must_use]
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// The last lines of the process's log.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }

    /// Kills the process with `kill -9` and waits for it to exit.
    ///
    /// # Errors
    /// The operating system reports an error.
    pub async fn kill(&mut self) -> anyhow::Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill().await?;
        }
        Ok(())
    }

    /// Stops the process with SIGTERM and waits for it to exit. Returns its exit status, or `None`
    /// if it was not running.
    ///
    /// # Errors
    /// Fails if the process does not exit within `patience` and is killed, or the operating system
    /// reports an error.
    pub async fn stop(&mut self, patience: Duration) -> anyhow::Result<Option<ExitStatus>> {
        if !self.is_started() || self.unexpected_exit()?.is_some() {
            return Ok(None);
        }
        self.signal(Signal::TERM)?;
        let Some(child) = &mut self.child else {
            return Ok(None);
        };
        let ended = timeout(patience, child.wait()).await;
        self.kill().await?;
        let ended = ended.with_context(|| format!("{} did not stop in {patience:?}", self.name))?;
        Ok(Some(ended?))
    }

    /// Describes how the process exited, if it did so without being stopped by this program.
    ///
    /// # Errors
    /// The operating system reports an error.
    pub fn unexpected_exit(&mut self) -> anyhow::Result<Option<String>> {
        let Some(child) = &mut self.child else {
            return Ok(None);
        };
        let Some(status) = child.try_wait()? else {
            return Ok(None);
        };
        self.child = None;
        let name = &self.name;
        let said = self.log_tail();
        Ok(Some(format!("{name} ended with {status}: {said}")))
    }

    /// Pauses the process with SIGSTOP. It keeps its connections but does not answer.
    ///
    /// # Errors
    /// The operating system reports an error.
    pub fn pause(&self) -> anyhow::Result<()> {
        self.signal(Signal::STOP)
    }

    /// Resumes the process with SIGCONT.
    ///
    /// # Errors
    /// The operating system reports an error.
    pub fn resume(&self) -> anyhow::Result<()> {
        self.signal(Signal::CONT)
    }

    /// Sends the process a signal.
    ///
    /// # Errors
    /// Fails if the process is not running, or the operating system reports an error.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let id = i32::try_from(self.id().context("the process is not running")?)?;
        let id = Pid::from_raw(id).context("a process id")?;
        Ok(kill_process(id, signal)?)
    }
}
