//! The command line.

mod advice;
mod backups;
mod ctl;
#[cfg(test)]
mod destructive;
mod help;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use anyhow::Context;
use clap::{
    Args, CommandFactory, Parser, Subcommand,
    builder::{PossibleValue, PossibleValuesParser, UnknownArgumentValueParser},
};
use holdfast_commands::{RemoteFlags, access, catalog};
use holdfast_settings::Sources;

use crate::VERSION;

pub(crate) use backups::{
    BackupCommand, BootstrapFlags, BranchFlags, CreateFlags, HistoryFlags, LocalFlags,
    RestoreCommand, Source, parse_backup, parse_size, parse_time,
};
pub(crate) use ctl::{ClusterFlags, CtlCommand, WalCommand};

/// A distributed vector database that is compatible with Milvus.
#[derive(Debug, Parser)]
#[command(name = "holdfast", version = VERSION, arg_required_else_help = true)]
#[command(help_template = help::template())]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The parser of the command line, with examples in the help of each command.
pub(crate) fn command() -> clap::Command {
    help::with_examples(Cli::command(), "")
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a single server: all roles in this process, and nothing else to install.
    #[command(alias = "serve")]
    Standalone {
        #[command(flatten)]
        flags: Flags,
        /// Stop when standard input ends, so that the server ends with the program that started it.
        #[arg(long)]
        stop_at_eof: bool,
    },
    /// Run one or more roles of a cluster in this process.
    Server(ServerFlags),
    /// Set up a secure cluster, change its machines, or recover it.
    Cluster {
        /// The folder with the cluster's settings and keys.
        #[arg(long, value_name = "DIR", default_value = "cluster", global = true)]
        dir: PathBuf,
        #[command(subcommand)]
        command: crate::cluster::Command,
    },
    /// Load tables or documents into a collection, with an inferred schema. Run it again to continue after an
    /// interruption.
    Import {
        #[command(flatten)]
        import: Box<crate::import::ImportFlags>,
        #[command(flatten)]
        server: RemoteFlags,
    },
    /// Find the rows that best match a text or a vector.
    Search {
        #[command(flatten)]
        search: holdfast_commands::rows::SearchFlags,
        #[command(flatten)]
        server: RemoteFlags,
    },
    /// Show or count the rows that match a filter.
    Query {
        #[command(flatten)]
        query: holdfast_commands::rows::QueryFlags,
        #[command(flatten)]
        server: RemoteFlags,
    },
    /// Change some fields of the rows that have given keys or match a filter, and print the command that
    /// undoes it.
    Update {
        #[command(flatten)]
        update: holdfast_commands::update::UpdateFlags,
        #[command(flatten)]
        server: RemoteFlags,
    },
    /// Delete the rows that match a filter, and print the command that undoes it.
    Delete {
        #[command(flatten)]
        delete: holdfast_commands::rows::DeleteFlags,
        #[command(flatten)]
        server: RemoteFlags,
    },
    /// List the collections, or describe one.
    #[command(alias = "collection")]
    Collections {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(subcommand)]
        command: Option<catalog::CollectionsCommand>,
    },
    /// Change the embedding model of a collection while it is searched, or add embeddings.
    #[command(alias = "model")]
    Models {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(subcommand)]
        command: holdfast_commands::models::ModelsCommand,
    },
    /// List, create and drop databases.
    #[command(alias = "database")]
    Databases {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(subcommand)]
        command: Option<catalog::DatabasesCommand>,
    },
    /// List, create and drop further names of collections.
    #[command(alias = "alias")]
    Aliases {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(subcommand)]
        command: Option<catalog::AliasesCommand>,
    },
    /// List, create and drop users, and give them access roles.
    #[command(alias = "user")]
    Users {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(subcommand)]
        command: Option<access::UsersCommand>,
    },
    /// List, create and drop access roles, and give them privileges.
    #[command(alias = "role")]
    Roles {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(subcommand)]
        command: Option<access::RolesCommand>,
    },
    /// List, create and drop the keys that programs use instead of a password.
    #[command(alias = "api-key")]
    ApiKeys {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(subcommand)]
        command: Option<access::ApiKeysCommand>,
    },
    /// Print the login that the server on this machine has generated for root.
    Token,
    /// List the namespaces of a collection. `drop`, `copy` and `export` take one with --namespace.
    Namespaces {
        #[command(flatten)]
        list: holdfast_commands::rows::NamespacesFlags,
        #[command(flatten)]
        server: RemoteFlags,
    },
    /// Drop a collection or a namespace with all its rows.
    Drop {
        #[command(flatten)]
        drop: holdfast_commands::rows::DropFlags,
        #[command(flatten)]
        server: RemoteFlags,
    },
    /// Show the nodes, the collections with their rows, and any problems.
    Status(ClusterFlags),
    /// Inspect and manage a running cluster. `check` and `bundle` are also for a standalone server.
    Ctl {
        #[command(flatten)]
        cluster: ClusterFlags,
        #[command(subcommand)]
        command: CtlCommand,
    },
    /// Encrypt databases, and show or rotate their keys.
    Encryption {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(subcommand)]
        command: holdfast_commands::keys::KeysCommand,
    },
    /// Show whether an upgrade can still be rolled back, or finish it.
    Upgrade {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(subcommand)]
        command: holdfast_commands::upgrade::UpgradeCommand,
    },
    /// Make, check and delete backups. `list`, `show` and `verify` also work without a server.
    Backup {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(subcommand)]
        command: BackupCommand,
    },
    /// Restore collections or rows of a running server from a backup, or to a moment.
    Restore {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(subcommand)]
        command: RestoreCommand,
    },
    /// Show the recovery window of a collection, and a timeline of its changes.
    History {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(flatten)]
        history: HistoryFlags,
    },
    /// Make a writable copy of a collection, which shares its files and outlives it.
    Branch {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(flatten)]
        branch: BranchFlags,
    },
    /// Write a point-in-time copy of a collection to a Parquet or JSON Lines file.
    Export {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(flatten)]
        export: crate::export::ExportFlags,
    },
    /// Copy databases and collections from Milvus, milvus-lite or Holdfast, and verify them. Run it
    /// again to resume.
    Copy {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(flatten)]
        copy: Box<crate::copy::CopyFlags>,
    },
    /// Print the inserts, deletes and schema changes of a collection in order, as JSON Lines.
    Changes {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(flatten)]
        changes: crate::changes::ChangesFlags,
    },
    /// List, show and cancel imports, backups, restores and compactions.
    Jobs {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(subcommand)]
        command: Option<holdfast_commands::jobs::JobsCommand>,
    },
    /// Show a primary and its standby sites in other regions, or change their roles.
    Region {
        #[command(flatten)]
        server: RemoteFlags,
        #[command(subcommand)]
        command: holdfast_commands::region::RegionCommand,
    },
    /// Rebuild a server from a backup, or from its surviving object store.
    Bootstrap(BootstrapFlags),
    /// Inspect and maintain the object store.
    Store {
        #[command(subcommand)]
        command: StoreCommand,
    },
    /// Steps that the Helm chart runs in its Jobs and init containers.
    Kubernetes {
        #[command(subcommand)]
        command: crate::kubernetes::Command,
    },
    /// Ask a process on this machine whether it is ready; fails if it is not.
    Health {
        /// Also fail unless a rolling restart may go on with the next process.
        #[arg(long)]
        restart: bool,
        /// The `http_address` of that process.
        #[arg(
            long,
            value_name = "IP:PORT",
            value_parser = parse_address,
            env = "HOLDFAST_HTTP_ADDRESS",
            default_value = "127.0.0.1:9091"
        )]
        http_address: SocketAddr,
        /// File with `user:password`, an API key or a JWT. With logins, the reason is shown only to a user.
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
        /// CAs of the process's certificate, in PEM. With TLS, --token-file needs it.
        #[arg(long, value_name = "FILE")]
        ca_file: Option<PathBuf>,
    },
    /// Make certificates for TLS.
    Certs {
        #[command(subcommand)]
        command: CertsCommand,
    },
    /// Show or check the configuration.
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Convert an uploaded workbook, Arrow file or document. A server runs this itself.
    #[command(hide = true)]
    Convert(crate::import::ConvertFlags),
    /// Print a script that completes the commands and flags of holdfast in a shell.
    Completions {
        /// The shell.
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Write the manual pages, one for each command, into a directory.
    ManPages {
        /// The directory; it must exist.
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// Verify every stored object of a running server and of its standby sites. Exits with 1 if damage
    /// remains.
    Scrub(crate::scrub::ScrubFlags),
    /// Test the configured bucket: what works, what is required, and what to change.
    Check(StoreFlags),
    /// Give up the oldest history of all collections, and free its bytes.
    Trim(crate::trim::TrimFlags),
    /// Give up all history of a collection, dropped or not, and free its bytes.
    Purge(crate::trim::PurgeFlags),
    /// Erase the deleted rows and dropped fields of a collection now, and give up its history. Exits with 1 unless that is done.
    Erase(crate::trim::EraseFlags),
    /// Keep aside what a refused second bucket has, or give up one that has vanished, and begin a new copy there.
    RenewSecondBucket(RemoteFlags),
}

/// Selects the object store.
#[derive(Debug, Args)]
pub(crate) struct StoreFlags {
    /// Configuration file (TOML) of a standalone server or of a cluster node.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Test this backup location instead of the store: s3://bucket/prefix, or its name in the
    /// settings.
    #[arg(long = "location", value_name = "URL|NAME")]
    pub(crate) place: Option<String>,
    /// Print JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertsCommand {
    /// Write a set for trying things out: a CA with certificates of a server and a client,
    /// and another one for the processes of a cluster. Run again, it renews all but the CAs.
    Dev(DevCertsFlags),
}

/// Settings of a set of certificates.
#[derive(Debug, Args)]
pub(crate) struct DevCertsFlags {
    /// Folder for the files.
    #[arg(long, value_name = "DIR", default_value = "certs")]
    pub(crate) dir: PathBuf,
    /// Additional hosts, as names or IP addresses, at which servers are reached, separated by
    /// commas. Those of this machine and of the folder's earlier certificates are always included.
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    pub(crate) host: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print the effective configuration of a standalone server or a cluster node, as a TOML file
    /// that can be used again.
    Show(Flags),
    /// Check the configuration of a standalone server or of any role of a cluster, and report what
    /// is wrong.
    Check(Flags),
}

/// The script that completes the command line in this shell.
pub(crate) fn completions(shell: clap_complete::Shell) -> anyhow::Result<String> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "holdfast", &mut script);
    String::from_utf8(script).context("the script is not text")
}

/// Writes `holdfast.1`, and a page for each command below it.
pub(crate) fn write_man_pages(dir: &Path) -> anyhow::Result<()> {
    clap_mangen::generate_to(command(), dir)
        .with_context(|| format!("cannot write manual pages to {}", dir.display()))
}

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.parse();
    address.map_err(|_| "it takes an IP address and a port, such as 127.0.0.1:19530")
}

fn refuse_port() -> UnknownArgumentValueParser {
    let known = UnknownArgumentValueParser::suggest_arg("--grpc-address");
    known.and_suggest("it takes an IP address and a port, such as 127.0.0.1:19530")
}

/// Settings of either kind of process. They override the environment and the file.
#[derive(Debug, Args)]
struct ProcessFlags {
    /// Configuration file (TOML).
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Directory for the data of this process.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Address of the public gRPC API.
    #[arg(long, value_name = "IP:PORT", value_parser = parse_address)]
    grpc_address: Option<SocketAddr>,
    /// Address for health, readiness, metrics, status and version.
    #[arg(long, value_name = "IP:PORT", value_parser = parse_address)]
    http_address: Option<SocketAddr>,
    /// Make an empty server a standby site of the one at this URL, such as `http://primary:19530`.
    #[arg(long, value_name = "URL")]
    standby_of: Option<String>,
    /// A common first guess. It does not say which port is meant, nor on which address, so it is
    /// refused with a hint.
    #[arg(long, hide = true, value_parser = refuse_port())]
    port: Option<String>,
    /// Format of log lines: text for people, JSON for programs.
    #[arg(long, value_parser = ["text", "json"])]
    log_format: Option<String>,
    /// Which log lines to write, such as info,holdfast_wal=debug.
    #[arg(long, value_name = "FILTER")]
    log_filter: Option<String>,
}

impl ProcessFlags {
    fn sources(&self) -> Sources {
        Sources::new(self.config.as_deref())
            .flag("data_dir", self.data_dir.as_ref())
            .flag("grpc_address", self.grpc_address)
            .flag("http_address", self.http_address)
            .flag("region.standby_of", self.standby_of.as_ref())
            .flag("log.format", self.log_format.as_ref())
            .flag("log.filter", self.log_filter.as_ref())
    }
}

/// Settings of `holdfast standalone` given on the command line.
#[derive(Debug, Args)]
pub(crate) struct Flags {
    #[command(flatten)]
    process: ProcessFlags,
    /// A Unix socket that serves the public API instead of --grpc-address.
    #[arg(long, value_name = "PATH", conflicts_with = "grpc_address")]
    grpc_socket: Option<PathBuf>,
    /// Memory that data and queries may use, such as 8GiB.
    #[arg(long, value_name = "SIZE")]
    memory_budget: Option<String>,
}

impl Flags {
    pub(crate) fn sources(&self) -> Sources {
        self.process
            .sources()
            .flag("grpc_socket", self.grpc_socket.as_ref())
            .flag("memory_budget", self.memory_budget.as_ref())
    }
}

/// Settings of `holdfast server` given on the command line.
#[derive(Debug, Args)]
pub(crate) struct ServerFlags {
    #[command(flatten)]
    process: ProcessFlags,
    /// Roles of this process, separated by commas.
    #[arg(long, value_parser = roles(), value_delimiter = ',')]
    roles: Option<Vec<String>>,
    /// Name of this node, unique in the cluster.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Failure domain of this node, such as its availability zone or rack.
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
    /// Address that the log-node role listens on.
    #[arg(long, value_name = "IP:PORT", value_parser = parse_address)]
    log_node_address: Option<SocketAddr>,
    /// Address that all other roles listen on for calls within the cluster.
    #[arg(long, value_name = "IP:PORT", value_parser = parse_address)]
    rpc_address: Option<SocketAddr>,
    /// Addresses of etcd, separated by commas.
    #[arg(long, value_delimiter = ',', value_name = "URL")]
    etcd: Option<Vec<String>>,
}

impl ServerFlags {
    pub(crate) fn sources(&self) -> Sources {
        self.process
            .sources()
            .flag("roles", self.roles.as_ref())
            .flag("node", self.node.as_ref())
            .flag("zone", self.zone.as_ref())
            .flag("log_node_address", self.log_node_address)
            .flag("rpc_address", self.rpc_address)
            .flag("etcd.endpoints", self.etcd.as_ref())
    }
}

fn roles() -> PossibleValuesParser {
    let roles = [
        ("log-node", "Keeps copies of the log"),
        ("proxy", "Serves the public API"),
        ("coordinator", "Manages schemas and background jobs"),
        ("stream-node", "Takes writes, and serves unflushed rows"),
        ("query-node", "Serves flushed rows"),
        ("worker", "Builds indexes and merges segments"),
        ("all", "All roles"),
    ];
    PossibleValuesParser::new(roles.map(|(name, help)| PossibleValue::new(name).help(help)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_page_of_settings_has_every_flag() {
        let page = include_str!("../../../docs/reference/configuration.md").lines();
        let listed = page.filter_map(|row| row.strip_prefix("| `--")?.split('`').next());
        let cli = Cli::command();
        let flags = cli.find_subcommand("standalone").unwrap().get_arguments();
        let flags = flags.filter(|flag| !flag.is_hide_set());
        let flags = flags.filter_map(|flag| flag.get_long());
        let flags = flags.filter(|flag| !matches!(*flag, "help" | "version" | "stop-at-eof"));
        assert_eq!(BTreeSet::from_iter(listed), BTreeSet::from_iter(flags));
    }
}
