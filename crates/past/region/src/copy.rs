//! Copies what a primary has into the stores of this site, for seeding and for following.
//!
//! | module    | responsibility                                   |
//! |-----------|--------------------------------------------------|
//! | `keys`    | keys into the metadata store                     |
//! | `objects` | objects into the object store                    |
//! | `limit`   | keeps the link below `region.bandwidth_max`      |

mod keys;
mod limit;
mod objects;

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::AtomicU64},
};

use futures::{StreamExt, stream::BoxStream};
use holdfast_meta::{
    Catalog, FormatLevel, MetaStore,
    topology::{Site, Topology},
};
use holdfast_proto::admin::{
    self as pb, follow_message::Body, replication_client::ReplicationClient,
};
use holdfast_sites::{Connection, Link, Options, failure_of};
use holdfast_storage::{Manifests, ObjectPath, Store};
use holdfast_types::{Code, Failure};
use prost::Message;
use tokio::sync::{Semaphore, watch};

use self::limit::Limit;
pub(crate) use self::{
    keys::{Keys, is_definition},
    objects::Fetched,
};
use crate::compressed::decompress;

/// Number of objects that are copied concurrently. Each takes up to 16 MiB of memory.
const OBJECTS: usize = 8;

/// The messages of a primary. The stream ends when the primary has ended it.
pub(crate) type Messages = BoxStream<'static, Result<Body, Failure>>;

/// Copies the data of one replication group from its primary.
pub(crate) struct Copier {
    pub(crate) group: String,
    /// The URL of the primary.
    pub(crate) address: String,
    pub(crate) link: Arc<Link>,
    pub(crate) meta: Arc<dyn MetaStore>,
    pub(crate) catalog: Arc<Catalog>,
    /// The manifest store, backed by `meta`, which accepts keys of groups whose primary is another
    /// site.
    pub(crate) manifests: Arc<Manifests>,
    limit: Arc<Limit>,
    /// A separate connection for objects, so that records never queue behind them.
    for_objects: parking_lot::Mutex<Option<Connection>>,
    transfers: Semaphore,
    /// Limits the concurrent transfers of files that records are waiting for.
    urgent_transfers: Semaphore,
    /// The objects that are being copied.
    in_flight: watch::Sender<BTreeSet<ObjectPath>>,
    /// Changes of definitions before this timestamp could not be copied.
    pub(crate) history_missed: AtomicU64,
    /// The timestamp up to which the changes of definitions were copied from the history of the primary.
    pub(crate) history_copied: AtomicU64,
}

impl Copier {
    /// A copier from the site that is the group's primary at present.
    pub(crate) fn new(
        group: &str,
        (options, link): (&Options, &Arc<Link>),
        meta: &Arc<dyn MetaStore>,
        catalog: &Arc<Catalog>,
        store: &Arc<Store>,
    ) -> Result<Self, Failure> {
        let topology = topology(catalog)?;
        let primary = topology
            .group(group)
            .and_then(|it| topology.site(it.primary));
        let primary = primary
            .filter(|site| site.id != topology.me)
            .ok_or_else(|| {
                Failure::new(
                    Code::Unavailable,
                    format!("no other site is known as the primary of group {group}"),
                )
            })?;
        Ok(Self::from_site(
            primary,
            group,
            (options, link),
            meta,
            catalog,
            store,
        ))
    }

    /// Creates a copier that reads from `site`. A site that is not the primary provides only files
    /// and archived records.
    pub(crate) fn from_site(
        site: &Site,
        group: &str,
        (options, link): (&Options, &Arc<Link>),
        meta: &Arc<dyn MetaStore>,
        catalog: &Arc<Catalog>,
        store: &Arc<Store>,
    ) -> Self {
        Self {
            group: group.to_owned(),
            address: site.address.clone(),
            link: Arc::clone(link),
            meta: Arc::clone(meta),
            catalog: Arc::clone(catalog),
            manifests: Arc::new(Manifests::new(Arc::clone(meta), Arc::clone(store))),
            limit: Arc::new(Limit::new(options.bandwidth_max.clone())),
            for_objects: parking_lot::Mutex::default(),
            transfers: Semaphore::new(OBJECTS),
            urgent_transfers: Semaphore::new(OBJECTS),
            in_flight: watch::Sender::default(),
            history_missed: AtomicU64::new(0),
            history_copied: AtomicU64::new(0),
        }
    }

    pub(crate) fn store(&self) -> &Arc<Store> {
        self.manifests.store()
    }

    /// Asks the primary for the group's keys and records.
    pub(crate) async fn messages(&self, request: pb::FollowRequest) -> Result<Messages, Failure> {
        let request = pb::FollowRequest {
            topology: topology(&self.catalog)?.to_bytes(),
            group: self.group.clone(),
            newest_level: FormatLevel::NEWEST.number(),
            accepts_compressed: true,
            ..request
        };
        let address = self.address.clone();
        let mut client = client(self.link.connect_separately(&address)?);
        let answer = client.follow(request).await;
        let messages = answer.map_err(|status| failure_of(&address, &status))?;
        let limit = Arc::clone(&self.limit);
        let store = Arc::clone(self.store());
        let bodies = messages.into_inner().then(move |message| {
            let limit = Arc::clone(&limit);
            let store = Arc::clone(&store);
            let message = message.map_err(|status| failure_of(&address, &status));
            async move {
                let message = message?;
                let bytes = message.encoded_len() as u64;
                let message = decompress(message, &store).await?;
                let kind = match message.body {
                    Some(Body::Records(_) | Body::Progress(_)) => "records",
                    Some(
                        Body::Topology(_) | Body::Base(_) | Body::BaseEnd(_) | Body::Change(_),
                    )
                    | None => "keys",
                };
                received(kind, bytes);
                limit.take_first(bytes).await;
                message.body.ok_or_else(|| {
                    let problem = "the primary is of a later release: upgrade standby sites first";
                    Failure::new(Code::Unsupported, problem)
                })
            }
        });
        Ok(bodies.boxed())
    }
}

/// A client that accepts records of any size.
pub(crate) fn client(connection: Connection) -> ReplicationClient<Connection> {
    ReplicationClient::new(connection).max_decoding_message_size(usize::MAX)
}

/// The topology of this site.
pub(crate) fn topology(catalog: &Catalog) -> Result<Arc<Topology>, Failure> {
    let none = || Failure::invalid("this server has no other site");
    catalog.snapshot().topology().cloned().ok_or_else(none)
}

fn received(kind: &'static str, bytes: u64) {
    metrics::counter!("holdfast_region_received_bytes_total", "kind" => kind).increment(bytes);
}
