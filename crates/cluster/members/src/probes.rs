//! Probes other members, and finds out from their reports whether this process may take work.
//!
//! A member is probed when it joins, and when a call to it fails or is slow. So a healthy cluster
//! sends hardly any probes, however large it is.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::{BoxFuture, TryFutureExt, join_all, select_ok, try_join_all};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::{
    Member, Members,
    connectivity::{Connectivity, FailedLink, exclusion},
};

/// If all suspects answer within this time, the other members are not probed.
const QUICK_ANSWER: Duration = Duration::from_millis(250);
/// A member that answers no probe within this time is reported.
const SILENCE_MAX: Duration = Duration::from_millis(1_500);
/// A member is also reported after this many probes have failed in a row.
const ATTEMPTS: usize = 3;
/// Pause between two probes of one member.
const PAUSE: Duration = Duration::from_millis(100);
/// Time between two probes of a member that is reported.
const RECHECK_EVERY: Duration = Duration::from_secs(1);
/// How long a joining process waits for the probes of members that may have died.
const JOIN_WAIT_MAX: Duration = Duration::from_secs(5);

/// The network between the members.
pub trait Prober: Send + Sync {
    /// Calls a member. Fails unless that very process answers at its address.
    fn probe<'a>(&'a self, member: &'a Member) -> BoxFuture<'a, Result<(), String>>;

    /// Waits for calls that have failed or are slow, and returns their addresses. Cancel safe.
    fn suspects(&self) -> BoxFuture<'_, BTreeSet<Arc<str>>>;
}

/// Whether the links of this process allow it to take work.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Reachability {
    /// The first probes between this process and the other members are under way.
    #[default]
    Unknown,
    /// The process may take work.
    Reachable,
    /// The process gets no work, for the given reason.
    Excluded(String),
}

/// The findings of a [`Monitor`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// What this process must publish in its entry.
    pub connectivity: Connectivity,
    /// Whether this process may take work.
    pub reachability: Reachability,
}

/// The result of probing each member, by its incarnation.
type Results = BTreeMap<u64, Result<(), String>>;

/// Watches the links between this process and the other members.
pub struct Monitor {
    /// This process.
    pub me: Member,
    /// The members of the cluster.
    pub members: Members,
    /// Sends the probes of this process.
    pub prober: Arc<dyn Prober>,
    /// The names of the members whose probes have arrived here.
    pub probed_by: watch::Receiver<BTreeSet<String>>,
    /// Receives each change of the findings.
    pub findings: watch::Sender<Findings>,
}

impl Monitor {
    /// Keeps the findings up to date, from the moment at which this process is registered.
    pub async fn run(self) -> ! {
        let (sender, results) = watch::channel(Results::new());
        tokio::select! {
            never = self.keep_probing(sender) => never,
            never = self.keep_judging(results) => never,
        }
    }

    async fn keep_probing(&self, results: watch::Sender<Results>) -> ! {
        let mut members = self.members.clone();
        let mut addresses = BTreeSet::new();
        let mut known_reports = BTreeSet::new();
        let mut recheck_at = Instant::now();
        loop {
            members.mark_seen();
            let all = members.now();
            let callees: Vec<&Member> = all
                .iter()
                .filter(|it| it.node != self.me.node && takes_calls(it))
                .collect();
            let mut known = results.borrow().clone();
            known.retain(|incarnation, _| callees.iter().any(|it| it.incarnation == *incarnation));

            // One report does not show which end of the link is wrong, so everybody probes both.
            let mut reports = BTreeSet::new();
            for FailedLink { caller, callee, .. } in FailedLink::all(&all)
                .into_iter()
                .filter(FailedLink::is_acknowledged)
            {
                let report = (caller.incarnation, callee.incarnation);
                if !known_reports.contains(&report) {
                    addresses.extend([Arc::clone(&caller.address), Arc::clone(&callee.address)]);
                }
                reports.insert(report);
            }
            known_reports = reports;

            let (_, others) = split_reported(&callees, &known);
            let mut suspects = others.clone();
            suspects.retain(|it| {
                !known.contains_key(&it.incarnation) || addresses.contains(&it.address)
            });
            addresses.clear();
            if self.answer_quickly(&suspects).await {
                known.extend(suspects.iter().map(|it| (it.incarnation, Ok(()))));
            } else {
                // If the fault is with this process, a single report would make another member step back.
                let outcomes = join_all(Vec::from_iter(
                    others.iter().map(|it| self.probe_patiently(it)),
                ))
                .await;
                known.extend(others.iter().map(|it| it.incarnation).zip(outcomes));
            }
            results.send_replace(known.clone());

            let (reported, others) = split_reported(&callees, &known);
            tokio::select! {
                () = members.changed() => {}
                next = self.next_suspects(&others) => addresses = next,
                member = self.first_to_recover(&reported, &mut recheck_at) => {
                    results.send_modify(|known| drop(known.insert(member, Ok(()))));
                }
            }
        }
    }

    /// Waits for failed or slow calls to these members, and returns their addresses.
    async fn next_suspects(&self, members: &[&Member]) -> BTreeSet<Arc<str>> {
        loop {
            sleep(PAUSE).await;
            let mut addresses = self.prober.suspects().await;
            addresses.retain(|address| members.iter().any(|it| it.address == *address));
            if !addresses.is_empty() {
                return addresses;
            }
        }
    }

    /// Probes the reported members from time to time, and returns the incarnation of the first that answers.
    async fn first_to_recover(&self, reported: &[&Member], next_at: &mut Instant) -> u64 {
        if reported.is_empty() {
            return std::future::pending().await;
        }
        loop {
            sleep_until(*next_at).await;
            let probes: Vec<_> = reported
                .iter()
                .map(|it| self.prober.probe(it).map_ok(|()| it.incarnation))
                .collect();
            if let Ok((incarnation, _)) = select_ok(probes).await {
                return incarnation;
            }
            *next_at = Instant::now() + RECHECK_EVERY;
        }
    }

    async fn answer_quickly(&self, members: &[&Member]) -> bool {
        let probes: Vec<_> = members
            .iter()
            .map(|member| self.prober.probe(member))
            .collect();
        matches!(timeout(QUICK_ANSWER, try_join_all(probes)).await, Ok(Ok(_)))
    }

    async fn probe_patiently(&self, member: &Member) -> Result<(), String> {
        let attempts = async {
            for _ in 1..ATTEMPTS {
                if self.prober.probe(member).await.is_ok() {
                    return Ok(());
                }
                sleep(PAUSE).await;
            }
            self.prober.probe(member).await
        };
        timeout(SILENCE_MAX, attempts)
            .await
            .unwrap_or_else(|_| Err(format!("no answer within {SILENCE_MAX:?}")))
    }

    async fn keep_judging(&self, mut results: watch::Receiver<Results>) -> ! {
        let mut members = self.members.clone();
        let mut probed_by = self.probed_by.clone();
        let join_deadline = Instant::now() + JOIN_WAIT_MAX;
        let mut is_joining = true;
        loop {
            members.mark_seen();
            let all = members.now();
            let links = FailedLink::all(&all);
            let own = results.borrow_and_update().clone();
            is_joining = is_joining
                && Instant::now() < join_deadline
                && !self.knows_all_links(&all, &own, &probed_by.borrow_and_update());
            let incoming = links
                .iter()
                .filter(|link| link.callee.incarnation == self.me.incarnation);
            let findings = Findings {
                connectivity: Connectivity {
                    takes_calls: takes_calls(&self.me),
                    failed_probes: own
                        .into_iter()
                        .filter_map(|(member, result)| Some((member, result.err()?)))
                        .collect(),
                    reported_by: incoming.map(|link| link.caller.incarnation).collect(),
                },
                reachability: if is_joining {
                    Reachability::Unknown
                } else {
                    exclusion(&all, &self.me.node)
                        .map_or(Reachability::Reachable, Reachability::Excluded)
                },
            };
            self.publish(findings);
            tokio::select! {
                () = members.changed() => {}
                Ok(()) = results.changed() => {}
                Ok(()) = probed_by.changed(), if is_joining => {}
                () = sleep_until(join_deadline), if is_joining => {}
            }
        }
    }

    /// Whether it is known of each other member that its links with this process work, or that they don't.
    fn knows_all_links(
        &self,
        members: &[Member],
        results: &Results,
        probed_by: &BTreeSet<String>,
    ) -> bool {
        let me = &*self.me.node;
        let links = FailedLink::all(members);
        let mut others = members
            .iter()
            .filter(|it| &*it.node != me && it.connectivity.is_some());
        // A list without this process is too old to show all members.
        members
            .iter()
            .any(|it| it.incarnation == self.me.incarnation)
            && others.all(|other| {
                let was_called = !takes_calls(&self.me) || probed_by.contains(&*other.node);
                let has_called =
                    !takes_calls(other) || results.get(&other.incarnation) == Some(&Ok(()));
                let is_reported = |link: &FailedLink<'_>| {
                    if link.involves(me) {
                        link.involves(&other.node) && link.is_acknowledged()
                    } else {
                        // The other member seems to have died.
                        link.callee.node == other.node && !link.is_acknowledged()
                    }
                };
                was_called && has_called || links.iter().any(is_reported)
            })
    }

    fn publish(&self, findings: Findings) {
        let last = self.findings.borrow().clone();
        match (&last.reachability, &findings.reachability) {
            (Reachability::Unknown | Reachability::Reachable, Reachability::Excluded(why)) => {
                tracing::error!("{why}");
            }
            (Reachability::Excluded(_), Reachability::Reachable) => {
                tracing::info!("this node and the others reach each other again");
            }
            _ => {}
        }
        if last != findings {
            self.findings.send_replace(findings);
        }
    }
}

/// Divides members into those whose last probe has failed, and the others.
fn split_reported<'m>(
    members: &[&'m Member],
    results: &Results,
) -> (Vec<&'m Member>, Vec<&'m Member>) {
    members
        .iter()
        .partition(|it| matches!(results.get(&it.incarnation), Some(Err(_))))
}

fn takes_calls(member: &Member) -> bool {
    member
        .connectivity
        .as_ref()
        .is_some_and(|it| it.takes_calls)
}
