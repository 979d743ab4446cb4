//! The [`MetaStore`] over etcd.
//!
//! Every read is linearizable, and every transaction is one transaction of etcd. A key is stored
//! under the cluster's prefix, and its value as it is. Revisions are those of etcd: they begin at 1
//! or later, and skip numbers when others write to the same etcd.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use async_trait::async_trait;
use etcd_client::{Client, GetOptions, ResponseHeader, TxnOp, proto::PbKeyValue};
use holdfast_meta::{MetaError, MetaStore, Range, Txn, TxnOutcome, Versioned, WatchStream};
use tokio_util::sync::CancellationToken;

use crate::{
    Options,
    fault::Fault,
    keyspace::{Keyspace, end_of, revision},
    members::{Members, Repeatable},
    watcher::{Shared, Watcher},
};

/// Number of keys in the first page of a range. Later pages get more keys as long as they are
/// small.
const PAGE_KEYS: i64 = 256;
const PAGE_KEYS_MAX: i64 = 4_096;
/// Once a page is larger than this, the number of keys per page stops growing.
const PAGE_BYTES: usize = 1 << 20;
/// Maximum size of an answer. A page that would be larger is requested again with half the keys.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Maximum attempts of a listing. It starts over when its revision is compacted before it is
/// complete.
const LISTING_ATTEMPTS_MAX: usize = 5;

/// Metadata in etcd. Any number of processes can share it.
#[derive(Debug)]
pub struct EtcdStore {
    shared: Shared,
}

impl EtcdStore {
    /// Connects to the first member that answers, and logs in.
    ///
    /// # Errors
    /// [`MetaError::Refused`] for invalid settings, [`MetaError::Denied`] for wrong credentials,
    /// [`MetaError::Unreachable`] when no member with a leader is found within `operation_timeout`.
    pub async fn connect(options: Options) -> Result<Self, MetaError> {
        let members = Members::new(options.clone()).await?;
        Self::connect_to(members, options).await
    }

    /// Connects to an etcd whose metadata are to be replaced. Even an outdated one is accepted.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn connect_to_replace(options: Options) -> Result<Self, MetaError> {
        let members = Members::new(options.clone()).await?;
        members.history().replace_all();
        Self::connect_to(members, options).await
    }

    async fn connect_to(members: Members, options: Options) -> Result<Self, MetaError> {
        let keys = Keyspace::new(options.prefix);
        let store = Self {
            shared: Shared {
                members: Arc::new(members),
                keys,
                closed: CancellationToken::new(),
                changed: Arc::new(AtomicU64::new(0)),
            },
        };
        // Fail now if every request would fail, because there is no leader or no permission to read
        // the prefix.
        let from = store.shared.keys.full("");
        let end = end_of(&from);
        let mut refused = store.outdated_reason();
        let page = tokio::select! {
            page = store.page("connect", &from, &end, 1, 0) => page.map(drop),
            // Only an outdated etcd answers, and asking again would not change that.
            Ok(text) = refused.wait_for(Option::is_some) => {
                Err(Fault::NotApplied(text.as_deref().unwrap_or_default().to_owned()))
            }
        };
        page.map_err(|fault| store.error(fault))?;
        store.warn_if_full().await;
        Ok(store)
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    fn error(&self, fault: Fault) -> MetaError {
        fault.into_meta(self.shared.members.name())
    }

    /// Reads the first keys of `from..end` at a revision; 0 means the newest.
    async fn page(
        &self,
        operation: &'static str,
        from: &[u8],
        end: &[u8],
        limit: i64,
        at: i64,
    ) -> Result<Page, Fault> {
        let ask = |client: Arc<Client>| async move {
            let options = GetOptions::new()
                .with_range(end)
                .with_limit(limit)
                .with_revision(at);
            client
                .kv_client()
                .max_decoding_message_size(ANSWER_BYTES_MAX)
                .get(from, Some(options))
                .await
        };
        let members = &self.shared.members;
        let answer = members.call(operation, Repeatable::Always, ask).await?;
        Ok(Page {
            revision: header_revision(answer.header())?,
            more: answer.more(),
            kvs: answer.0.kvs,
        })
    }

    /// Reads all keys under a prefix, page by page, all at the revision of the first page.
    async fn list(&self, prefix: &[u8]) -> Result<Listing, Fault> {
        let end = end_of(prefix);
        let mut from = prefix.to_vec();
        let mut listing = Listing::default();
        let mut limit = PAGE_KEYS;
        loop {
            let at = i64::try_from(listing.revision).unwrap_or(i64::MAX);
            let page = match self.page("range", &from, &end, limit, at).await {
                Err(Fault::AnswerTooLarge(_)) if limit > 1 => {
                    limit /= 2;
                    continue;
                }
                page => page?,
            };
            if listing.revision == 0 {
                listing.revision = page.revision;
            }
            let bytes: usize = page.kvs.iter().map(|kv| kv.value.len()).sum();
            if bytes < PAGE_BYTES {
                limit = (limit * 2).min(PAGE_KEYS_MAX);
            }
            let last = page.kvs.last().map(|kv| kv.key.clone());
            listing.kvs.extend(page.kvs);
            match last {
                Some(last) if page.more => {
                    from = last;
                    // The first key after the last one.
                    from.push(0);
                }
                _ => return Ok(listing),
            }
        }
    }
}

/// Part of a range.
struct Page {
    kvs: Vec<PbKeyValue>,
    revision: u64,
    more: bool,
}

#[derive(Default)]
struct Listing {
    kvs: Vec<PbKeyValue>,
    revision: u64,
}

impl Drop for EtcdStore {
    fn drop(&mut self) {
        self.shared.closed.cancel();
    }
}

#[async_trait]
impl MetaStore for EtcdStore {
    async fn get(&self, key: &str) -> Result<Option<Versioned>, MetaError> {
        let key = self.shared.keys.full(key);
        let ask = |client: Arc<Client>| {
            let key = key.clone();
            async move { client.kv_client().get(key, None).await }
        };
        let members = &self.shared.members;
        let answer = members.call("get", Repeatable::Always, ask).await;
        let mut kvs = answer.map_err(|fault| self.error(fault))?.0.kvs;
        kvs.pop()
            .map(|kv| self.shared.keys.versioned(kv))
            .transpose()
    }

    async fn range(&self, prefix: &str) -> Result<Range, MetaError> {
        let prefix = self.shared.keys.full(prefix);
        let mut attempts = 1;
        let listing = loop {
            match self.list(&prefix).await {
                Err(Fault::Compacted) if attempts < LISTING_ATTEMPTS_MAX => attempts += 1,
                listing => break listing.map_err(|fault| self.error(fault))?,
            }
        };
        let items = listing
            .kvs
            .into_iter()
            .map(|kv| self.shared.keys.versioned(kv))
            .collect::<Result<_, _>>()?;
        Ok(Range {
            items,
            revision: listing.revision,
        })
    }

    async fn txn(&self, txn: Txn) -> Result<TxnOutcome, MetaError> {
        transact(&self.shared, &txn, |key, value| {
            TxnOp::put(key, value, None)
        })
        .await
    }

    async fn watch(&self, prefix: &str, after_revision: u64) -> Result<WatchStream, MetaError> {
        // The stream connects when it is first polled. It begins at a given revision, so it misses
        // nothing.
        Ok(Watcher::stream(self.shared.clone(), prefix, after_revision))
    }
}

/// Runs a transaction. `put` builds the operation for each key and value that it puts.
pub(crate) async fn transact(
    shared: &Shared,
    txn: &Txn,
    put: impl Fn(Vec<u8>, Vec<u8>) -> TxnOp,
) -> Result<TxnOutcome, MetaError> {
    txn.check()?;
    let repeatable = if txn.puts.is_empty() && txn.deletes.is_empty() {
        Repeatable::Always
    } else {
        Repeatable::IfNotApplied
    };
    let request = shared.keys.txn(txn, put);
    let ask = |client: Arc<Client>| {
        let request = request.clone();
        async move { client.kv_client().txn(request).await }
    };
    let error = |fault: Fault| fault.into_meta(shared.members.name());
    let answer = shared.members.call("txn", repeatable, ask).await;
    let answer = answer.map_err(error)?;
    if !answer.succeeded() {
        return Ok(TxnOutcome::Failed);
    }
    let revision = header_revision(answer.header()).map_err(error)?;
    if repeatable == Repeatable::IfNotApplied {
        shared.changed.fetch_max(revision, Ordering::SeqCst);
        for (key, value) in &txn.puts {
            shared.members.history().note(revision, key, value);
        }
    }
    Ok(TxnOutcome::Done { revision })
}

fn header_revision(header: Option<&ResponseHeader>) -> Result<u64, Fault> {
    match header.map(ResponseHeader::revision) {
        Some(etcd) if etcd > 0 => Ok(revision(etcd)),
        _ => Err(Fault::Unknown("the answer has no revision".to_owned())),
    }
}
