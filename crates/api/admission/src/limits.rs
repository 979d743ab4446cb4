//! Limits for tenants: rates, disk quotas, and calls that a database denies.
//!
//! A call is checked at the site that runs it, before it does anything. If no limit is set, the
//! checks only look at properties: they allocate nothing and measure no request.
//!
//! | module    | what it knows                                    |
//! |-----------|--------------------------------------------------|
//! | `options` | the limits of those that set none themselves     |
//! | `rates`   | token buckets                                    |
//! | `disk`    | how many bytes collections have, and their quota |
//! | `denials` | which calls a database denies                    |
//! | `reservations` | room for what imports have yet to store     |
//! | `tasks`   | restores, branches and snapshots of tenants      |

mod denials;
mod disk;
mod options;
mod rates;
mod reservations;
mod tasks;

use std::{collections::HashSet, sync::Arc};

use holdfast_members::{MemberRole, Members};
use holdfast_meta::{
    Catalog, CatalogSnapshot, CollectionMeta, DatabaseMeta,
    limits::{Denial, Limit},
};
use holdfast_node_api::{Coordinator, StreamNode};
use holdfast_runtime::{Clock, Reloadable};
use holdfast_types::{Code, CollectionId, DatabaseId, Failure};
use metrics::counter;
use parking_lot::Mutex;
use prost::Message;

pub use denials::Ddl;
pub use options::{DefaultLimits, LimitOptions};
pub use reservations::DiskReservation;

const MIB: f64 = (1 << 20) as f64;
/// Maximum number of databases with a label of their own in the refusal metric. The rest share one
/// label.
const LABELS_MAX: usize = 100;

/// The dependencies of a [`Limiter`].
pub struct Components {
    /// The properties of databases and collections.
    pub catalog: Arc<Catalog>,
    /// Reports the sizes of flushed segments.
    pub coordinator: Arc<dyn Coordinator>,
    /// Reports the sizes of unflushed segments.
    pub streams: Arc<dyn StreamNode>,
    /// The source of time.
    pub clock: Arc<dyn Clock>,
}

/// Enforces limits in one process.
pub struct Limiter {
    parts: Components,
    options: Reloadable<LimitOptions>,
    /// The cluster's members, for sharing rates among proxies. `None` if this is the only proxy.
    members: Option<Members>,
    buckets: rates::Buckets,
    usage: disk::Usage,
    reservations: reservations::Reservations,
    /// Held from a restore's quota check until its job exists, so that the next check sees the job.
    starting: tokio::sync::Mutex<()>,
    labels: Mutex<HashSet<String>>,
}

/// The database or collection to which a limit applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Scope {
    Database(DatabaseId),
    Collection(CollectionId),
}

/// A limit that is in force.
#[derive(Clone, Copy, Debug)]
struct Rule {
    scope: Scope,
    limit: Limit,
    /// The limit, in the unit of the property that sets it.
    value: f64,
}

/// A collection and its database, with their current properties.
struct Tenant<'p> {
    limiter: &'p Arc<Limiter>,
    database: Arc<DatabaseMeta>,
    collection: &'p CollectionMeta,
}

impl Limiter {
    /// A limiter with default limits. It gets an equal share of each rate with the other proxies among
    /// `members`.
    #[must_use]
    pub fn new(
        parts: Components,
        options: Reloadable<LimitOptions>,
        members: Option<Members>,
    ) -> Arc<Self> {
        Arc::new(Self {
            parts,
            options,
            members,
            buckets: rates::Buckets::default(),
            usage: disk::Usage::default(),
            reservations: reservations::Reservations::default(),
            starting: tokio::sync::Mutex::default(),
            labels: Mutex::default(),
        })
    }

    pub(crate) fn snapshot(&self) -> Arc<CatalogSnapshot> {
        self.parts.catalog.snapshot()
    }

    /// Admits an insert or an upsert into the partition of this name, or a delete.
    ///
    /// # Errors
    /// A denial, a quota or a rate limit rejects the write.
    pub async fn admit_write(
        self: &Arc<Self>,
        collection: &CollectionMeta,
        limit: Limit,
        partition: &str,
        request: &impl Message,
    ) -> Result<(), Failure> {
        let Some(tenant) = Tenant::of(self, collection) else {
            return Ok(());
        };
        denials::check(self, &tenant.database, Denial::Writing)?;
        if limit != Limit::Delete {
            tenant.check_disk(partition).await?;
        }
        // As in Milvus, an upsert also counts as an insert.
        let limits: &[Limit] = match limit {
            Limit::Upsert => &[Limit::Insert, Limit::Upsert],
            _ => &[limit],
        };
        tenant.charge(limits, || request.encoded_len() as f64 / MIB)
    }

    /// Admits a query, or a search with this many query vectors.
    ///
    /// # Errors
    /// A denial or a rate limit rejects the read.
    pub fn admit_read(
        self: &Arc<Self>,
        collection: &CollectionMeta,
        limit: Limit,
        count: usize,
    ) -> Result<(), Failure> {
        // A read of the past is subject to the collection's current limits.
        let present = (collection.moment)
            .and_then(|moment| self.snapshot().collection(moment.collection).cloned());
        let Some(tenant) = Tenant::of(self, present.as_deref().unwrap_or(collection)) else {
            return Ok(());
        };
        denials::check(self, &tenant.database, Denial::Reading)?;
        tenant.charge(&[limit], || count as f64)
    }

    /// Checks that a stream, which was admitted as a query, may go on.
    ///
    /// # Errors
    /// The database denies reading, or the rate of queries is zero.
    pub fn check_reading(self: &Arc<Self>, collection: &CollectionMeta) -> Result<(), Failure> {
        let tenant = Tenant::of(self, collection);
        tenant.map_or(Ok(()), |t| {
            denials::check(self, &t.database, Denial::Reading)?;
            t.check_not_zero(&t.rules(Limit::Query).collect::<Vec<_>>())
        })
    }

    /// The bytes of files per second that may be imported into a collection; infinite without a limit.
    pub fn import_rate(self: &Arc<Self>, collection: &CollectionMeta) -> f64 {
        let tenant = Tenant::of(self, collection);
        let rules = tenant.iter().flat_map(|it| it.rules(Limit::BulkLoad));
        rules.fold(f64::INFINITY, |rate, rule| rate.min(rule.value * MIB))
    }

    /// Admits the next `bytes` of the files of an import. `false` if it has to wait for its rate.
    ///
    /// # Errors
    /// A denial, a quota or a rate limit of zero rejects the import.
    pub async fn admit_import(
        self: &Arc<Self>,
        collection: &CollectionMeta,
        partition: &str,
        bytes: f64,
    ) -> Result<bool, Failure> {
        let Some(tenant) = Tenant::of(self, collection) else {
            return Ok(true);
        };
        denials::check(self, &tenant.database, Denial::Writing)?;
        tenant.check_disk(partition).await?;
        let rules: Vec<Rule> = tenant.rules(Limit::BulkLoad).collect();
        tenant.check_not_zero(&rules)?;
        // One process admits the rows of all imports, so it has the whole rate.
        let buckets = &self.buckets;
        let now = self.parts.clock.monotonic();
        Ok(rules.is_empty() || buckets.take(&rules, 1.0, bytes / MIB, now).is_ok())
    }
}

impl<'p> Tenant<'p> {
    /// Looks up the collection's database. `None` if the database has just been dropped.
    fn of(limiter: &'p Arc<Limiter>, collection: &'p CollectionMeta) -> Option<Self> {
        let snapshot = limiter.snapshot();
        Some(Self {
            limiter,
            database: Arc::clone(snapshot.database_by_id(collection.database)?),
            collection,
        })
    }

    /// The limits of this kind that the database and the collection have.
    fn rules(&self, limit: Limit) -> impl Iterator<Item = Rule> + use<> {
        let database = &self.database;
        let collection = self.collection;
        let defaults = self.limiter.options.get();
        let rule = |scope, own: Option<f64>, defaults: &DefaultLimits| {
            Some(Rule {
                scope,
                limit,
                value: own.or(defaults.get(limit))?,
            })
        };
        let of_database = rule(
            Scope::Database(database.id),
            database.limit(limit.of_database()),
            &defaults.database,
        );
        let of_collection = rule(
            Scope::Collection(collection.public_id()),
            collection.limit(limit.of_collection()),
            &defaults.collection,
        );
        of_database.into_iter().chain(of_collection)
    }

    /// Charges `amount` to all of these rate limits, or to none if one is exhausted.
    fn charge(&self, limits: &[Limit], amount: impl FnOnce() -> f64) -> Result<(), Failure> {
        let rules: Vec<Rule> = limits.iter().flat_map(|limit| self.rules(*limit)).collect();
        if rules.is_empty() {
            return Ok(());
        }
        self.check_not_zero(&rules)?;
        let limiter = self.limiter;
        let now = self.limiter.parts.clock.monotonic();
        let share = 1.0 / limiter.proxies() as f64;
        let taken = limiter.buckets.take(&rules, share, amount(), now);
        taken.map_err(|rule| {
            let unit = match rule.limit {
                Limit::Search | Limit::Query => 1.0,
                _ => MIB,
            };
            let message = format!(
                "request is rejected by grpc RateLimiter middleware, please retry later: \
                 rate limit exceeded[rate={}]: {}",
                rule.value * unit * share,
                self.describe(rule)
            );
            limiter.refuse(&self.database, rule.key(), Code::RateLimited, message)
        })
    }

    /// Rejects a call if one of its rate limits is zero. Waiting would not help, so clients must
    /// not retry.
    fn check_not_zero(&self, rules: &[Rule]) -> Result<(), Failure> {
        let Some(&rule) = rules.iter().find(|rule| rule.value == 0.0) else {
            return Ok(());
        };
        let rate_type = match rule.limit {
            Limit::Delete => "DMLDelete",
            Limit::BulkLoad => "DMLBulkLoad",
            Limit::Search => "DQLSearch",
            Limit::Query => "DQLQuery",
            Limit::Insert | Limit::Upsert | Limit::Disk => "DMLInsert",
        };
        let message = format!(
            "quota exceeded[reason=rate type: {rate_type}]: {}; raise it or drop the property",
            self.describe(rule)
        );
        let limiter = self.limiter;
        Err(limiter.refuse(&self.database, rule.key(), Code::QuotaExceeded, message))
    }

    fn describe(&self, rule: Rule) -> String {
        let (what, name) = match rule.scope {
            Scope::Database(_) => ("database", &self.database.name),
            Scope::Collection(_) => ("collection", &self.collection.name),
        };
        format!("{} of {what} {name} is {}", rule.key(), rule.value)
    }
}

impl Rule {
    /// The property that sets this limit, or that would override its default.
    fn key(self) -> &'static str {
        match self.scope {
            Scope::Database(_) => self.limit.of_database(),
            Scope::Collection(_) => self.limit.of_collection(),
        }
    }
}

impl Limiter {
    fn proxies(&self) -> usize {
        let count = |members: &Members| {
            let all = members.now();
            all.iter().filter(|m| m.has(MemberRole::Proxy)).count()
        };
        self.members.as_ref().map_or(0, count).max(1)
    }

    /// Builds the failure for a call that the property `limit` rejects, and counts it in the
    /// metrics.
    fn refuse(
        &self,
        database: &DatabaseMeta,
        limit: &'static str,
        code: Code,
        message: String,
    ) -> Failure {
        let mut labels = self.labels.lock();
        if labels.len() < LABELS_MAX {
            labels.insert(database.name.clone());
        }
        let database = labels.get(&database.name).map_or("*", String::as_str);
        let database = database.to_owned();
        counter!("holdfast_proxy_limited_requests_total", "database" => database, "limit" => limit)
            .increment(1);
        Failure::new(code, message)
    }
}
