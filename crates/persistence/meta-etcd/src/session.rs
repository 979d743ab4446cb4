//! Sessions as leases of etcd.
//!
//! A task renews the lease through any member that answers. The owner counts the time from when it
//! **sent** the last renewal, while etcd counts from when it received it. So the owner learns that
//! the session has ended before etcd deletes the keys. (After a change of leader, etcd lets a lease
//! live longer.)

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use etcd_client::{Client, Error, PutOptions, TxnOp};
use holdfast_meta::{MetaError, Session, Sessions, Txn, TxnOutcome};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    EtcdStore,
    fault::Fault,
    members::{Members, Repeatable},
    store::transact,
    watcher::Shared,
};

/// Number of renewals within one time to live.
const RENEWALS_PER_TTL: u32 = 3;
/// Pause after a renewal has failed at all members.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[async_trait]
impl Sessions for EtcdStore {
    async fn open_session(self: Arc<Self>, ttl: Duration) -> Result<Box<dyn Session>, MetaError> {
        let shared = self.shared().clone();
        let seconds = i64::try_from(ttl.as_millis().div_ceil(1_000)).unwrap_or(i64::MAX);
        let sent = Instant::now();
        let ask = |client: Arc<Client>| async move {
            client.lease_client().grant(seconds.max(1), None).await
        };
        // If the answer to a grant is lost, an unused lease remains, and expires.
        let granted = shared.members.call("grant", Repeatable::Always, ask).await;
        let granted = granted.map_err(|fault| fault.into_meta(shared.members.name()))?;
        let ttl = Duration::from_secs(u64::try_from(granted.ttl()).unwrap_or(0));
        let expires = Arc::new(Mutex::new(sent + ttl));
        let lease = Lease {
            members: Arc::clone(&shared.members),
            id: granted.id(),
            ttl,
            expires: Arc::clone(&expires),
        };
        let ended = CancellationToken::new();
        let dropped = CancellationToken::new();
        tokio::spawn({
            let ended = ended.clone();
            let dropped = dropped.clone();
            let id = lease.id;
            async move {
                tokio::select! {
                    () = dropped.cancelled() => {}
                    () = ended.cancelled() => {}
                    () = lease.keep_alive(sent) => {
                        tracing::warn!(
                            lease = id,
                            "a session with etcd has ended: its lease was not renewed in time"
                        );
                    }
                }
                ended.cancel();
            }
        });
        Ok(Box::new(EtcdSession {
            shared,
            id: granted.id(),
            expires,
            ended,
            _kept_alive: dropped.drop_guard(),
        }))
    }
}

struct EtcdSession {
    shared: Shared,
    id: i64,
    /// The earliest time at which the lease may expire.
    expires: Arc<Mutex<Instant>>,
    ended: CancellationToken,
    /// Ends the renewal task when this is dropped.
    _kept_alive: DropGuard,
}

#[async_trait]
impl Session for EtcdSession {
    async fn txn(&self, txn: Txn) -> Result<TxnOutcome, MetaError> {
        if self.ended.is_cancelled() {
            return Err(session_ended());
        }
        let lease = PutOptions::new().with_lease(self.id);
        let put = |key, value| TxnOp::put(key, value, Some(lease.clone()));
        match transact(&self.shared, &txn, put).await {
            Err(MetaError::Refused(problem)) if problem.contains("lease not found") => {
                Err(session_ended())
            }
            outcome => outcome,
        }
    }

    async fn ended(&self) {
        self.ended.cancelled().await;
    }

    fn is_live(&self) -> bool {
        let expires = *self.expires.lock().unwrap_or_else(PoisonError::into_inner);
        !self.ended.is_cancelled() && Instant::now() < expires
    }

    async fn close(&self) -> Result<(), MetaError> {
        self.ended.cancel();
        let id = self.id;
        let ask = |client: Arc<Client>| async move { client.lease_client().revoke(id).await };
        let members = &self.shared.members;
        match members.call("revoke", Repeatable::Always, ask).await {
            Ok(_) => Ok(()),
            // The lease has expired, or was revoked by an earlier attempt whose answer was lost.
            Err(Fault::Refused(problem)) if problem.contains("lease not found") => Ok(()),
            Err(fault) => Err(fault.into_meta(members.name())),
        }
    }
}

fn session_ended() -> MetaError {
    MetaError::Closed("the session has ended".to_owned())
}

struct Lease {
    members: Arc<Members>,
    id: i64,
    ttl: Duration,
    expires: Arc<Mutex<Instant>>,
}

impl Lease {
    /// Renews the lease until it has expired, or may have expired.
    async fn keep_alive(&self, granted: Instant) {
        let mut renewed = granted;
        loop {
            sleep_until(renewed + self.ttl / RENEWALS_PER_TTL).await;
            let expires = renewed + self.ttl;
            loop {
                let sent = Instant::now();
                match timeout_at(expires, self.renew()).await {
                    Ok(Ok(())) => {
                        renewed = sent;
                        *self.expires.lock().unwrap_or_else(PoisonError::into_inner) =
                            sent + self.ttl;
                        break;
                    }
                    Ok(Err(Fault::Refused(_))) | Err(_) => return,
                    Ok(Err(_)) if Instant::now() + RETRY_PAUSE >= expires => return,
                    Ok(Err(_)) => sleep(RETRY_PAUSE).await,
                }
            }
        }
    }

    async fn renew(&self) -> Result<(), Fault> {
        let id = self.id;
        let ask = |client: Arc<Client>| async move {
            match client.lease_client().keep_alive(id).await {
                Ok(_) => Ok(true),
                // The library reports this when the answer has no time to live.
                Err(Error::LeaseKeepAliveError(_)) => Ok(false),
                Err(other) => Err(other),
            }
        };
        if self
            .members
            .call("keep_alive", Repeatable::Always, ask)
            .await?
        {
            Ok(())
        } else {
            Err(Fault::Refused("lease not found".to_owned()))
        }
    }
}
