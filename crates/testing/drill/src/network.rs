//! Network namespaces, which let processes on one machine behave as if each had its own. Needs
//! root, `ip` and `nft`.

use std::{
    io::Write,
    process::{Command, Stdio},
};

use anyhow::{Context, ensure};
use holdfast_meta_etcd::testing::on_path;

/// Direction that is cut, from the point of view of the process inside the namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// Both directions.
    Both,
    /// The process receives nothing, but can send.
    In,
    /// The process can't send, but receives.
    Out,
}

/// The peers from which a namespace is cut off.
#[derive(Clone, Copy, Debug)]
pub enum CutFrom<'a> {
    /// All peers.
    All,
    /// Only the peers with these addresses.
    These(&'a [String]),
    /// All peers except those with these addresses.
    AllBut(&'a [String]),
}

impl CutFrom<'_> {
    /// An `nft` filter for packets of these peers. `far` is the field with the peer's address.
    fn filter(self, far: &str) -> String {
        match self {
            Self::All => String::new(),
            Self::These(addresses) => format!("ip {far} {{ {} }}", addresses.join(", ")),
            Self::AllBut(addresses) => format!("ip {far} != {{ {} }}", addresses.join(", ")),
        }
    }
}

/// A network bridge that connects namespaces with each other and with the host. Removed on drop;
/// drop the namespaces first.
#[derive(Debug)]
pub struct Switch {
    name: String,
    /// The first three octets of all addresses in the bridge's subnet.
    subnet: String,
}

impl Switch {
    /// Creates the bridge for this process.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn make() -> anyhow::Result<Self> {
        let pid = std::process::id();
        let this = Self {
            name: format!("hfd{pid}"),
            // Different for processes that run at the same time, and within the private address
            // range.
            subnet: format!("10.{}.{}", 100 + pid % 128, pid / 128 % 256),
        };
        let name = &this.name;
        run("ip", &["link", "add", name, "type", "bridge"], "")?;
        let address = format!("{}/24", this.address());
        run("ip", &["addr", "add", &address, "dev", name], "")?;
        run("ip", &["link", "set", name, "up"], "")?;
        Ok(this)
    }

    /// The host's address in the bridge's subnet.
    fn address(&self) -> String {
        format!("{}.1", self.subnet)
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        if let Err(error) = run("ip", &["link", "del", &self.name], "") {
            tracing::warn!(
                error = format!("{error:#}"),
                "cannot remove a network bridge"
            );
        }
    }
}

/// A network namespace with one connection to a switch. Removed on drop.
#[derive(Debug)]
pub struct Namespace {
    name: String,
    /// The namespace's network interface at the switch.
    wire: String,
    /// The namespace's IP address.
    pub address: String,
}

/// Whether this process can create namespaces and cut connections.
#[must_use]
pub fn available() -> bool {
    rustix::process::geteuid().is_root()
        && on_path("ip").is_some()
        && on_path("nft").is_some()
        && run("ip", &["netns", "list"], "").is_ok()
}

fn run(program: &str, arguments: &[&str], input: &str) -> anyhow::Result<()> {
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| program.to_owned())?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input.as_bytes())?;
    }
    let done = child.wait_with_output()?;
    ensure!(
        done.status.success(),
        "{program} {}: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&done.stderr).trim()
    );
    Ok(())
}

impl Namespace {
    /// Creates the namespace and its connection. `index` must be unique on this switch.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn make(switch: &Switch, index: u8) -> anyhow::Result<Self> {
        let pid = std::process::id();
        let near = format!("hfd{pid}n{index}");
        let far = format!("hfd{pid}f{index}");
        let name = format!("hfdrill-{pid}-{index}");
        run("ip", &["netns", "add", &name], "")?;
        let this = Self {
            name,
            wire: near.clone(),
            address: format!("{}.{}", switch.subnet, u16::from(index) + 2),
        };
        let wire = ["link", "add", &near, "type", "veth", "peer", "name", &far];
        run("ip", &wire, "")?;
        run("ip", &["link", "set", &far, "netns", &this.name], "")?;
        run("ip", &["link", "set", &near, "master", &switch.name], "")?;
        run("ip", &["link", "set", &near, "up"], "")?;
        let ip = |words: &[&str]| run("ip", &[&["-n", &this.name], words].concat(), "");
        let address = format!("{}/24", this.address);
        ip(&["addr", "add", &address, "dev", &far])?;
        ip(&["link", "set", &far, "up"])?;
        ip(&["link", "set", "lo", "up"])?;
        Ok(this)
    }

    /// The command prefix that runs a program inside the namespace.
    #[must_use]
    pub fn prefix(&self) -> [&str; 4] {
        ["ip", "netns", "exec", &self.name]
    }

    /// Silently drops packets from now on.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn cut(&self, cut: Cut, from: CutFrom<'_>) -> anyhow::Result<()> {
        let mut rules = String::from("table inet cut {\n");
        for (spared, chain, interface, far) in [
            (Cut::Out, "input", "iif", "saddr"),
            (Cut::In, "output", "oif", "daddr"),
        ] {
            if cut != spared {
                let filter = from.filter(far);
                rules += &format!("chain {chain} {{\ntype filter hook {chain} priority 0;\n");
                rules += &format!("{interface}name != \"lo\" {filter} drop\n}}\n");
            }
        }
        rules += "}\n";
        self.nft(&["-f", "-"], &rules)
    }

    /// Lets all packets pass again.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn restore(&self) -> anyhow::Result<()> {
        self.nft(&["delete", "table", "inet", "cut"], "")
    }

    fn nft(&self, words: &[&str], input: &str) -> anyhow::Result<()> {
        let inside = ["netns", "exec", &self.name, "nft"];
        run("ip", &[&inside, words].concat(), input)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // While connections of killed processes close, the kernel keeps the namespace and its
        // interface. Deleting the interface removes it at once.
        let wire = run("ip", &["link", "del", &self.wire], "");
        let name = run("ip", &["netns", "del", &self.name], "");
        if let Err(error) = wire.and(name) {
            tracing::warn!(
                error = format!("{error:#}"),
                "cannot remove a network namespace"
            );
        }
    }
}
