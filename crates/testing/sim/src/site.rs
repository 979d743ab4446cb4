//! A standalone server or a cluster, with its stores.

use std::{cell::Cell, rc::Rc};

use holdfast_mock_s3::MockS3;
use holdfast_sim_os::Machine;

use crate::{Bucket, Done, Etcd, Node, STANDALONE, Shape, World};

const NAMES: [&str; 3] = ["east", "west", "north"];

/// One site of the layout.
pub struct Site {
    /// The site's index in the layout.
    pub index: usize,
    /// The site's `region.name` setting.
    pub name: &'static str,
    /// Which processes the site has.
    pub shape: Shape,
    /// The site's servers. The first is a proxy, which other sites call.
    pub nodes: Vec<Rc<Node>>,
    /// The site's object store; `None` if that is a folder.
    pub bucket: Option<Bucket>,
    /// The site's second bucket, which the settings call `second`.
    pub second_bucket: Option<Bucket>,
    /// The metadata store of a cluster.
    pub etcd: Option<Etcd>,
    /// Whether operations send calls to the site, and the final checks read it.
    pub takes_clients: Cell<bool>,
}

impl Site {
    /// Starts the stores of the next site, but not its servers.
    pub(crate) fn new(world: &World, shape: Shape) -> Self {
        let index = world.sites().len();
        let name = NAMES[index];
        let mut settings = world.settings();
        settings.extend(&world.key_settings(name));
        let mut start_bucket = |suffix: &str, table: &str, key: &str, value: &str| {
            let bucket = Bucket::start(&format!("{name}-{suffix}"), MockS3::new());
            settings.extend(&bucket.settings(table, &world.credentials()));
            settings.set(key, value);
            bucket
        };
        let bucket = (shape != Shape::Folder)
            .then(|| start_bucket("bucket", "store.s3", "store.kind", "s3"));
        let second_bucket = world.layout.second_bucket.then(|| {
            start_bucket(
                "second",
                "store.backup_locations.second",
                "second_bucket.location",
                "second",
            )
        });
        let etcd = shape
            .is_cluster()
            .then(|| Etcd::start(&format!("{name}-etcd")));
        if let Some(etcd) = &etcd {
            settings.extend(&world.layout.cluster_settings);
            settings.set("etcd.endpoints", vec![format!("http://{}", etcd.address())]);
        }
        let mut nodes = Vec::new();
        for (roles, count) in processes(shape) {
            for zone in 1..=*count {
                let name = match *roles {
                    STANDALONE => name.to_owned(),
                    "all" => format!("{name}-{zone}"),
                    role => format!("{name}-{role}-{zone}"),
                };
                if shape.is_cluster() {
                    settings.set("zone", format!("zone-{zone}"));
                }
                nodes.push(world.add_node(&name, roles, settings.clone()));
            }
        }
        let site = Self {
            index,
            name,
            shape,
            nodes,
            bucket,
            second_bucket,
            etcd,
            takes_clients: Cell::new(true),
        };
        if world.layout.has_regions() {
            site.set("region.name", name);
            site.set("region.address", &site.url());
            if world.layout.logins {
                site.set("region.token_file", &world.token_file());
            }
            if let Some(witness) = &world.witness {
                site.set(
                    "region.witness",
                    &format!("etcd://{}/witness", witness.address()),
                );
            }
            if index > 0 {
                site.set("region.standby_of", &world.site(0).url());
            }
        }
        site
    }

    /// The site's `region.address` setting.
    pub fn url(&self) -> String {
        format!("http://{}", self.nodes[0].address())
    }

    /// Changes a setting for the next start of all the site's servers.
    pub fn set(&self, key: &str, value: &str) {
        self.nodes.iter().for_each(|node| node.set(key, value));
    }

    /// The site's servers that have `role`.
    pub fn with_role(&self, role: &str) -> Vec<Rc<Node>> {
        self.nodes
            .iter()
            .filter(|node| node.has(role))
            .cloned()
            .collect()
    }

    /// For each channel of a cluster, the node that claimed it last.
    pub fn owners(&self) -> Vec<Rc<Node>> {
        let keys = self
            .etcd
            .iter()
            .flat_map(|etcd| etcd.mock.keys("/holdfast/default/channel/"));
        let holder = |(_, claim): (String, Vec<u8>)| {
            self.nodes
                .iter()
                .find(|node| claim.ends_with(node.name.as_bytes()))
                .cloned()
        };
        keys.filter(|(key, _)| key.ends_with("/epoch"))
            .filter_map(holder)
            .collect()
    }

    /// The machines of the site's servers.
    pub fn machines(&self) -> Vec<Machine> {
        self.nodes.iter().map(|node| node.machine).collect()
    }

    /// Starts all the site's servers.
    pub fn start(&self) {
        self.nodes.iter().for_each(|node| node.start());
    }

    /// Kills all the site's servers. They stay down until [`Self::start`].
    pub fn kill(&self) {
        self.nodes.iter().for_each(|node| node.kill());
    }

    /// Fails with the reason if a server is not ready.
    pub async fn ready(&self) -> Done {
        for node in &self.nodes {
            node.ready().await?;
        }
        Ok(())
    }
}

/// Roles, and how many processes have them.
fn processes(shape: Shape) -> &'static [(&'static str, u32)] {
    match shape {
        Shape::Folder | Shape::Bucket => &[(STANDALONE, 1)],
        Shape::Combined => &[("all", 3)],
        Shape::Separate => &[
            ("proxy", 2),
            ("log-node", 3),
            ("coordinator", 2),
            ("stream-node", 2),
            ("query-node", 2),
            ("worker", 1),
        ],
    }
}
