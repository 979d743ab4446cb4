//! Runs the command that a command line names.

use std::ffi::OsString;

use anyhow::Context;
use clap::FromArgMatches;
use futures::future;
use holdfast_admin::http;
use holdfast_commands::{
    Advice, access, catalog, jobs, keys, local_login, models, print, region, rows, upgrade,
};
use holdfast_members::retired::Retired;
use holdfast_runtime::escape;
use holdfast_settings::{Config, Kind, Sources, machine};

use crate::{
    Host, backups, bootstrap, certs, changes, cli, copy, ctl, export, import, kubernetes, reload,
    scrub, second_bucket, server, standalone, store_check, trim,
};

/// The exit code of a retired node, after which systemd does not start it again. It is `EX_CONFIG` of sysexits.h.
const RETIRED: u8 = 78;

/// Runs a command line, which begins with the program's name, and returns its exit code.
pub fn main(host: &dyn Host, arguments: &[OsString]) -> u8 {
    let matches = cli::command().try_get_matches_from(arguments);
    let cli = match matches.and_then(|it| cli::Cli::from_arg_matches(&it)) {
        Ok(cli) => cli,
        // clap also returns `--help` and `--version` as errors.
        Err(usage) => {
            drop(usage.print());
            return u8::try_from(usage.exit_code()).unwrap_or(1);
        }
    };
    let advice = cli.command.advice();
    let Err(mut error) = run(host, cli, &advice) else {
        return 0;
    };
    if error.is::<holdfast_recovery::cluster::EtcdWentBack>()
        || error.is::<holdfast_region::MustSeed>()
    {
        match host.restart(arguments) {
            Ok(code) => return code,
            // The restart failed, but a supervisor can still restart the process.
            Err(failed) => error = error.context(failed),
        }
    }
    let code = if error.is::<Retired>() { RETIRED } else { 1 };
    // Continuation lines are indented, so that none can be mistaken for a log line.
    let error = escape::lines(&advice.complete_error(&format!("{error:#}")), "\n  ");
    // Ignored: if standard error is closed, there is nowhere else to report to.
    drop(std::io::Write::write_all(
        &mut std::io::stderr(),
        format!("holdfast: {error}\n").as_bytes(),
    ));
    code
}

fn run(host: &dyn Host, cli: cli::Cli, advice: &Advice) -> anyhow::Result<()> {
    match cli.command {
        cli::Command::Standalone { flags, stop_at_eof } => {
            let run = |config| standalone::run(host, config, stop_at_eof);
            serve(host, &flags.sources(), Kind::Standalone, run)
        }
        cli::Command::Server(flags) => serve(host, &flags.sources(), Kind::Node, |config| {
            server::run(host, config)
        }),
        cli::Command::Cluster { dir, command } => {
            runtime(Some(1))?.block_on(Box::pin(crate::cluster::run(host, &dir, command)))
        }
        cli::Command::Ctl { cluster, command } => {
            answer(advice, ctl::run(&cluster.or_default_server(), command))
        }
        cli::Command::Store {
            command: cli::StoreCommand::Scrub(flags),
        } => answer(advice, scrub::run(&flags)),
        cli::Command::Store {
            command: cli::StoreCommand::Check(flags),
        } => answer(advice, store_check::run(&flags)),
        cli::Command::Store {
            command: cli::StoreCommand::Trim(flags),
        } => output(advice, trim::trim(&flags)),
        cli::Command::Store {
            command: cli::StoreCommand::Purge(flags),
        } => output(advice, trim::purge(host, &flags)),
        cli::Command::Store {
            command: cli::StoreCommand::Erase(flags),
        } => output(advice, trim::erase(&flags)),
        cli::Command::Store {
            command: cli::StoreCommand::RenewSecondBucket(server),
        } => output(advice, second_bucket::renew(&server)),
        cli::Command::Backup { server, command } => {
            answer(advice, backups::backup(host, &server, command))
        }
        cli::Command::Restore { server, command } => {
            answer(advice, backups::restore(host, &server, command))
        }
        cli::Command::Branch { server, branch } => {
            answer(advice, backups::branch(host, &server, branch))
        }
        cli::Command::Export { server, export } => {
            answer(advice, export::run(host, &server, export))
        }
        cli::Command::Import { server, import } => answer(advice, import::run(&server, *import)),
        cli::Command::Search { server, search } => output(advice, rows::search(&server, &search)),
        cli::Command::Query { server, query } => output(advice, rows::query(&server, &query)),
        cli::Command::Namespaces { server, list } => {
            output(advice, rows::namespaces(&server, &list))
        }
        cli::Command::Update { server, update } => {
            output(advice, holdfast_commands::update::run(&server, &update))
        }
        cli::Command::Delete { server, delete } => output(advice, rows::delete(&server, &delete)),
        cli::Command::Drop { server, drop } => {
            output(advice, rows::drop_collection(&server, &drop))
        }
        cli::Command::Collections { server, command } => {
            output(advice, catalog::collections(&server, command))
        }
        cli::Command::Models { server, command } => output(advice, models::run(&server, command)),
        cli::Command::Databases { server, command } => {
            output(advice, catalog::databases(&server, command))
        }
        cli::Command::Aliases { server, command } => {
            output(advice, catalog::aliases(&server, command))
        }
        cli::Command::Users { server, command } => output(advice, access::users(&server, command)),
        cli::Command::Roles { server, command } => output(advice, access::roles(&server, command)),
        cli::Command::ApiKeys { server, command } => {
            output(advice, access::api_keys(&server, command))
        }
        cli::Command::Token => print(&local_login::show()?),
        cli::Command::Status(cluster) => answer(
            advice,
            ctl::run(&cluster.or_local_server(), cli::CtlCommand::Status),
        ),
        cli::Command::Copy { server, copy } => answer(advice, copy::run(server, *copy)),
        cli::Command::Changes { server, changes } => {
            runtime(None)?.block_on(changes::run(&server, changes))
        }
        cli::Command::History { server, history } => {
            answer(advice, backups::history(host, &server, history))
        }
        cli::Command::Jobs { server, command } => {
            output(advice, jobs::run(&server, command.unwrap_or_default()))
        }
        cli::Command::Encryption { server, command } => output(advice, keys::run(&server, command)),
        cli::Command::Upgrade { server, command } => output(advice, upgrade::run(&server, command)),
        cli::Command::Region { server, command } => answer(advice, region::run(&server, command)),
        cli::Command::Bootstrap(flags) => answer(advice, bootstrap::run(&flags)),
        cli::Command::Kubernetes { command } => {
            runtime(Some(1))?.block_on(kubernetes::run(command))
        }
        cli::Command::Health {
            http_address,
            restart,
            token_file,
            ca_file,
        } => {
            let tls = holdfast_tls::Options {
                ca_file: ca_file.unwrap_or_default(),
                ..Default::default()
            };
            let client = http::HttpClient::new(&tls)?
                .authorized_by(ctl::authorization(token_file.as_deref())?);
            print(&runtime(Some(1))?.block_on(http::check(&client, http_address, restart))?)
        }
        cli::Command::Certs {
            command: cli::CertsCommand::Dev(flags),
        } => print(&certs::write_dev_set(&flags)?),
        cli::Command::Config {
            command: cli::ConfigCommand::Show(flags),
        } => print(&flags.sources().load(None)?.to_toml()?),
        cli::Command::Convert(flags) => import::convert(&flags),
        cli::Command::Completions { shell } => print(&cli::completions(shell)?),
        cli::Command::ManPages { dir } => cli::write_man_pages(&dir),
        cli::Command::Config {
            command: cli::ConfigCommand::Check(flags),
        } => {
            let config = flags.sources().load(None)?;
            config.check_listening().context("configuration")?;
            config.check_certificates().context("configuration")?;
            let unlikely = machine::budget_warning(config.memory_budget);
            let mut text = String::new();
            for warning in flags
                .sources()
                .warnings()?
                .into_iter()
                .chain(unlikely)
                .chain(config.security_warnings())
            {
                text += &format!("warning: {warning}\n");
            }
            print(&(text + "the configuration is valid\n"))
        }
    }
}

/// Loads the settings, starts logging, and runs a server.
fn serve<F: Future<Output = anyhow::Result<()>>>(
    host: &dyn Host,
    sources: &Sources,
    kind: Kind,
    run: impl FnOnce(Config) -> F,
) -> anyhow::Result<()> {
    let config = sources.load(Some(kind))?;
    config.check_listening().context("configuration")?;
    let runtime = runtime(config.member_roles().is_empty().then(log_node_threads))?;
    let inside = runtime.enter();
    let _traces = host.start_logging(&config)?;
    let reloading = reload::run(host, sources, config.clone(), host.reload_signals()?);
    drop(inside);
    for warning in sources
        .warnings()?
        .into_iter()
        .chain(config.security_warnings())
    {
        tracing::warn!("{warning}");
    }
    let both = future::select(Box::pin(run(config)), Box::pin(reloading));
    runtime.block_on(both).factor_first().0
}

/// Runs a command that only calls a server, and prints its output.
fn output(
    advice: &Advice,
    command: impl Future<Output = anyhow::Result<String>>,
) -> anyhow::Result<()> {
    let output = runtime(Some(1))?.block_on(Box::pin(command))?;
    print(&advice.complete_output(output))
}

/// Runs a command, and prints its output even if the command then fails.
fn answer(
    advice: &Advice,
    command: impl Future<Output = anyhow::Result<(String, anyhow::Result<()>)>>,
) -> anyhow::Result<()> {
    let (output, complete) = runtime(None)?.block_on(command)?;
    print(&advice.complete_output(output))?;
    complete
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
