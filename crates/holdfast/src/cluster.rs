//! `holdfast cluster`: sets up a cluster on plain machines, and changes its machines.

use std::path::{Path, PathBuf};

use holdfast_machines::{self as machines, NewCluster};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Write the settings, certificates, keys and systemd units of a secure cluster, in a folder for each
    /// machine. With --ssh, also install and start them.
    Init {
        /// The names or IP addresses of at least three machines.
        #[arg(value_name = "HOST", required = true, value_delimiter = ',')]
        hosts: Vec<String>,
        /// The bucket, such as s3://bucket/prefix, or a folder that all machines share.
        #[arg(long, value_name = "URL|DIR")]
        store: String,
        /// File with the credentials for the bucket. Without it, the machines use their own identity.
        #[arg(long, value_name = "FILE")]
        credentials_file: Option<PathBuf>,
        /// Log in to the machines as this user, now and in later commands. Others than root need sudo.
        #[arg(long, value_name = "USER")]
        ssh: Option<String>,
        /// The zone of each host, separated by commas. By default, each machine is a zone.
        #[arg(long, value_name = "ZONE", value_delimiter = ',')]
        zones: Vec<String>,
        /// A further host at which clients reach the cluster, such as a load balancer.
        #[arg(long, value_name = "HOST", value_delimiter = ',')]
        public_host: Vec<String>,
        /// A setting for all machines, such as store.s3.region=eu-west-1.
        #[arg(long, value_name = "KEY=VALUE")]
        set: Vec<String>,
    },
    /// Add a machine. It also becomes a member of etcd if its zone has none.
    Add {
        /// The name or IP address of the machine.
        host: String,
        /// The zone of the machine. By default, it is a zone of its own.
        #[arg(long)]
        zone: Option<String>,
    },
    /// Replace a lost or running machine, with its etcd member and its log-node.
    Replace {
        /// The node name or the host of the old machine.
        old: String,
        /// The name or IP address of the new machine.
        host: String,
    },
    /// Remove a lost or running machine, with its etcd member and its log-node.
    Remove {
        /// The node name or the host of the machine.
        old: String,
    },
    /// Give all machines new certificates and the current settings.toml, without a restart.
    Renew,
}

/// Runs a command on the operator's folder `dir`, and prints its steps.
pub(crate) async fn run(dir: &Path, command: Command) -> anyhow::Result<()> {
    // A closed output must not interrupt a change of the cluster.
    let say = &|line: &str| drop(crate::program::print(&format!("{line}\n")));
    match command {
        Command::Init {
            hosts,
            store,
            credentials_file,
            ssh,
            zones,
            public_host,
            set,
        } => {
            let new = NewCluster {
                hosts,
                zones,
                store,
                credentials_file,
                settings: set,
                public_hosts: public_host,
                ssh_user: ssh,
            };
            machines::init(dir, &new, say).await
        }
        Command::Add { host, zone } => machines::add(dir, &host, zone.as_deref(), say).await,
        Command::Replace { old, host } => machines::replace(dir, &old, &host, say).await,
        Command::Remove { old } => machines::remove(dir, &old, say).await,
        Command::Renew => machines::renew(dir, say).await,
    }
}
