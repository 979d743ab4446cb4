//! Writes the folder of a machine: settings, certificates, systemd units and the script that installs them.

use std::{fs, path::Path};

use anyhow::{Context, ensure};
use holdfast_settings::{Kind, Sources};
use holdfast_tls::authority::{Authority, LOCAL_HOSTS, Use};
use toml::{Table, Value};

use crate::{
    folder::{Folder, SETTINGS, SHARED, read, set, write},
    inventory::{
        ETCD_CLIENT_PORT, ETCD_PEER_PORT, HTTP_PORT, Inventory, LOG_PORT, Machine, PUBLIC_PORT,
        RPC_PORT,
    },
};

/// Where the files are on the machine. `templates/` has the same path.
pub(crate) const INSTALLED: &str = "/etc/holdfast/cluster";
/// The data of a machine are below this folder, apart from those of a standalone server.
const DATA: &str = "/var/lib/holdfast-cluster";

/// Writes the folders of all machines, with new certificates.
pub(crate) fn write_all(folder: &Folder) -> anyhow::Result<()> {
    folder
        .inventory
        .machines
        .iter()
        .try_for_each(|machine| write_one(folder, machine))
}

/// Writes the folder of a machine, with new certificates, and checks its settings.
pub(crate) fn write_one(folder: &Folder, machine: &Machine) -> anyhow::Result<()> {
    let inventory = &folder.inventory;
    let dir = folder.of(machine);
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let file = dir.join("holdfast.toml");
    write(
        &file,
        format!(
            "# `holdfast cluster` overwrites this file. Make changes in its {SETTINGS}.\n{}",
            settings(folder, machine)?
        ),
    )?;
    Sources::new(Some(&file)).load(Some(Kind::Node))?;

    let shared = folder.path.join(SHARED);
    for entry in
        fs::read_dir(&shared).with_context(|| format!("cannot read {}", shared.display()))?
    {
        let entry = entry?;
        write(&dir.join(entry.file_name()), read(&entry.path())?)?;
    }
    write_certificates(folder, machine, &dir)?;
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
    for (authority, name, purpose, hosts) in [
        ("ca", "server", Use::Server, public),
        ("peer-ca", "peer", Use::Peer, own),
    ] {
        Authority::open(&folder.path, authority)?.issue(dir, name, purpose, &hosts)?;
        let file = format!("{authority}.pem");
        write(&dir.join(&file), read(&folder.path.join(&file))?)?;
    }
    Ok(())
}

fn settings(folder: &Folder, machine: &Machine) -> anyhow::Result<Table> {
    let common = folder.path.join(SETTINGS);
    let mut settings: Table =
        toml::from_slice(&read(&common)?).with_context(|| common.display().to_string())?;
    let mut endpoints = folder.inventory.etcd_endpoints();
    if machine.has_etcd {
        // The nearest member is asked first.
        let local = machine.url(ETCD_CLIENT_PORT);
        endpoints.retain(|url| *url != local);
        endpoints.insert(0, local);
    }
    let file = |name: &str| Value::from(format!("{INSTALLED}/{name}"));
    for (key, value) in [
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
    ] {
        ensure!(
            set(&mut settings, key, value)?.is_none(),
            "`holdfast cluster` sets {key} for each machine: remove it from --set or {SETTINGS}"
        );
    }
    Ok(settings)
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
    let variables = [
        ("NAME", machine.name.clone()),
        ("DATA_DIR", format!("{DATA}/{}/etcd", machine.name)),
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
        ("INITIAL_CLUSTER_TOKEN", inventory.id.clone()),
    ];
    let own = variables
        .map(|(name, value)| format!("ETCD_{name}={value}\n"))
        .concat();
    own + include_str!("../templates/etcd.env")
}
