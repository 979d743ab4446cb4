//! The Holdfast server: one binary with every role.
//!
//! | module              | responsibility                                                    |
//! |---------------------|-------------------------------------------------------------------|
//! | [`cli`]             | the command line                                                  |
//! | [`audit`]             | the audit log                                                     |
//! | [`certs`]           | certificates for trying out TLS                                   |
//! | [`config`]          | settings: defaults, then a file, then the environment, then flags |
//! | [`data_dir`]        | the data directory and its lock                                   |
//! | [`machine`]         | memory and cores that this process may use                        |
//! | [`timekeeping`]     | the time of this process, whatever the machine's clock does       |
//! | [`allocator`]       | returns freed memory to the system                                |
//! | [`store`]           | the object store: a local folder or a bucket                      |
//! | [`serving`]         | the roles of a standalone server, and the public gRPC server      |
//! | [`public_routes`]   | what the public port answers                                      |
//! | [`unread_body`]     | requests that are answered before they are read whole             |
//! | [`standalone`]      | all roles in one process, over embedded stores                    |
//! | [`server`]          | one or more roles of a cluster in one process, over etcd          |
//! | [`supervision`]     | the program that started this process: ready, stop                |
//! | [`ctl`]             | commands for operators of a cluster                               |
//! | [`transport`]       | connections with and without TLS                                  |
//! | [`backups`]         | backups and restores                                              |
//! | [`import_files`]    | the files that clients may import                                 |
//! | [`bootstrap`]         | servers and metadata from what is left of them                    |
//! | [`http`]            | health, readiness, metrics, status, version                       |
//! | [`process_metrics`] | descriptions of metrics, and those that exist from the start      |
//! | [`login`]           | whether clients must log in                                       |
//! | [`health`]          | a client for the HTTP endpoints of other processes                |

mod allocator;
mod audit;
mod backups;
mod bootstrap;
mod certs;
mod cli;
mod config;
mod ctl;
mod data_dir;
mod health;
mod http;
mod import_files;
mod login;
mod machine;
mod process_metrics;
mod public_routes;
mod server;
mod serving;
mod standalone;
mod store;
mod supervision;
mod timekeeping;
mod transport;
mod unread_body;

use std::{
    os::unix::process::CommandExt,
    path::Path,
    process::{Command, ExitCode},
};

use anyhow::Context;
use clap::Parser;
use holdfast_runtime::{escape, telemetry};

/// The version, followed by `+` and the commit if that is known.
const VERSION: &str = env!("BUILD_VERSION");

fn main() -> ExitCode {
    allocator::configure();
    telemetry::escape_panics();
    match run(cli::Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let error = match error.is::<server::EtcdWentBack>() {
                true => restart(error),
                false => error,
            };
            // Further lines are indented, so that none can pass for a log line.
            let error = escape::lines(&format!("{error:#}"), "\n  ");
            // Ignored: if standard error is closed, there is nowhere else to report to.
            drop(std::io::Write::write_all(
                &mut std::io::stderr(),
                format!("holdfast: {error}\n").as_bytes(),
            ));
            ExitCode::FAILURE
        }
    }
}

/// Replaces this process with a fresh start of the same program. Returns only if that fails; a
/// supervisor can then restart it.
fn restart(error: anyhow::Error) -> anyhow::Error {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let program = match std::env::current_exe() {
        Ok(program) => program,
        Err(missing) => return error.context(missing),
    };
    let failed = Command::new(program).arg0(name).args(arguments).exec();
    error.context(failed)
}

fn run(cli: cli::Cli) -> anyhow::Result<()> {
    match cli.command {
        cli::Command::Standalone { flags, stop_at_eof } => {
            let config = config::load(&flags)?;
            let runtime = runtime(None)?;
            let inside = runtime.enter();
            let _traces = config.trace.init(&config.log, "standalone")?;
            drop(inside);
            log_warnings(flags.config.as_deref())?;
            runtime.block_on(standalone::run(config, stop_at_eof))
        }
        cli::Command::Server(flags) => {
            let config = server::config::load(&flags)?;
            let runtime = runtime(config.member_roles().is_empty().then(log_node_threads))?;
            let inside = runtime.enter();
            let _traces = config.trace.init(&config.log, &config.node)?;
            drop(inside);
            log_warnings(flags.config.as_deref())?;
            runtime.block_on(server::run(config))
        }
        cli::Command::Ctl { cluster, command } => {
            let (answer, complete) = runtime(None)?.block_on(ctl::run(&cluster, &command))?;
            print(&answer)?;
            complete
        }
        cli::Command::Store {
            command: cli::StoreCommand::Check(flags),
        } => {
            let (report, suffices) = runtime(None)?.block_on(store::check(&flags))?;
            print(&report)?;
            anyhow::ensure!(suffices, "the bucket lacks a required feature");
            Ok(())
        }
        cli::Command::Backup { server, command } => {
            let (answer, complete) = runtime(None)?.block_on(backups::backup(&server, command))?;
            print(&answer)?;
            complete
        }
        cli::Command::Restore { server, command } => {
            let (answer, complete) = runtime(None)?.block_on(backups::restore(&server, command))?;
            print(&answer)?;
            complete
        }
        cli::Command::Bootstrap(flags) => {
            print(&runtime(None)?.block_on(bootstrap::bootstrap(flags))?)
        }
        cli::Command::Health { http_address } => print(&health::check(http_address)?),
        cli::Command::Certs {
            command: cli::CertsCommand::Dev(flags),
        } => print(&certs::write_dev_set(&flags)?),
        cli::Command::Config {
            command: cli::ConfigCommand::Show(flags),
        } => print(&config::AnyConfig::load(&flags)?.to_toml()?),
        cli::Command::Completions { shell } => print(&cli::completions(shell)?),
        cli::Command::ManPages { dir } => cli::write_man_pages(&dir),
        cli::Command::Config {
            command: cli::ConfigCommand::Check(flags),
        } => {
            let config = config::AnyConfig::load(&flags)?;
            config.check_certificates().context("configuration")?;
            let unlikely = config.warning();
            let mut text = String::new();
            for warning in config::warnings(flags.config.as_deref())?
                .into_iter()
                .chain(unlikely)
            {
                text += &format!("warning: {warning}\n");
            }
            print(&(text + "the configuration is valid\n"))
        }
    }
}

/// Logs which settings should be written differently.
fn log_warnings(file: Option<&Path>) -> anyhow::Result<()> {
    for warning in config::warnings(file)? {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Number of async threads of a process that is only a log-node. One task owns the node, and the
/// journal has its own thread. With more threads an append moves from one to another, which costs a
/// third of its time on two cores.
fn log_node_threads() -> usize {
    (machine::cores() / 4).max(1)
}

/// Builds the async runtime with this number of threads, or by default one per core.
fn runtime(threads: Option<usize>) -> anyhow::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if let Some(threads) = threads {
        builder.worker_threads(threads);
    }
    builder
        .enable_all()
        .thread_name("holdfast-io")
        .build()
        .context("cannot start the async runtime")
}

/// Writes to standard output, without characters that control a terminal. A reader that has closed
/// the pipe is not an error.
fn print(text: &str) -> anyhow::Result<()> {
    let text = escape::lines(text, "\n");
    match std::io::Write::write_all(&mut std::io::stdout(), text.as_bytes()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(error).context("standard output")
        }
        _ => Ok(()),
    }
}
