//! What a run consists of: its sites, their machines, and their settings.

use std::{collections::BTreeMap, fmt};

use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};

/// The processes of a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// A standalone server with its objects in its data directory.
    Folder,
    /// A standalone server with its objects in a bucket.
    Bucket,
    /// Three nodes with all roles.
    Combined,
    /// A process for each role.
    Separate,
}

impl Shape {
    /// Whether the site is a cluster, with etcd and log-nodes.
    pub fn is_cluster(self) -> bool {
        matches!(self, Self::Combined | Self::Separate)
    }
}

/// Which databases are encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    /// No database is encrypted.
    Off,
    /// All databases are encrypted from the start.
    Always,
    /// Databases are encrypted only when an operation turns that on.
    Later,
}

impl Encryption {
    /// Returns the encryption mode of a seed.
    pub fn of_seed(seed: u64) -> Self {
        match seed % 14 {
            0 | 6 | 7 => Self::Always,
            13 => Self::Later,
            _ => Self::Off,
        }
    }
}

/// Settings by their dotted keys.
#[derive(Clone, Debug, Default)]
pub struct Settings(BTreeMap<String, serde_json::Value>);

impl Settings {
    /// Sets a text, a number, a boolean or a list.
    pub fn set(&mut self, key: &str, value: impl Into<serde_json::Value>) {
        self.0.insert(key.to_owned(), value.into());
    }

    /// Resets a setting to its default.
    pub fn remove(&mut self, key: &str) {
        self.0.remove(key);
    }

    /// The value of a setting that is text. Empty if it is not set.
    pub fn text(&self, key: &str) -> &str {
        let value = self.0.get(key).and_then(|value| value.as_str());
        value.unwrap_or_default()
    }

    /// The value of a duration. Zero if it is not set.
    pub fn duration(&self, key: &str) -> std::time::Duration {
        humantime::parse_duration(self.text(key)).unwrap_or_default()
    }

    /// Takes over all settings of `other`.
    pub fn extend(&mut self, other: &Self) {
        self.0.extend(other.0.clone());
    }

    fn draw(&mut self, rng: &mut StdRng, choices: &[(&str, &[&str])]) {
        for (key, values) in choices {
            self.parse(key, pick(rng, values));
        }
    }

    fn parse(&mut self, key: &str, value: &str) {
        match value.parse::<u64>() {
            Ok(number) => self.set(key, number),
            Err(_) => self.set(key, value),
        }
    }
}

/// Formats the settings as TOML, whose syntax for these values is the same as JSON's.
impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut settings = self.0.iter();
        settings.try_for_each(|(key, value)| writeln!(f, "{key} = {value}"))
    }
}

/// The values from which each setting is drawn. Hours become seconds and gigabytes become
/// kilobytes, so that all background work happens in a short run. Scenarios get the first value.
const CHOICES: &[(&str, &[&str])] = &[
    ("channels", &["1", "1", "2"]),
    ("memory_budget", &["256MiB", "256MiB", "64MiB", "32MiB"]),
    ("store.cache_bytes_max", &["1GiB", "1GiB", "4MiB"]),
    ("import.direct_bytes_min", &["67108864", "1"]),
    ("coordinator.scheduling_interval", &["2s", "10s"]),
    ("coordinator.small_segments_min", &["2", "4"]),
    ("coordinator.dead_rows_retention", &["4s", "2s", "10m"]),
    ("coordinator.erase_after", &["1day", "5s"]),
    ("coordinator.index_rows_min", &["8", "1024"]),
    ("coordinator.retry_max", &["4s"]),
    ("coordinator.gc_grace", &["15s"]),
    ("coordinator.gc_interval", &["4s"]),
    ("recovery.window", &["1day", "1day", "20s", "10s", "0s"]),
    ("scrub.quick_interval", &["1m", "10s"]),
    ("stream_node.unflushed_age_max", &["1h", "1h", "4s"]),
    ("stream_node.linger", &["5s", "1s"]),
    ("stream_node.flush_retry_max", &["2s"]),
    ("stream_node.archive_cleanup_interval", &["5m", "5s"]),
    ("query_node.linger", &["10s", "1s"]),
    ("query_node.retry_max", &["2s"]),
    ("query_node.warmup", &["sync", "sync", "async", "disable"]),
    ("query_node.active_collections_max", &["4096", "4096", "1"]),
    ("query_node.idle_after", &["2s"]),
];

const CLUSTER_CHOICES: &[(&str, &[&str])] = &[
    ("quorum_wal.heartbeat_interval", &["150ms", "150ms", "50ms"]),
    ("etcd.watch_silence_max", &["5s", "5s", "1s"]),
    ("quorum_wal.segment_age", &["10m", "8s"]),
    ("log_maintenance.local_age_max", &["1h", "5s"]),
    ("log_maintenance.loss_grace", &["30s", "5s"]),
];

/// With segments of this size, the rows of `rows::BULK_IDS` make a shard large enough to
/// be divided by vector.
const TINY_SEGMENTS: &[(&str, &str)] = &[
    ("coordinator.segment_bytes", "16KiB"),
    ("coordinator.large_segment_bytes", "0"),
    ("coordinator.undivided_segments_max", "16"),
    ("coordinator.index_rows_min", "2"),
    ("coordinator.scheduling_interval", "500ms"),
];

/// The sites of a run.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The shape of each site. The first site starts as the primary.
    pub sites: Vec<Shape>,
    /// Whether failovers are automatic.
    pub witness: bool,
    /// Whether each site has a second bucket.
    pub second_bucket: bool,
    /// Whether clients must log in.
    pub logins: bool,
    /// Which databases are encrypted.
    pub encryption: Encryption,
    /// Whether the first collection and most later ones have namespaces.
    pub namespaces: bool,
    /// Whether segments are so small that merges divide the first collection.
    pub division: bool,
    /// The cores of each machine.
    pub cores: usize,
    /// The settings of all servers.
    pub settings: Settings,
    /// Additional settings for the nodes of clusters.
    pub cluster_settings: Settings,
}

impl Layout {
    /// Returns a layout of these sites, with all optional features off.
    pub fn of(sites: &[Shape]) -> Self {
        let first = |choices: &[(&str, &[&str])]| {
            let mut settings = Settings::default();
            for (key, values) in choices {
                settings.parse(key, values[0]);
            }
            settings
        };
        Self {
            sites: sites.to_vec(),
            witness: false,
            second_bucket: false,
            logins: false,
            encryption: Encryption::Off,
            namespaces: false,
            division: false,
            cores: 1,
            settings: first(CHOICES),
            cluster_settings: first(CLUSTER_CHOICES),
        }
    }

    /// Returns the layout with segments so small that merges divide the first collection.
    #[must_use]
    pub fn with_division(mut self) -> Self {
        self.division = true;
        for (key, value) in TINY_SEGMENTS {
            self.settings.parse(key, value);
        }
        self
    }

    /// Draws a random layout. Layouts that cost less CPU time are more likely. Encryption, namespaces
    /// and division follow from the number of the seed, so they shift no choice of other seeds.
    pub fn draw(rng: &mut StdRng, seed: u64) -> Self {
        use Shape::{Bucket, Combined, Folder, Separate};
        let mut single = || pick(rng, &[Folder, Bucket]);
        let a = single();
        let b = single();
        let c = single();
        let mut layout = match rng.random_range(0..100) {
            0..36 => Self::of(&[a]),
            36..58 => Self::of(&[Combined]),
            58..62 => Self::of(&[Separate]),
            62..84 => Self::of(&[a, b]),
            84..88 => Self::of(&[Combined, Combined]),
            88..92 => Self::of(&[Combined, b]),
            92..94 => Self::of(&[a, Combined]),
            _ => Self::of(&[a, b, c]),
        };
        layout.draw_settings(rng);
        layout.encryption = Encryption::of_seed(seed);
        layout.cores = pick(rng, &[1, 1, 2]);
        layout.second_bucket = rng.random_bool(0.3);
        layout.logins = rng.random_bool(0.25);
        if layout.has_regions() {
            let mode = pick(rng, &["off", "fall_back", "wait"]);
            layout.settings.set("region.synchronous", mode);
            layout.witness = mode != "wait" && rng.random_bool(0.5);
        }
        layout.namespaces = matches!(seed % 15, 0 | 4 | 10);
        if matches!(seed % 15, 4 | 13) {
            layout = layout.with_division();
        }
        layout
    }

    pub(crate) fn draw_settings(&mut self, rng: &mut StdRng) {
        self.settings.draw(rng, CHOICES);
        self.cluster_settings.draw(rng, CLUSTER_CHOICES);
    }

    /// Whether the servers have root keys.
    pub fn has_keys(&self) -> bool {
        self.encryption != Encryption::Off
    }

    /// Whether rows are kept apart by namespace or by vector, so that reads skip some segments.
    pub fn divides_rows(&self) -> bool {
        self.namespaces || self.division
    }

    /// Whether there are several sites.
    pub fn has_regions(&self) -> bool {
        self.sites.len() > 1
    }

    /// Whether any site is a cluster.
    pub fn has_cluster(&self) -> bool {
        self.sites.iter().any(|shape| shape.is_cluster())
    }

    /// Whether any site has its objects in a bucket.
    pub fn has_bucket(&self) -> bool {
        self.sites.iter().any(|shape| *shape != Shape::Folder)
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.sites)?;
        let mode = self.settings.text("region.synchronous");
        let options = [
            (!mode.is_empty(), &*format!("synchronous {mode}")),
            (self.sites == [Shape::Combined; 2], "two clusters"),
            (self.witness, "witness"),
            (self.second_bucket, "second bucket"),
            (self.logins, "logins"),
            (self.encryption == Encryption::Always, "encrypted"),
            (self.encryption == Encryption::Later, "encrypted later"),
            (self.namespaces, "namespaces"),
            (self.division && self.namespaces, "divided by namespace"),
            (self.division && !self.namespaces, "divided by vector"),
        ];
        let mut chosen = options.iter().filter(|(is_on, _)| *is_on);
        chosen.try_for_each(|(_, name)| write!(f, ", {name}"))
    }
}

pub(crate) fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).expect("there are choices")
}
