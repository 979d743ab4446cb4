//! `holdfast cluster fetch`: rebuilds a lost or outdated folder from the files of a machine.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, ensure};
use holdfast_tls::{authority::LOCAL_HOSTS, dev::hosts_of};
use toml::{Table, Value};

use crate::{
    Say, Trust,
    files::{self, OWN_FILES},
    folder::{Draft, Folder, INVENTORY, SETTINGS, SETTINGS_HEADER, SHARED, files_in, read, write},
    inventory::{Inventory, Machine, describe, host_of, number_of},
    record::{self, Record},
    running::{OPERATOR_FILES, RunningCluster},
    ssh,
};

/// Where the files of a machine come from.
#[derive(Debug)]
pub enum Origin {
    /// The machine itself, over ssh.
    Machine {
        /// The machine's name or IP address.
        host: String,
        /// The user to log in as. By default, that of the outdated folder.
        user: Option<String>,
    },
    /// A copy of the machine's `/etc/holdfast/cluster`.
    Copy(PathBuf),
}

/// Writes the folder `dir` anew. An existing folder is moved aside, and gives the keys of the
/// authorities, which no machine has.
///
/// # Errors
/// The machine's files can't be read, or they belong to another cluster than the existing folder.
pub async fn fetch(dir: &Path, origin: Origin, say: Say<'_>) -> anyhow::Result<()> {
    let earlier = dir.exists().then(|| Folder::open(dir)).transpose()?;
    let mut user = earlier
        .as_ref()
        .and_then(|it| it.inventory.ssh_user.clone());
    let downloaded = tempfile::tempdir()?;
    let installed = match &origin {
        Origin::Copy(path) => path.as_path(),
        Origin::Machine { host, user: given } => {
            user = given.clone().or(user);
            let user = user.as_ref().context(
                "name the user for ssh with --ssh, or copy a machine's /etc/holdfast/cluster here and give it to --from",
            )?;
            ssh::download(user, host, downloaded.path()).await?;
            downloaded.path()
        }
    };
    let draft = Draft::beside(dir)?;
    let (mut inventory, has_list) = copy_files(installed, draft.path())?;
    inventory.ssh_user.clone_from(&user);
    write(&draft.path().join(INVENTORY), toml::to_string(&inventory)?)?;
    let mut folder = Folder::open(draft.path())?;
    let connected = RunningCluster::connect(&folder).await;
    match &connected {
        Ok(cluster) => adopt(&mut folder.inventory, Record::read(cluster).await?),
        Err(problem) => {
            ensure!(
                has_list,
                "an earlier release has installed this machine, so only etcd knows the other machines: {problem:#}"
            );
            folder.inventory.pending = None;
            say("etcd does not answer, so the list of machines is the one that this machine has");
        }
    }
    folder.inventory.ssh_user = user;
    if let Some(earlier) = &earlier {
        ensure!(
            earlier.inventory.id == folder.inventory.id,
            "{} is the folder of another cluster: choose another --dir",
            dir.display()
        );
        copy_keys(earlier, &folder)?;
    }
    // A replacement whose new key is lost begins again.
    let has_key = |trust: Trust| {
        draft
            .path()
            .join(format!("{}.key", trust.next_stem()))
            .exists()
    };
    let replaced = &mut folder.inventory.new_authorities;
    replaced.retain(|trust, _| has_key(*trust));
    let recorded = folder.inventory.digest.clone();
    files::write_all(&mut folder)?;
    if !recorded.is_empty() && recorded != folder.inventory.digest {
        say(&format!(
            "warning: this machine may have missed a change. Check {SETTINGS} and {SHARED}/ before you install them"
        ));
    }
    if let Ok(cluster) = &connected {
        record::store(&folder, cluster).await?;
    }
    if earlier.is_some() {
        let aside = move_aside(dir)?;
        say(&format!("moved the earlier folder to {}", aside.display()));
    }
    let folder = draft.keep(folder, dir)?;
    let machines = describe(&folder.inventory.machines);
    say(&format!("wrote {}/, for {machines}", dir.display()));
    for trust in Trust::ALL {
        if folder.signer(trust)?.is_none() {
            say(&format!(
                "no machine has {}.key, which new certificates need. Run: {}",
                trust.stem(),
                trust.command()
            ));
        }
    }
    Ok(())
}

/// Writes what a machine's files tell into a folder. Returns an inventory, and whether that is the
/// machine's list of all machines. Otherwise it has only those that the machine's settings name.
fn copy_files(installed: &Path, dir: &Path) -> anyhow::Result<(Inventory, bool)> {
    let file = |name: &str| read(&installed.join(name));
    let identity = String::from_utf8(file("identity")?)?;
    let (name, id) = (identity.trim().split_once(" of cluster "))
        .context("the file identity is not that of a machine")?;
    let mut settings: Table = toml::from_slice(&file("holdfast.toml")?)?;
    let list = installed.join(INVENTORY);
    let has_list = list.exists();
    let inventory = if has_list {
        Inventory::parse(&read(&list)?).context(INVENTORY)?
    } else {
        inventory_of_etcd(installed, id, &settings)?
    };
    let any = inventory
        .find(name)
        .unwrap_or_else(|_| inventory.machines[0].clone());
    for (key, _) in files::own_settings(&inventory, &any) {
        remove(&mut settings, key);
    }
    write(&dir.join(SETTINGS), format!("{SETTINGS_HEADER}{settings}"))?;
    for (name, content) in files_in(installed)? {
        let is_hidden = name.as_encoded_bytes().starts_with(b".");
        if !is_hidden && OWN_FILES.iter().all(|own| name != *own) {
            write(&dir.join(SHARED).join(name), content)?;
        }
    }
    for trust in Trust::ALL {
        let name = format!("{}.pem", trust.stem());
        write(&dir.join(&name), file(&name)?)?;
    }
    for (name, peer) in OPERATOR_FILES.into_iter().zip(["peer.pem", "peer.key"]) {
        write(&dir.join(name), file(peer)?)?;
    }
    let token = [b"root:", file("root-password")?.trim_ascii(), b"\n"].concat();
    write(&dir.join("root.token"), token)?;
    Ok((inventory, has_list))
}

/// An inventory that is just enough to reach the etcd in a machine's settings.
fn inventory_of_etcd(installed: &Path, id: &str, settings: &Table) -> anyhow::Result<Inventory> {
    let endpoints = settings
        .get("etcd")
        .and_then(|it| it.get("endpoints")?.as_array());
    let urls = endpoints.context("holdfast.toml has no etcd.endpoints")?;
    let hosts = urls
        .iter()
        .filter_map(|it| it.as_str()?.strip_prefix("https://"));
    let machines = hosts.zip(1..).map(|(address, number)| Machine {
        name: format!("etcd-{number}"),
        host: host_of(address).to_owned(),
        zone: "unknown".to_owned(),
        has_etcd: true,
        is_joining: false,
    });
    let advertised = settings.get("grpc_advertised").and_then(Value::as_str);
    let own = advertised.map(host_of).unwrap_or_default();
    let mut public_hosts = hosts_of(&installed.join("server.pem")).unwrap_or_default();
    public_hosts.retain(|it| it != own && !LOCAL_HOSTS.contains(&it.as_str()));
    let inventory = Inventory {
        id: id.to_owned(),
        public_hosts,
        has_run: true,
        machines: machines.collect(),
        ..Inventory::default()
    };
    ensure!(!inventory.machines.is_empty(), "etcd.endpoints is empty");
    Ok(inventory)
}

/// Replaces an inventory by what the cluster knows.
fn adopt(inventory: &mut Inventory, record: Record) {
    if let Some(stored) = record.inventory {
        *inventory = stored;
        return;
    }
    let names = record
        .machines
        .iter()
        .map(|it| &it.name)
        .chain(&record.retired);
    let highest = names.filter_map(|it| number_of(it)).max().unwrap_or(0);
    inventory.machines_named = inventory.machines_named.max(highest);
    inventory.machines = record.machines;
    inventory.has_run = true;
}

/// Copies the login, and the keys of those authorities that the machines still trust.
fn copy_keys(earlier: &Folder, folder: &Folder) -> anyhow::Result<()> {
    let mut names = vec!["root.token".to_owned()];
    for trust in Trust::ALL {
        let trusted = format!("{}.pem", trust.stem());
        if read(&earlier.path.join(&trusted))? == read(&folder.path.join(&trusted))? {
            let next = trust.next_stem();
            names.push(format!("{}.key", trust.stem()));
            names.extend([format!("{next}.pem"), format!("{next}.key")]);
        }
    }
    for name in names.iter().filter(|it| earlier.path.join(it).exists()) {
        write(&folder.path.join(name), read(&earlier.path.join(name))?)?;
    }
    Ok(())
}

/// Renames a folder, which may have the last copy of an earlier root key. Returns its new path.
fn move_aside(dir: &Path) -> anyhow::Result<PathBuf> {
    let dir = dir.components().as_path();
    let mut candidates =
        (1..u32::MAX).map(|number| dir.with_added_extension(format!("old-{number}")));
    let aside = candidates
        .find(|it| !it.exists())
        .context("no name is free")?;
    fs::rename(dir, &aside).with_context(|| format!("cannot move {}", dir.display()))?;
    Ok(aside)
}

/// Removes the value at a dotted key, and the tables that are empty then.
fn remove(table: &mut Table, key: &str) {
    let (first, rest) = key.split_once('.').unwrap_or((key, ""));
    if let Some(Value::Table(inner)) = table.get_mut(first) {
        remove(inner, rest);
        if !inner.is_empty() {
            return;
        }
    }
    table.remove(first);
}
