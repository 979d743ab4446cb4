//! The witness: one value for each group, with compare-and-set, in etcd or in a bucket
//! (`docs/formats/witness.md`).
//!
//! A bucket only has to refuse a second object of the same name. Each version is an object, and the
//! one with the highest number counts.

use std::{path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::TryStreamExt;
use holdfast_backup::OpenLocation;
use holdfast_meta::{
    Expect, MetaStore, Txn, envelope,
    topology::{SiteId, Topology},
};
use holdfast_meta_etcd::{EtcdStore, Tls};
use holdfast_proto::persisted::topology as pb;
use holdfast_sites::Options;
use holdfast_types::{Code, Failure};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, path::Path};
use prost::Message;
use tokio::sync::OnceCell;

use crate::terms::{
    machine::{Reading, WitnessValue},
    within,
};

/// Number of versions that a bucket keeps, so that a listing concurrent with a write finds at least
/// one.
const VERSIONS_KEPT: u64 = 16;

/// The witness of a site. It connects at its first use.
pub(crate) struct Witness {
    place: Place,
    connection: OnceCell<Connection>,
    timeout: Duration,
}

enum Place {
    Etcd(Box<holdfast_meta_etcd::Options>),
    Bucket(Arc<dyn OpenLocation>, String),
}

enum Connection {
    Keys(Box<dyn MetaStore>),
    Objects(Arc<dyn ObjectStore>),
}

impl Witness {
    /// The witness in the settings, if there is one.
    pub(crate) fn new(
        options: &Options,
        locations: Arc<dyn OpenLocation>,
    ) -> Result<Option<Self>, Failure> {
        let place = match options.witness.split_once("://") {
            None if options.witness.is_empty() => return Ok(None),
            Some(("etcd", rest)) => etcd("http", rest, Tls::default())?,
            Some(("etcds", rest)) => {
                let file = |path: &PathBuf| (!path.as_os_str().is_empty()).then(|| path.clone());
                let tls = Tls {
                    ca_file: file(&options.ca_file),
                    cert_file: file(&options.cert_file),
                    key_file: file(&options.key_file),
                    server_name: None,
                };
                etcd("https", rest, tls)?
            }
            _ => Place::Bucket(locations, options.witness.clone()),
        };
        Ok(Some(Self {
            place,
            connection: OnceCell::new(),
            timeout: options.peer_timeout,
        }))
    }

    /// The value of a group.
    pub(crate) async fn read(&self, topology: &Topology, group: &str) -> Result<Reading, Failure> {
        let key = key(group);
        let reading = async { self.connect().await?.get(&key).await };
        let found = within(self.timeout, "it", Box::pin(reading)).await;
        let Some((version, bytes)) = found.map_err(|it| it.within("region.witness"))? else {
            return Ok(Reading::default());
        };
        let value = Some(decode(topology, &key, &bytes)?);
        Ok(Reading { version, value })
    }

    /// Replaces a group's value if it still has version `over`. Only a later read shows whether it
    /// was replaced.
    pub(crate) async fn publish(
        &self,
        topology: &Topology,
        group: &str,
        over: u64,
        value: WitnessValue,
    ) -> Result<(), Failure> {
        let key = key(group);
        let bytes = encode(topology, &key, value);
        let writing = async { self.connect().await?.put(&key, over, bytes).await };
        let written = within(self.timeout, "it", Box::pin(writing)).await;
        written.map_err(|it| it.within("region.witness"))
    }

    async fn connect(&self) -> Result<&Connection, Failure> {
        self.connection
            .get_or_try_init(|| self.place.connect())
            .await
    }
}

/// The etcd at `host:port,host:port/prefix`.
fn etcd(scheme: &str, place: &str, tls: Tls) -> Result<Place, Failure> {
    let (hosts, prefix) = place.split_once('/').unwrap_or((place, ""));
    let endpoints = hosts.split(',').map(|host| format!("{scheme}://{host}"));
    let options = holdfast_meta_etcd::Options {
        endpoints: endpoints.collect(),
        prefix: format!("/{}/", prefix.trim_end_matches('/')),
        tls,
        ..Default::default()
    };
    options.validate().map_err(|problem| {
        Failure::invalid(format!(
            "region.witness: it is not like etcd://host:2379/prefix: {problem}"
        ))
    })?;
    Ok(Place::Etcd(Box::new(options)))
}

impl Place {
    async fn connect(&self) -> Result<Connection, Failure> {
        match self {
            Self::Etcd(options) => {
                let store = EtcdStore::connect((**options).clone()).await?;
                Ok(Connection::Keys(Box::new(store)))
            }
            Self::Bucket(locations, location) => {
                let locations = Arc::clone(locations);
                let location = location.clone();
                // A folder may be on a network file system that hangs.
                let opening = tokio::task::spawn_blocking(move || locations.existing(&location));
                let objects = opening
                    .await
                    .map_err(|it| Failure::internal(it.to_string()))??;
                let probe = Path::from("witness-probe");
                if create(&*objects, &probe, Bytes::new()).await?
                    && create(&*objects, &probe, Bytes::new()).await?
                {
                    let problem = "this bucket ignores If-None-Match, so it can't be a witness: use another, or etcd";
                    return Err(Failure::new(Code::Unsupported, problem));
                }
                Ok(Connection::Objects(objects))
            }
        }
    }
}

impl Connection {
    /// The version and the bytes of a key.
    async fn get(&self, key: &str) -> Result<Option<(u64, Bytes)>, Failure> {
        let objects = match self {
            Self::Keys(store) => {
                return Ok(store.get(key).await?.map(|it| (it.mod_revision, it.value)));
            }
            Self::Objects(objects) => objects,
        };
        let listed: Vec<ObjectMeta> = match objects.list(Some(&Path::from(key))).try_collect().await
        {
            Err(object_store::Error::NotFound { .. }) => Vec::new(),
            listed => listed.map_err(|it| unavailable(&it))?,
        };
        let Some(version) = listed.iter().filter_map(version_of).max() else {
            return Ok(None);
        };
        let found = objects.get(&object(key, version)).await;
        let bytes = found.map_err(|it| unavailable(&it))?.bytes().await;
        Ok(Some((version, bytes.map_err(|it| unavailable(&it))?)))
    }

    async fn put(&self, key: &str, over: u64, bytes: Bytes) -> Result<(), Failure> {
        match self {
            Self::Keys(store) => {
                let expect = match over {
                    0 => Expect::Absent,
                    _ => Expect::Revision(over),
                };
                let txn = Txn::new().expect(key, expect).put(key, bytes);
                Ok(store.txn(txn).await.map(drop)?)
            }
            Self::Objects(objects) => {
                // A late write may bring a deleted version back, but never as the highest.
                let is_new = create(&**objects, &object(key, over + 1), bytes).await?;
                if is_new && over >= VERSIONS_KEPT {
                    // Ignore a failure, which only leaves an old version behind.
                    drop(objects.delete(&object(key, over + 1 - VERSIONS_KEPT)).await);
                }
                Ok(())
            }
        }
    }
}

/// Writes an object, unless there is one of this name.
async fn create(objects: &dyn ObjectStore, path: &Path, bytes: Bytes) -> Result<bool, Failure> {
    match objects
        .put_opts(path, bytes.into(), PutMode::Create.into())
        .await
    {
        Ok(_) => Ok(true),
        Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
        Err(error) => Err(unavailable(&error)),
    }
}

fn unavailable(error: &object_store::Error) -> Failure {
    Failure::new(Code::Unavailable, error.to_string())
}

fn key(group: &str) -> String {
    format!("witness/{group}")
}

fn object(key: &str, version: u64) -> Path {
    Path::from(format!("{key}/{version:020}"))
}

fn version_of(object: &ObjectMeta) -> Option<u64> {
    object.location.filename()?.parse().ok()
}

fn encode(topology: &Topology, key: &str, value: WitnessValue) -> Bytes {
    let wire = pb::Witness {
        term: value.term,
        primary: value.primary.0,
        generation: value.generation,
        successor: value.successor.map(|site| site.0),
        clusters: topology.sites.iter().map(|it| it.cluster.clone()).collect(),
    };
    envelope::seal(key, &wire.encode_to_vec())
}

fn decode(topology: &Topology, key: &str, bytes: &Bytes) -> Result<WitnessValue, Failure> {
    let wire = pb::Witness::decode(envelope::open(key, bytes)?);
    let wire =
        wire.map_err(|it| Failure::new(Code::Corrupt, format!("region.witness: {key}: {it}")))?;
    if !topology
        .sites
        .iter()
        .any(|site| wire.clusters.contains(&site.cluster))
    {
        return Err(Failure::invalid(
            "region.witness: another server uses it: give each its own prefix or folder",
        ));
    }
    Ok(WitnessValue {
        term: wire.term,
        primary: SiteId(wire.primary),
        generation: wire.generation,
        successor: wire.successor.map(SiteId),
    })
}

#[cfg(test)]
mod tests {
    use holdfast_meta::{MemoryStore, topology::Site};
    use object_store::memory::InMemory;

    use super::*;

    #[tokio::test]
    async fn only_a_write_over_the_newest_version_counts() {
        for witness in [
            Connection::Keys(Box::new(MemoryStore::new())),
            Connection::Objects(Arc::new(InMemory::new())),
        ] {
            assert_eq!(witness.get("witness/a").await.unwrap(), None);
            let mut versions = vec![0];
            for round in 0..VERSIONS_KEPT * 2 {
                let bytes = Bytes::from(round.to_string());
                let newest = versions[versions.len() - 1];
                witness
                    .put("witness/a", newest, bytes.clone())
                    .await
                    .unwrap();
                for old in &versions {
                    witness.put("witness/a", *old, "late".into()).await.unwrap();
                }
                let (version, found) = witness.get("witness/a").await.unwrap().unwrap();
                assert_eq!(found, bytes);
                versions.push(version);
            }
            assert_eq!(witness.get("witness/b").await.unwrap(), None);
        }
    }

    #[test]
    fn a_value_keeps_its_bytes_and_belongs_to_one_server() {
        let server = |cluster: &str| {
            Topology::alone(Site {
                cluster: cluster.to_owned(),
                ..Site::default()
            })
        };
        let value = WitnessValue {
            term: 2,
            primary: SiteId(1),
            generation: 7,
            successor: Some(SiteId(0)),
        };
        let bytes = encode(&server("c"), "witness/default", value);
        assert_eq!(bytes[5..], *b"\x08\x02\x10\x01\x18\x07\x20\x00\x2a\x01c");
        assert_eq!(decode(&server("c"), "witness/default", &bytes), Ok(value));
        let refused = decode(&server("d"), "witness/default", &bytes).unwrap_err();
        assert!(refused.message.contains("another server"), "{refused}");
    }

    #[test]
    fn an_etcd_needs_ports_and_a_prefix() {
        let Ok(Place::Etcd(options)) = etcd("http", "a:1,b:2/pair/one", Tls::default()) else {
            panic!("it was refused");
        };
        assert_eq!(options.endpoints, ["http://a:1", "http://b:2"]);
        assert_eq!(options.prefix, "/pair/one/");
        for place in ["a:1", "a/pair", ""] {
            assert!(etcd("http", place, Tls::default()).is_err(), "{place}");
        }
    }
}
