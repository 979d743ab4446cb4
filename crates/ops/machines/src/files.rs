//! Writes the folder of a machine: settings, certificates, systemd units and the script that installs them.

use std::{fs, path::Path};

use anyhow::{Context, ensure};
use holdfast_settings::{Config, Kind, Sources};
use holdfast_tls::authority::{LOCAL_HOSTS, Use};
use holdfast_types::shell::option;
use toml::Value;

use crate::{
    authorities::Trust,
    folder::{Folder, INVENTORY, SETTINGS, SHARED, files_in, read, set, write},
    inventory::{
        ETCD_CLIENT_PORT, ETCD_PEER_PORT, HTTP_PORT, Inventory, LOG_PORT, Machine, PUBLIC_PORT,
        RPC_PORT,
    },
};

/// Where the files are on the machine. `templates/` has the same path.
pub(crate) const INSTALLED: &str = "/etc/holdfast/cluster";
/// The data of a machine are below this folder, apart from those of a standalone server.
const DATA: &str = "/var/lib/holdfast-cluster";

/// The files of a machine's folder that do not come from `shared/`.
pub(crate) const OWN_FILES: [&str; 14] = [
    "holdfast.toml",
    INVENTORY,
    "identity",
    "install",
    "bootstrap",
    "holdfast-cluster.conf",
    "holdfast-etcd.service",
    "etcd.env",
    "ca.pem",
    "server.pem",
    "server.key",
    "peer-ca.pem",
    "peer.pem",
    "peer.key",
];

/// Writes the folders of all machines with new certificates, and saves the inventory unless the
/// settings are invalid.
pub(crate) fn write_all(folder: &mut Folder) -> anyhow::Result<()> {
    folder.update_revision()?;
    for machine in &folder.inventory.machines {
        write_one(folder, machine)?;
    }
    folder.save()?;
    for name in folder.inventory.retired() {
        let dir = folder.path.join(name);
        if dir.exists() {
            fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
        }
    }
    Ok(())
}

/// Writes a machine's settings and the shared files into `dir`. Returns the settings, which it has checked.
pub(crate) fn write_settings(
    folder: &Folder,
    machine: &Machine,
    dir: &Path,
) -> anyhow::Result<Config> {
    let mut settings = folder.settings()?;
    for (key, value) in own_settings(&folder.inventory, machine) {
        ensure!(
            set(&mut settings, key, value)?.is_none(),
            "`holdfast cluster` sets {key} for each machine: remove it from --set or {SETTINGS}"
        );
    }
    let file = dir.join("holdfast.toml");
    let header =
        format!("# `holdfast cluster` overwrites this file. Make changes in its {SETTINGS}.");
    write(&file, format!("{header}\n{settings}"))?;
    let config = Sources::new(Some(&file)).load(Some(Kind::Node))?;
    for (name, content) in files_in(&folder.path.join(SHARED))? {
        write(&dir.join(name), content)?;
    }
    Ok(config)
}

/// The flag with which `holdfast bootstrap` reads the store of these settings.
pub(crate) fn from_store(config: &Config) -> String {
    let store = match config.store.bucket_options() {
        Some(bucket) => bucket.name(),
        None => config.store.path.display().to_string(),
    };
    option("--from", &store)
}

fn write_one(folder: &Folder, machine: &Machine) -> anyhow::Result<()> {
    let inventory = &folder.inventory;
    let dir = folder.of(machine);
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let config = write_settings(folder, machine, &dir)?;
    write_certificates(folder, machine, &dir)?;
    write(&dir.join(INVENTORY), toml::to_string(inventory)?)?;
    if folder.is_recovering() {
        let report = format!("{DATA}/bootstrap-{}-{}", inventory.id, inventory.recoveries);
        let script = include_str!("../templates/bootstrap").replace("@REPORT@", &report);
        write(
            &dir.join("bootstrap"),
            script.replace("@FROM@", &from_store(&config)),
        )?;
    }
    write(&dir.join("identity"), inventory.identity(machine) + "\n")?;
    write(&dir.join("install"), include_str!("../templates/install"))?;
    write(
        &dir.join("holdfast-cluster.conf"),
        include_str!("../templates/holdfast-cluster.conf"),
    )?;
    if machine.has_etcd {
        write(
            &dir.join("holdfast-etcd.service"),
            include_str!("../templates/holdfast-etcd.service"),
        )?;
        write(&dir.join("etcd.env"), etcd_settings(inventory, machine))?;
    }
    Ok(())
}

/// Holdfast and etcd share the peer certificate, because every node has full access to etcd anyway.
fn write_certificates(folder: &Folder, machine: &Machine, dir: &Path) -> anyhow::Result<()> {
    let own = vec![machine.host.clone()];
    let public = [
        own.clone(),
        folder.inventory.public_hosts.clone(),
        LOCAL_HOSTS.map(str::to_owned).to_vec(),
    ]
    .concat();
    for (trust, name, purpose, hosts) in [
        (Trust::Clients, "server", Use::Server, public),
        (Trust::Peers, "peer", Use::Peer, own),
    ] {
        // Without the authority's key, the machine keeps the certificate that it has.
        if let Some(signer) = folder.signer(trust)? {
            signer.issue(dir, name, purpose, &hosts)?;
        }
        let file = format!("{}.pem", trust.stem());
        write(&dir.join(&file), read(&folder.path.join(&file))?)?;
    }
    Ok(())
}

/// The settings that differ between machines, or that depend on where their files are.
pub(crate) fn own_settings(inventory: &Inventory, machine: &Machine) -> Vec<(&'static str, Value)> {
    let mut endpoints = inventory.etcd_endpoints();
    if machine.has_etcd {
        // The nearest member is asked first.
        let local = machine.url(ETCD_CLIENT_PORT);
        endpoints.retain(|url| *url != local);
        endpoints.insert(0, local);
    }
    let file = |name: &str| Value::from(format!("{INSTALLED}/{name}"));
    vec![
        ("roles", Value::from(vec!["all"])),
        ("node", machine.name.clone().into()),
        ("zone", machine.zone.clone().into()),
        (
            "data_dir",
            format!("{DATA}/{}/holdfast", machine.name).into(),
        ),
        ("grpc_address", machine.listening(PUBLIC_PORT).into()),
        ("grpc_advertised", machine.address(PUBLIC_PORT).into()),
        ("rpc_address", machine.listening(RPC_PORT).into()),
        ("rpc_advertised", machine.address(RPC_PORT).into()),
        ("log_node_address", machine.listening(LOG_PORT).into()),
        ("log_node_advertised", machine.address(LOG_PORT).into()),
        ("http_address", machine.listening(HTTP_PORT).into()),
        ("tls.cert_file", file("server.pem")),
        ("tls.key_file", file("server.key")),
        ("tls.ca_file", file("ca.pem")),
        ("peer_tls.cert_file", file("peer.pem")),
        ("peer_tls.key_file", file("peer.key")),
        ("peer_tls.ca_file", file("peer-ca.pem")),
        ("etcd.endpoints", endpoints.into()),
        ("etcd.tls.cert_file", file("peer.pem")),
        ("etcd.tls.key_file", file("peer.key")),
        ("etcd.tls.ca_file", file("peer-ca.pem")),
    ]
}

/// The environment of etcd. It reads the `INITIAL` variables only while its data directory is empty.
fn etcd_settings(inventory: &Inventory, machine: &Machine) -> String {
    let members: Vec<String> = inventory
        .machines
        .iter()
        .filter(|it| it.has_etcd)
        .map(Machine::etcd_entry)
        .collect();
    let state = if inventory.has_run { "existing" } else { "new" };
    // A recovery leaves the data of the earlier etcd where they are.
    let suffix = match inventory.recoveries {
        0 => String::new(),
        number => format!("-{number}"),
    };
    let variables = [
        ("NAME", machine.name.clone()),
        ("DATA_DIR", format!("{DATA}/{}/etcd{suffix}", machine.name)),
        (
            "LISTEN_CLIENT_URLS",
            format!("https://{}", machine.listening(ETCD_CLIENT_PORT)),
        ),
        ("ADVERTISE_CLIENT_URLS", machine.url(ETCD_CLIENT_PORT)),
        (
            "LISTEN_PEER_URLS",
            format!("https://{}", machine.listening(ETCD_PEER_PORT)),
        ),
        ("INITIAL_ADVERTISE_PEER_URLS", machine.url(ETCD_PEER_PORT)),
        ("INITIAL_CLUSTER", members.join(",")),
        ("INITIAL_CLUSTER_STATE", state.to_owned()),
        ("INITIAL_CLUSTER_TOKEN", format!("{}{suffix}", inventory.id)),
    ];
    let own = variables
        .map(|(name, value)| format!("ETCD_{name}={value}\n"))
        .concat();
    own + include_str!("../templates/etcd.env")
}
