//! One connection per member, and which member is asked next.
//!
//! The client library could balance requests over all members, but it keeps asking a member that is
//! cut off from the others. So each member has its own client here. One member is preferred, and
//! after any failure the next one is. Connecting includes the login and a check of the cluster. So
//! a dead or paused member is noticed before it gets a request.
//!
//! A member that is cut off does not refuse requests: it does not answer. So a slow read is also
//! sent to the next member, and the first one that answers is preferred from then on. Before a
//! change is sent to a member that has not answered for a while, something is read from it.

use std::{
    fmt,
    future::Future,
    sync::{
        Arc, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use etcd_client::{Client, Error, GetOptions, ResponseHeader};
use futures::future::{Either, select};
use holdfast_meta::MetaError;
use holdfast_runtime::Backoff;
use holdfast_types::Coded;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::transport::Endpoint;

use crate::{
    Options,
    connector::Connector,
    fault::Fault,
    health::Health,
    history::History,
    link::{Connection, Link, SLACK_MAX},
    metrics,
    probe::Probe,
};

/// How often an idle connection is checked. etcd closes connections that are checked more often
/// than every 5 s. Requests have their own deadlines, and a watch monitors its member, so this
/// matters only for connections that nobody uses.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// A read that has no answer after this time is also sent to the next member.
const HEDGE_AFTER: Duration = Duration::from_millis(250);
/// A member that has answered within this time counts as alive.
const RECENT: Duration = Duration::from_millis(500);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Whether a request may be sent twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeatable {
    /// The request is read-only or idempotent.
    Always,
    /// The request may be resent only if the first attempt was certainly not applied.
    IfNotApplied,
}

/// All members of the etcd cluster.
#[derive(Debug)]
pub(crate) struct Members {
    /// The members in the settings, followed by those that were learned from etcd.
    all: RwLock<Arc<[Arc<Member>]>>,
    preferred: AtomicUsize,
    /// Whether the settings are known to have an address that a member advertises.
    is_direct: AtomicBool,
    /// The last result of [`crate::health`], and its time.
    pub(crate) last_health: tokio::sync::Mutex<Option<(Instant, Health)>>,
    connector: Arc<Connector>,
    /// The addresses of all members, for messages.
    name: String,
}

/// One address of etcd.
pub(crate) struct Member {
    address: String,
    link: Link,
    /// Whether the last attempt failed, so that a failure is logged once.
    failing: AtomicBool,
    /// When the member last answered.
    last_answer: std::sync::Mutex<Option<Instant>>,
}

/// A client of one member.
pub(crate) struct MemberClient {
    pub(crate) client: Arc<Client>,
    connection: Arc<Connection>,
    member: Arc<Member>,
    at: usize,
    /// The member's factor on time limits, and the time, when this client was handed out.
    slack: u32,
    since: Instant,
}

impl MemberClient {
    /// How long to wait for this member if the settings allow `usual`.
    pub(crate) fn patience(&self, usual: Duration) -> Duration {
        usual * self.slack
    }

    /// The probe that all watches of this connection share.
    pub(crate) fn probe(&self, options: &Options) -> Arc<Probe> {
        self.connection.probe(|| {
            let options = Options {
                watch_silence_max: self.patience(options.watch_silence_max),
                ..options.clone()
            };
            Probe::start(Arc::clone(&self.client), options)
        })
    }
}

impl Member {
    fn new(connector: &Arc<Connector>, address: &str, endpoint: Endpoint) -> Arc<Self> {
        Arc::new(Self {
            address: address.to_owned(),
            link: Link::new(Arc::clone(connector), endpoint),
            failing: AtomicBool::new(false),
            last_answer: std::sync::Mutex::default(),
        })
    }
}

fn endpoint(address: &str, options: &Options) -> Result<Endpoint, MetaError> {
    let endpoint = Endpoint::from_shared(address.to_owned());
    Ok(endpoint
        .map_err(|error| MetaError::Refused(format!("{address}: {error}")))?
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(options.read_timeout * SLACK_MAX)
        .keep_alive_while_idle(true))
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

/// Backoff between attempts. It doubles each time that all members have failed.
#[derive(Debug)]
pub(crate) struct RoundBackoff {
    members: usize,
    failed: usize,
    rounds: Backoff,
}

impl RoundBackoff {
    /// The pause after another failure. It is zero until every member has been tried.
    pub(crate) fn next_pause(&mut self) -> Duration {
        self.failed += 1;
        if !self.failed.is_multiple_of(self.members) {
            return Duration::ZERO;
        }
        self.rounds.next_pause()
    }
}

impl Members {
    /// Checks the certificates. Does not connect yet.
    pub(crate) async fn new(options: Options) -> Result<Self, MetaError> {
        options.validate().map_err(MetaError::Refused)?;
        let connector = Arc::new(Connector::new(options));
        let options = &connector.options;
        let mut all = Vec::new();
        for address in &options.endpoints {
            let endpoint = endpoint(address, options)?;
            drop(connector.certificates.apply(&endpoint).await?);
            all.push(Member::new(&connector, address, endpoint));
        }
        Ok(Self {
            all: RwLock::new(all.into()),
            preferred: AtomicUsize::new(0),
            is_direct: AtomicBool::new(false),
            last_health: tokio::sync::Mutex::default(),
            name: format!("etcd at {}", options.endpoints.join(", ")),
            connector,
        })
    }

    /// The addresses of all members, for messages.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The addresses that are in use now.
    pub(crate) fn all(&self) -> Arc<[Arc<Member>]> {
        Arc::clone(&self.all.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// The member at this position. The list may have become shorter since the position was chosen.
    fn member(&self, at: usize) -> Arc<Member> {
        let all = self.all();
        Arc::clone(&all[at % all.len()])
    }

    /// Uses the addresses that the members advertise, besides those in the settings, and returns true.
    /// If the settings have none of them, they lead through a proxy that must not be bypassed: nothing
    /// is learned then.
    pub(crate) fn learn<'a>(&self, advertised: impl Iterator<Item = &'a String>) -> bool {
        let options = self.options();
        let is_configured = |address: &&String| {
            let mut configured = options.endpoints.iter();
            configured.any(|it| it.trim_end_matches('/') == address.trim_end_matches('/'))
        };
        let (configured, mut others): (Vec<_>, Vec<_>) = advertised.partition(is_configured);
        self.is_direct
            .fetch_or(!configured.is_empty(), Ordering::Relaxed);
        if !self.is_direct.load(Ordering::Relaxed) {
            return false;
        }
        // A member may also listen without TLS, which the settings have not asked for.
        others.retain(|it| it.starts_with("https://") == options.tls.ca_file.is_some());
        let mut all = self.all.write().unwrap_or_else(PoisonError::into_inner);
        let (from_settings, learned) = all.split_at(options.endpoints.len());
        let mut next = from_settings.to_vec();
        for address in others {
            if let Some(known) = learned.iter().find(|it| it.address == *address) {
                next.push(Arc::clone(known));
            } else if let Ok(endpoint) = endpoint(address, options) {
                tracing::info!(member = address, "etcd has another member");
                next.push(Member::new(&self.connector, address, endpoint));
            }
        }
        *all = next.into();
        true
    }

    /// Reads from one address, which needs the quorum. Returns the id of the member that answers.
    pub(crate) async fn probe(&self, member: &Member) -> Option<u64> {
        // The first attempt may only show that the connection has broken, or that the member is slow.
        for _ in 0..2 {
            let connection = member.link.connection().await.ok()?;
            let slack = member.link.slack();
            let nothing = GetOptions::new().with_count_only();
            let mut client = connection.client.kv_client();
            let reading = client.get(self.options().prefix.as_str(), Some(nothing));
            let began = Instant::now();
            let fault = match timeout(self.options().read_timeout * slack, reading).await {
                Ok(Ok(answer)) => {
                    member.link.note_answer(began.elapsed());
                    return answer.header().map(ResponseHeader::member_id);
                }
                Ok(Err(error)) => Fault::from(&error),
                Err(_) => Fault::Silent(String::new()),
            };
            member.link.note_failure(&connection, slack, &fault);
        }
        None
    }

    pub(crate) fn options(&self) -> &Options {
        &self.connector.options
    }

    pub(crate) fn history(&self) -> &History {
        &self.connector.history
    }

    pub(crate) fn backoff(&self) -> RoundBackoff {
        RoundBackoff {
            members: self.all().len(),
            failed: 0,
            rounds: Backoff::new(PAUSE_MIN, PAUSE_MAX),
        }
    }

    /// Asks each member in turn until one answers, the request is refused, or the timeout expires.
    ///
    /// A request that must not be applied twice is retried only if it certainly was not applied.
    pub(crate) async fn call<T, F>(
        &self,
        operation: &'static str,
        repeatable: Repeatable,
        ask: impl Fn(Arc<Client>) -> F,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let began = Instant::now();
        let answer = self
            .ask_until_answered(operation, repeatable, ask, began)
            .await;
        let result = match &answer {
            Ok(_) => "ok",
            Err(fault) => fault.clone().into_meta("").code().name(),
        };
        metrics::operation(operation, result, began.elapsed());
        answer
    }

    async fn ask_until_answered<T, F>(
        &self,
        operation: &'static str,
        repeatable: Repeatable,
        ask: impl Fn(Arc<Client>) -> F,
        began: Instant,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let deadline = began + self.options().operation_timeout;
        let mut backoff = self.backoff();
        loop {
            let answer = match repeatable {
                Repeatable::Always => self.ask_with_hedge(operation, &ask, deadline).await,
                Repeatable::IfNotApplied => match self.ensure_preferred_is_alive(deadline).await {
                    Ok(()) => {
                        let patience = self.options().txn_timeout;
                        self.ask_member(operation, self.preferred(), &ask, patience, deadline)
                            .await
                    }
                    Err(fault) => Err(fault),
                },
            };
            let fault = match answer {
                Ok(answer) => return Ok(answer),
                Err(fault) => fault,
            };
            let fault = match (fault, repeatable) {
                (Fault::Unknown(problem) | Fault::Silent(problem), Repeatable::Always) => {
                    Fault::NotApplied(problem)
                }
                (fault @ Fault::NotApplied(_), _) => fault,
                (final_fault, _) => return Err(final_fault),
            };
            let pause = backoff.next_pause();
            if Instant::now() + pause >= deadline {
                // The last attempt may have failed only because the timeout expired. The reason for
                // refusing an outdated etcd says more.
                return Err(self.history().refusal().map_or(fault, Fault::NotApplied));
            }
            sleep(pause).await;
        }
    }

    /// Asks one member.
    async fn ask_member<T, F>(
        &self,
        operation: &'static str,
        at: usize,
        ask: &impl Fn(Arc<Client>) -> F,
        patience: Duration,
        deadline: Instant,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let chosen = match timeout_at(deadline, self.client_at(at)).await {
            Ok(Ok(chosen)) => chosen,
            Ok(Err(fault)) => {
                if fault.is_transient() {
                    metrics::member_failed(operation);
                }
                return Err(fault);
            }
            Err(_) => {
                let problem = "no connection to a member was made in time";
                return Err(Fault::NotApplied(problem.to_owned()));
            }
        };
        let until = deadline.min(Instant::now() + chosen.patience(patience));
        let fault = match timeout_at(until, ask(Arc::clone(&chosen.client))).await {
            Ok(Ok(answer)) => {
                self.note_success(&chosen);
                return Ok(answer);
            }
            Ok(Err(error)) => Fault::from(&error),
            Err(_) => Fault::Silent(format!("{} did not answer in time", chosen.member.address)),
        };
        if fault.is_transient() {
            metrics::member_failed(operation);
            self.note_failure(&chosen, &fault);
        }
        Err(fault)
    }

    /// Asks the preferred member, and also the next one if that takes long. The first one that
    /// answers is preferred from then on.
    async fn ask_with_hedge<T, F>(
        &self,
        operation: &'static str,
        ask: &impl Fn(Arc<Client>) -> F,
        deadline: Instant,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let patience = self.options().read_timeout;
        let first = self.preferred();
        // On the heap, because callers would otherwise carry two of these large futures.
        let mut asked = Box::pin(self.ask_member(operation, first, ask, patience, deadline));
        let count = self.all().len();
        if count == 1 {
            return asked.await;
        }
        if let Ok(answer) = timeout(HEDGE_AFTER, &mut asked).await {
            return answer;
        }
        let next = (first + 1) % count;
        let other = Box::pin(self.ask_member(operation, next, ask, patience, deadline));
        match select(asked, other).await {
            Either::Left((Err(fault), other)) if fault.is_transient() => other.await,
            Either::Left((answer, _)) => answer,
            Either::Right((Err(fault), asked)) if fault.is_transient() => asked.await,
            Either::Right((answer, _)) => {
                self.prefer_next(first);
                answer
            }
        }
    }

    /// Makes sure that the preferred member has answered recently, because a change that gets no answer
    /// leaves its caller in doubt. An only member is trusted until it fails.
    async fn ensure_preferred_is_alive(&self, deadline: Instant) -> Result<(), Fault> {
        let member = self.member(self.preferred());
        let last_answer = *(member.last_answer.lock()).unwrap_or_else(PoisonError::into_inner);
        let is_recent = last_answer.is_some_and(|at| at.elapsed() < RECENT);
        if (is_recent || self.all().len() == 1) && !member.failing.load(Ordering::Relaxed) {
            return Ok(());
        }
        let ask = |client: Arc<Client>| async move {
            let nothing = GetOptions::new().with_count_only();
            let key = self.options().prefix.as_str();
            client.kv_client().get(key, Some(nothing)).await
        };
        match self.ask_with_hedge("look", &ask, deadline).await {
            Err(fault) if fault.is_transient() => {
                Err(Fault::NotApplied(fault.problem().to_owned()))
            }
            // Any other error is better reported by the change itself.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    fn preferred(&self) -> usize {
        self.preferred.load(Ordering::Relaxed)
    }

    /// Each address in use, with a client if it can be connected.
    pub(crate) async fn clients(&self) -> Vec<(String, MemberClient)> {
        let mut clients = Vec::new();
        for at in 0..self.all().len() {
            if let Ok(client) = self.client_at(at).await {
                clients.push((client.member.address.clone(), client));
            }
        }
        clients
    }

    /// A client of the preferred member. If it can't be connected, the next member is preferred.
    pub(crate) async fn preferred_client(&self) -> Result<MemberClient, Fault> {
        self.client_at(self.preferred()).await
    }

    async fn client_at(&self, at: usize) -> Result<MemberClient, Fault> {
        let member = self.member(at);
        // After this time the next member is tried, while the attempt to connect goes on.
        let connected = timeout(self.options().connect_timeout, member.link.connection()).await;
        let fault = match connected {
            Ok(Ok(connection)) => {
                return Ok(MemberClient {
                    client: Arc::clone(&connection.client),
                    connection,
                    at,
                    slack: member.link.slack(),
                    member,
                    since: Instant::now(),
                });
            }
            Ok(Err(fault)) => fault,
            Err(_) => Fault::NotApplied("took too long to connect".to_owned()),
        };
        let fault = match fault {
            // Connecting changes nothing, so the request was not applied.
            Fault::Unknown(problem) | Fault::Silent(problem) | Fault::NotApplied(problem) => {
                Fault::NotApplied(format!("{}: {problem}", member.address))
            }
            other => other,
        };
        self.log_failure(&member, &fault);
        self.prefer_next(at);
        Err(fault)
    }

    /// Records that the member has answered.
    pub(crate) fn note_success(&self, chosen: &MemberClient) {
        let member = &chosen.member;
        member.link.note_answer(chosen.since.elapsed());
        *member
            .last_answer
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        if member.failing.swap(false, Ordering::Relaxed) {
            tracing::info!(member = member.address, "the etcd member answers again");
        }
    }

    /// Records that the member has failed, and prefers the next one. Unless the member was only silent,
    /// its connection is dropped, so that the next one logs in again.
    pub(crate) fn note_failure(&self, chosen: &MemberClient, fault: &Fault) {
        let member = &chosen.member;
        self.log_failure(member, fault);
        self.prefer_next(chosen.at);
        let link = &member.link;
        link.note_failure(&chosen.connection, chosen.slack, fault);
    }

    /// Drops all connections. The history is checked again on the next ones.
    pub(crate) fn disconnect_all(&self) {
        for member in self.all().iter() {
            member.link.disconnect();
        }
    }

    fn log_failure(&self, member: &Member, fault: &Fault) {
        if !member.failing.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                member = member.address,
                problem = fault.problem(),
                "an etcd member failed; the next one is asked"
            );
        }
    }

    fn prefer_next(&self, at: usize) {
        // Many requests may fail at the same member. Only the first failure moves on.
        let moved = self.preferred.compare_exchange(
            at,
            (at + 1) % self.all().len(),
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        tracing::debug!(
            from = at,
            moved = moved.is_ok(),
            "another etcd member is preferred from now on"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_pause_comes_when_all_members_have_failed() {
        let options = Options {
            endpoints: vec!["http://a:1".to_owned(), "http://b:1".to_owned()],
            ..Options::default()
        };
        let mut backoff = Members::new(options).await.unwrap().backoff();
        for longest in [0, 20, 0, 40, 0, 80, 0, 160, 0, 320, 0, 500] {
            let pause = backoff.next_pause().as_millis();
            assert!((longest * 3 / 4..=longest).contains(&pause), "{pause}");
        }
    }
}
