//! `holdfast kubernetes`: what the Jobs and init containers of the Helm chart run.

use std::{io::Write, path::PathBuf};

use holdfast_kubernetes::{etcd, rollout};
use holdfast_settings::{Kind, Sources};

/// A step of the Helm chart.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Replace the outdated pods of StatefulSets, each only while all others of its set are ready.
    Rollout {
        /// Labels of the StatefulSets and their pods, in the namespace of this pod.
        #[arg(long, value_name = "KEY=VALUE,...")]
        selector: String,
        /// Host of the API server.
        #[arg(long, env = "KUBERNETES_SERVICE_HOST")]
        api_host: String,
        /// Port of the API server.
        #[arg(long, env = "KUBERNETES_SERVICE_PORT")]
        api_port: u16,
    },
    /// Wait until etcd answers.
    WaitForEtcd {
        /// Configuration file (TOML) of any node of the cluster.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Also wait until it belongs to a cluster, which it does once a bootstrap has begun.
        #[arg(long)]
        with_cluster: bool,
    },
    /// If a member of etcd has lost its data, register it as a new member.
    ReplaceEtcdMember {
        /// Configuration file (TOML) of any node of the cluster.
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// The data directory of that member, which must not be running.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// The URL at which the other members reach it.
        #[arg(long, value_name = "URL")]
        peer_url: String,
    },
}

/// Runs the command, which reports its steps on standard error.
pub(crate) async fn run(command: Command) -> anyhow::Result<()> {
    let mut last = String::new();
    let say = &mut |text: String| {
        if text != last {
            drop(writeln!(std::io::stderr(), "{text}"));
            last = text;
        }
    };
    let load = |file: PathBuf| Sources::new(Some(&file)).load_client(Some(Kind::Node));
    match command {
        Command::Rollout {
            selector,
            api_host,
            api_port,
        } => rollout::run(&api_host, api_port, &selector, say).await,
        Command::WaitForEtcd {
            config,
            with_cluster,
        } => {
            let options = load(config)?.etcd;
            etcd::wait(&options, with_cluster, say).await
        }
        Command::ReplaceEtcdMember {
            config,
            data_dir,
            peer_url,
        } => {
            let options = load(config)?.etcd;
            etcd::replace_member(options, &data_dir, &peer_url, say).await
        }
    }
}
