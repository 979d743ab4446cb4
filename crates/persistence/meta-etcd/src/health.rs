//! Finds out which members etcd has and which of them work, and connects to those that joined later.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use etcd_client::Client;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    EtcdMember, EtcdStore,
    fault::Fault,
    members::{Members, Repeatable},
    metrics,
};

/// Time between two checks of [`EtcdStore::follow_members`].
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// A result is reused for this long, because a check needs no login and so anybody can ask for one.
const REUSED_FOR: Duration = Duration::from_millis(500);

/// Whether a member of etcd does its part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// The member answers reads that need a quorum.
    Ok,
    /// The member does not answer, or is cut off from the others.
    Down,
    /// The member is joining, and has no vote yet.
    Learner,
    /// No known address leads to the member alone, as when etcd is behind a load balancer.
    Unknown,
}

impl MemberState {
    /// The state as a word for operators.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Down => "down",
            Self::Learner => "learner",
            Self::Unknown => "unknown",
        }
    }
}

/// A member of etcd, as one process sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberHealth {
    /// The member's name. For a member that has never started, its address for other members.
    pub name: String,
    /// The address that the member advertises to clients.
    pub address: String,
    /// Whether the member works.
    pub state: MemberState,
}

/// The members of etcd sorted by name, or why etcd could not be asked for them. The list is empty if
/// etcd does not let this user see it.
pub type Health = Result<Vec<MemberHealth>, String>;

impl EtcdStore {
    /// Asks every member of etcd whether it works.
    ///
    /// # Errors
    /// No member answers with the list of members.
    pub async fn health(&self) -> Health {
        let members = &self.shared().members;
        let asked_at = Instant::now();
        let mut last = members.last_health.lock().await;
        if let Some((at, health)) = &*last
            && *at + REUSED_FOR >= asked_at
        {
            return health.clone();
        }
        let health = Box::pin(check(members)).await;
        *last = Some((Instant::now(), health.clone()));
        health
    }

    /// Keeps the list of etcd's members current, and shows their health as metrics. Never returns.
    pub async fn follow_members(&self) -> ! {
        loop {
            // Without a quorum the last figures stay, and the metrics of failed operations tell more.
            if let Ok(members) = self.health().await {
                let count = |state| members.iter().filter(|it| it.state == state).count();
                let voters = members.len() - count(MemberState::Learner);
                metrics::members(voters, count(MemberState::Down));
            }
            sleep(CHECK_EVERY).await;
        }
    }
}

async fn check(members: &Members) -> Health {
    let list = |client: Arc<Client>| async move { client.cluster_client().member_list().await };
    let listed = match members.call("members", Repeatable::Always, list).await {
        Ok(listed) => listed.members().to_vec(),
        Err(Fault::Denied(_) | Fault::Refused(_)) => return Ok(Vec::new()),
        Err(fault) => return Err(fault.problem().to_owned()),
    };
    let voters: Vec<&EtcdMember> = listed.iter().filter(|it| !it.is_learner()).collect();
    let is_direct = members.learn(voters.iter().flat_map(|it| it.client_urls()));
    // With fewer addresses than members, a silent member can't be told from one that was not asked.
    let reaches_all = is_direct || members.options().endpoints.len() >= voters.len();
    let unreached = if reaches_all {
        MemberState::Down
    } else {
        MemberState::Unknown
    };
    let mut states: BTreeMap<u64, _> = voters.iter().map(|it| (it.id(), unreached)).collect();
    let all = members.all();
    let mut answers: FuturesUnordered<_> = all.iter().map(|it| members.probe(it)).collect();
    // The settings may name former members, whose answers are not worth waiting for.
    let hearing = async {
        while states.values().any(|it| *it != MemberState::Ok)
            && let Some(answer) = answers.next().await
        {
            if let Some(state) = answer.and_then(|id| states.get_mut(&id)) {
                *state = MemberState::Ok;
            }
        }
    };
    let _timed_out = timeout(members.options().operation_timeout, hearing).await;
    let describe = |member: &EtcdMember| {
        let first = |urls: &[String]| urls.first().cloned().unwrap_or_default();
        MemberHealth {
            name: match member.name() {
                "" => first(member.peer_urls()),
                name => name.to_owned(),
            },
            address: first(member.client_urls()),
            state: *states.get(&member.id()).unwrap_or(&MemberState::Learner),
        }
    };
    let mut health: Vec<MemberHealth> = listed.iter().map(describe).collect();
    health.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(health)
}
