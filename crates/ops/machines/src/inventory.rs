//! The machines of a cluster, as `cluster.toml` lists them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv6Addr},
};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

use crate::authorities::{Stage, Trust};

pub(crate) const PUBLIC_PORT: u16 = 19_530;
pub(crate) const RPC_PORT: u16 = 19_531;
pub(crate) const LOG_PORT: u16 = 19_540;
pub(crate) const HTTP_PORT: u16 = 9_091;
/// etcd's usual ports are avoided, because Debian's package starts a member of its own there.
pub(crate) const ETCD_CLIENT_PORT: u16 = 19_579;
pub(crate) const ETCD_PEER_PORT: u16 = 19_580;

/// The fewest zones with which etcd and the log survive the loss of one.
const ZONES_MIN: usize = 3;
/// Further members would slow etcd down, and protect against little.
const ETCD_MEMBERS_MAX: usize = 5;

/// A machine that runs all roles.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Machine {
    pub(crate) name: String,
    pub(crate) host: String,
    pub(crate) zone: String,
    pub(crate) has_etcd: bool,
    /// Whether the command that adds this machine has yet to finish.
    pub(crate) is_joining: bool,
}

impl Machine {
    /// The `host:port` at which others reach a port.
    pub(crate) fn address(&self, port: u16) -> String {
        match self.host.parse::<Ipv6Addr>() {
            Ok(ip) => format!("[{ip}]:{port}"),
            Err(_) => format!("{}:{port}", self.host),
        }
    }

    pub(crate) fn url(&self, port: u16) -> String {
        format!("https://{}", self.address(port))
    }

    /// The address on which the machine listens: all of its own, because its host may be a name or behind NAT.
    pub(crate) fn listening(&self, port: u16) -> String {
        match self.host.parse::<Ipv6Addr>() {
            Ok(_) => format!("[::]:{port}"),
            Err(_) => format!("0.0.0.0:{port}"),
        }
    }

    /// The machine's entry in etcd's `initial-cluster`.
    pub(crate) fn etcd_entry(&self) -> String {
        format!("{}={}", self.name, self.url(ETCD_PEER_PORT))
    }
}

/// The machines as a phrase, such as `node-1 (10.0.0.1), node-2 (10.0.0.2)`.
pub(crate) fn describe(machines: &[Machine]) -> String {
    let names = machines
        .iter()
        .map(|it| format!("{} ({})", it.name, it.host));
    Vec::from_iter(names).join(", ")
}

/// The number in the name of a machine. `None` for a name that these commands have not given.
pub(crate) fn number_of(name: &str) -> Option<u32> {
    name.strip_prefix("node-")?.parse().ok()
}

/// The host in the result of [`Machine::address`].
pub(crate) fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

/// The next step of a recovery that has not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Pending {
    /// The machines start an empty etcd, and no node runs.
    StartEtcd,
    /// The metadata are bootstrapped from the store.
    Bootstrap,
    /// A new cluster restores a backup.
    Restore,
}

/// The content of `cluster.toml`. The cluster and each machine keep a copy.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Inventory {
    /// A random text that tells this cluster's files from those of another.
    pub(crate) id: String,
    /// The user as whom commands log in to the machines. `None` if the operator copies the folders.
    pub(crate) ssh_user: Option<String>,
    /// Further hosts in the certificates for clients, such as that of a load balancer.
    pub(crate) public_hosts: Vec<String>,
    /// How many machines the cluster has ever had. No name is used twice.
    pub(crate) machines_named: u32,
    /// Whether etcd was seen to run, so that no member may found it again.
    pub(crate) has_run: bool,
    /// Counts the changes of the folder, so that an older copy can be told from a newer one.
    #[serde(default)]
    pub(crate) revision: u64,
    /// A hash of what the folder had at this revision.
    #[serde(default)]
    pub(crate) digest: String,
    /// How often etcd was replaced by an empty one. Each has its own data directory.
    #[serde(default)]
    pub(crate) recoveries: u32,
    pub(crate) pending: Option<Pending>,
    /// The authorities that are being replaced.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) new_authorities: BTreeMap<Trust, Stage>,
    pub(crate) machines: Vec<Machine>,
}

impl Inventory {
    /// Reads and checks the text of `cluster.toml`.
    pub(crate) fn parse(text: &[u8]) -> anyhow::Result<Self> {
        let inventory: Self = toml::from_slice(text)?;
        ensure!(!inventory.machines.is_empty(), "it has no machines");
        inventory.validate()?;
        Ok(inventory)
    }

    /// The names of the machines that have left.
    pub(crate) fn retired(&self) -> impl Iterator<Item = String> {
        let names = (1..=self.machines_named).map(|number| format!("node-{number}"));
        names.filter(|name| self.machines.iter().all(|it| it.name != *name))
    }

    /// Finds a machine by its name, or the oldest machine with this host.
    pub(crate) fn find(&self, wanted: &str) -> anyhow::Result<Machine> {
        let found = self
            .machines
            .iter()
            .find(|it| it.name == wanted || it.host == wanted);
        found.cloned().with_context(|| {
            format!(
                "there is no machine {wanted:?}: the cluster has {}",
                describe(&self.machines)
            )
        })
    }

    /// Adds a machine, or returns the one that an interrupted command has added at this host. Without a `zone`, the
    /// machine gets that of the `replaced` one, or a new one.
    pub(crate) fn add(
        &mut self,
        host: &str,
        zone: Option<&str>,
        replaced: Option<&Machine>,
    ) -> anyhow::Result<Machine> {
        let staying = || {
            self.machines
                .iter()
                .filter(|it| replaced.is_none_or(|old| old.name != it.name))
        };
        if let Some(joining) = self.machines.iter().find(|it| it.is_joining) {
            ensure!(
                joining.host == host && staying().any(|it| it.is_joining),
                "{0} ({1}) has not finished joining: repeat that command, or undo it with: holdfast cluster remove {0}",
                joining.name,
                joining.host
            );
            return Ok(joining.clone());
        }
        ensure!(
            staying().all(|it| it.host != host),
            "the cluster has a machine at {host} already"
        );
        let number = self.machines_named + 1;
        let zone = zone
            .or(replaced.map(|old| &*old.zone))
            .map_or_else(|| format!("zone-{number}"), str::to_owned);
        let etcd_zones: Vec<&str> = staying()
            .filter(|it| it.has_etcd)
            .map(|it| &*it.zone)
            .collect();
        let machine = Machine {
            name: format!("node-{number}"),
            host: host.to_owned(),
            // With two of four members in one zone, the loss of that zone would stop etcd.
            has_etcd: etcd_zones.len() < ETCD_MEMBERS_MAX && !etcd_zones.contains(&&*zone),
            zone,
            is_joining: true,
        };
        self.machines_named = number;
        self.machines.push(machine.clone());
        self.validate()?;
        Ok(machine)
    }

    /// Stores a changed machine under its name.
    pub(crate) fn update(&mut self, machine: Machine) {
        if let Some(listed) = self.machines.iter_mut().find(|it| it.name == machine.name) {
            *listed = machine;
        }
    }

    /// Takes a machine out of the list.
    pub(crate) fn remove(&mut self, name: &str) {
        self.machines.retain(|it| it.name != name);
    }

    /// Whether the machines, less the one named `without`, survive the loss of a zone.
    pub(crate) fn has_enough_zones(&self, without: Option<&str>) -> bool {
        let members = self
            .machines
            .iter()
            .filter(|it| it.has_etcd && !it.is_joining && Some(&*it.name) != without);
        members.map(|it| &it.zone).collect::<BTreeSet<_>>().len() >= ZONES_MIN
    }

    /// The line by which scripts on a machine recognise it.
    pub(crate) fn identity(&self, machine: &Machine) -> String {
        format!("{} of cluster {}", machine.name, self.id)
    }

    /// The client URLs of etcd's members.
    pub(crate) fn etcd_endpoints(&self) -> Vec<String> {
        let members = self
            .machines
            .iter()
            .filter(|it| it.has_etcd && !it.is_joining);
        members.map(|it| it.url(ETCD_CLIENT_PORT)).collect()
    }

    /// Checks the texts that become parts of paths, unit files and command lines.
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        let is_word = |text: &str| {
            text.starts_with(|c: char| c.is_ascii_alphanumeric())
                && text
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        };
        for host in self
            .machines
            .iter()
            .map(|it| &it.host)
            .chain(&self.public_hosts)
        {
            let is_remote = match host.parse::<IpAddr>() {
                Ok(ip) => !ip.is_loopback() && !ip.is_unspecified(),
                Err(_) => {
                    is_word(host)
                        && host.len() <= 253
                        && host != "localhost"
                        && host.contains(char::is_alphabetic)
                }
            };
            ensure!(
                is_remote,
                "{host:?} is not a host that other machines can reach: give a name or an IP address, without user, port or brackets"
            );
        }
        let names = self.machines.iter().flat_map(|it| [&it.name, &it.zone]);
        for name in names.chain(&self.ssh_user).chain([&self.id]) {
            ensure!(
                is_word(name) && name.len() <= 64,
                "{name:?} is not a name of up to 64 letters, digits, '-', '_' or '.'"
            );
        }
        Ok(())
    }
}
