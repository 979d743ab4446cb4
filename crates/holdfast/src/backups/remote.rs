//! Sends a task to a server, shows its progress, and waits for it to finish.

use std::{
    error::Error,
    fmt,
    io::{IsTerminal, Write},
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use holdfast_proto::{
    admin::{JobId, backups_client::BackupsClient},
    backup,
};
use holdfast_types::backup::{BackupJob, BackupOutcome, BackupProgress, BackupReport, BackupTask};
use tonic::{
    Code, Request, Status,
    metadata::{Ascii, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint},
};

use super::shown;
use crate::{cli::RemoteFlags, ctl::authorization};

type Client = BackupsClient<InterceptedService<Channel, Login>>;

/// Polling interval for a task: short at first, because many tasks finish quickly. It grows by a
/// sixty-fourth, which is the most that waiting adds to a longer task.
const ASK_FIRST: Duration = Duration::from_millis(5);
const ASK_MAX: Duration = Duration::from_millis(500);
/// How long a server may be silent while a task runs.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The error for an address at which nothing answers, so no task was started.
#[derive(Debug)]
pub(super) struct NoServer(String);

impl fmt::Display for NoServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "no server answers at {}: start one, set --server to its grpc_address, or --ca-file if it demands TLS",
            self.0
        )
    }
}

/// Runs a task on a server. Ctrl-C cancels it there.
pub(super) async fn run(
    flags: &RemoteFlags,
    task: BackupTask,
) -> anyhow::Result<(BackupReport, BackupProgress)> {
    let client = BackupsClient::new(open(flags).await?);
    let mut client = client.max_decoding_message_size(usize::MAX);
    let wire = backup::task_to_wire(task.clone());
    let started = client.start(wire.clone()).await;
    let started = started.map_err(|refused| explain(flags, &refused))?;
    let mut job = backup::job_from_wire(started.into_inner());
    let mut pause = ASK_FIRST;
    let mut line = ProgressLine::default();
    let mut cancelled = std::pin::pin!(tokio::signal::ctrl_c());
    let mut is_cancelled = false;
    loop {
        let BackupJob {
            id,
            progress,
            outcome,
        } = job;
        match outcome {
            None => line.show(&progress),
            Some(outcome) => {
                line.clear();
                return match outcome {
                    BackupOutcome::Done(report) => Ok((report, progress)),
                    BackupOutcome::Failed { message, .. } => bail!("{message}"),
                };
            }
        }
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            _ = &mut cancelled, if !is_cancelled => is_cancelled = true,
        }
        pause = (pause + pause / 64).min(ASK_MAX);
        job = match ask(&mut client, id, is_cancelled).await {
            // A coordinator of an earlier release loses its tasks when it stops.
            Err(lost) if is_unknown(&lost) && !is_cancelled && can_repeat(&task) => {
                line.clear();
                line.write("another coordinator has taken over, and goes on with the task\n");
                let started = client.start(wire.clone()).await;
                started
                    .map(|job| backup::job_from_wire(job.into_inner()))
                    .map_err(|refused| anyhow::anyhow!("{}", refused.message()))?
            }
            answer => answer.map_err(|lost| {
                anyhow::anyhow!("the server took the task, and then: {}", lost.message())
            })?,
        };
    }
}

/// Whether a server does not know a task that was started.
fn is_unknown(lost: &Status) -> bool {
    lost.code() == Code::InvalidArgument
}

/// Whether an interrupted task may be restarted. A restore may already have published collections.
fn can_repeat(task: &BackupTask) -> bool {
    match task {
        BackupTask::Create(_)
        | BackupTask::List { .. }
        | BackupTask::Verify(_)
        | BackupTask::VerifyByRestore(_)
        | BackupTask::RestoreRows(_)
        | BackupTask::UndoDelete(_)
        | BackupTask::ListDropped { .. }
        | BackupTask::CreateSnapshot(_)
        | BackupTask::History { .. }
        | BackupTask::Delete(_) => true,
        BackupTask::Restore(_)
        | BackupTask::Branch(_)
        | BackupTask::RestoreAt(_)
        | BackupTask::RestoreSnapshot(_)
        | BackupTask::RestoreDropped { .. }
        | BackupTask::Undo { .. } => false,
    }
}

/// Connects to a server, with the credentials from the flags.
pub(crate) async fn open(
    flags: &RemoteFlags,
) -> anyhow::Result<InterceptedService<Channel, Login>> {
    let login = Login(read_login(flags)?);
    Ok(InterceptedService::new(connect(flags).await?, login))
}

/// Says why the first call to a server failed, and what to do.
pub(crate) fn explain(flags: &RemoteFlags, refused: &Status) -> anyhow::Error {
    let (server, message) = (&flags.server, refused.message());
    anyhow::Error::msg(match (refused.source(), refused.code()) {
        (Some(_), _) => {
            format!("{server} breaks the connection ({message}): set --ca-file if it demands TLS")
        }
        (None, Code::Unauthenticated | Code::PermissionDenied) => format!(
            "{message}: give --token-file a file with user:password or an API key of a user with the role admin"
        ),
        (None, Code::Unimplemented) if message.is_empty() => {
            format!("{server} does not know this command: upgrade it")
        }
        (None, _) => message.to_owned(),
    })
}

/// Adds who asks to every request.
#[derive(Clone)]
pub(crate) struct Login(Option<MetadataValue<Ascii>>);

impl Interceptor for Login {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(who) = &self.0 {
            request.metadata_mut().insert("authorization", who.clone());
        }
        Ok(request)
    }
}

fn read_login(flags: &RemoteFlags) -> anyhow::Result<Option<MetadataValue<Ascii>>> {
    let Some(who) = authorization(flags.token_file.as_deref())? else {
        return Ok(None);
    };
    let mut who = MetadataValue::try_from(who)
        .context("--token-file: it has characters that are not ASCII: use an API key")?;
    who.set_sensitive(true);
    Ok(Some(who))
}

async fn connect(flags: &RemoteFlags) -> anyhow::Result<Channel> {
    let server = &flags.server;
    let scheme = match flags.ca_file {
        Some(_) => "https",
        None => "http",
    };
    let url = match server.contains("://") || server.starts_with("unix:") {
        true => server.clone(),
        false => format!("{scheme}://{server}"),
    };
    ensure!(
        url.starts_with("https://") == flags.ca_file.is_some(),
        "--server: https:// and --ca-file need each other"
    );
    let mut endpoint = Endpoint::from_shared(url).with_context(|| {
        format!("--server: {server:?} is not an address such as 127.0.0.1:19530")
    })?;
    if let Some(file) = &flags.ca_file {
        let authorities = std::fs::read(file);
        let authorities = authorities.with_context(|| format!("--ca-file: {}", file.display()))?;
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(authorities));
        endpoint = endpoint.tls_config(tls).context("--ca-file")?;
    }
    // A machine that loses power closes no connection, so a call would wait for ever.
    let endpoint = endpoint
        .http2_keep_alive_interval(SILENCE_MAX / 4)
        .keep_alive_timeout(SILENCE_MAX);
    let channel = endpoint.connect_timeout(CONNECT_TIMEOUT).connect().await;
    channel.with_context(|| NoServer(server.clone()))
}

/// Retries while the server or its coordinator is being replaced.
async fn ask(client: &mut Client, id: u64, cancel: bool) -> Result<BackupJob, Status> {
    let asking = async {
        loop {
            let answer = match cancel {
                true => client.cancel(JobId { id }).await,
                false => client.get(JobId { id }).await,
            };
            match answer {
                // With a source, the connection broke, and the next request opens another one.
                Err(silent) if silent.code() == Code::Unavailable || silent.source().is_some() => {
                    tokio::time::sleep(ASK_MAX).await;
                }
                answer => return answer,
            }
        }
    };
    let answer = tokio::time::timeout(SILENCE_MAX, asking).await;
    let answer = answer.unwrap_or_else(|_| {
        Err(Status::unavailable(format!(
            "it does not answer any more: the job goes on when it is back, and `holdfast jobs show {id}` has the outcome"
        )))
    });
    answer.map(|job| backup::job_from_wire(job.into_inner()))
}

/// A line on standard error that is updated in place, if that is a terminal.
#[derive(Default)]
pub(crate) struct ProgressLine {
    width: usize,
}

impl ProgressLine {
    pub(super) fn show(&mut self, progress: &BackupProgress) {
        self.show_text(&shown::progress(progress));
    }

    pub(crate) fn show_text(&mut self, text: &str) {
        if std::io::stderr().is_terminal() {
            let width = text.chars().count();
            self.write(&format!("\r{text:<0$}", self.width));
            self.width = width;
        }
    }

    pub(crate) fn clear(&mut self) {
        if self.width > 0 {
            self.write(&format!("\r{}\r", " ".repeat(self.width)));
        }
    }

    /// Ignores errors: the task matters, not the line.
    fn write(&self, text: &str) {
        let mut out = std::io::stderr();
        drop(out.write_all(text.as_bytes()).and_then(|()| out.flush()));
    }
}
