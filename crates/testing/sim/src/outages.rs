//! Which faults excuse a refusal. The manual promises that only the calls which need what is down fail.

use std::{cell::RefCell, time::Duration};

use crate::now;

/// How long a part of a deployment may take to work again after its fault has ended.
pub(crate) const RECOVERY_TIME: Duration = Duration::from_secs(12);

/// A part of a deployment that a fault disturbs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// The servers, etcd or store of the site with this index.
    Site(usize),
    /// A process of that site which is only a log-node.
    LogNode(usize),
    /// The links between sites.
    Replication,
    SecondBucket,
    Witness,
}

/// Identifies an outage.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutageId(usize);

struct Outage {
    /// What is disturbed. A fault that names no part, such as a failover, may disturb all.
    parts: Vec<Part>,
    /// When the parts must work again. `Duration::MAX` while the fault runs.
    until: Duration,
}

/// All outages of a run.
#[derive(Default)]
pub(crate) struct Outages(RefCell<Vec<Outage>>);

impl Outages {
    pub(crate) fn begin(&self) -> OutageId {
        let mut all = self.0.borrow_mut();
        all.push(Outage {
            parts: Vec::new(),
            until: Duration::MAX,
        });
        OutageId(all.len() - 1)
    }

    pub(crate) fn add_part(&self, id: OutageId, part: Part) {
        self.0.borrow_mut()[id.0].parts.push(part);
    }

    /// Demands that the parts work again within `time`, unless they were due earlier.
    pub(crate) fn end_within(&self, id: OutageId, time: Duration) {
        let outage = &mut self.0.borrow_mut()[id.0];
        outage.until = outage.until.min(now() + time);
    }

    /// Whether an outage excuses the refusal of a call that began at `began`. The call needs the site
    /// `only`, or all sites if that is `None`.
    pub(crate) fn excuse(&self, began: Duration, only: Option<usize>) -> bool {
        let is_needed = |site| only.is_none_or(|only| only == site);
        let mut log_nodes = 0;
        let mut stops_call = |part: &Part| match *part {
            Part::Site(site) => is_needed(site),
            // Two of three log-nodes are a quorum.
            Part::LogNode(site) => {
                log_nodes += usize::from(is_needed(site));
                log_nodes > 1
            }
            Part::Replication => only.is_none(),
            // No client waits for a second bucket. The witness matters only during another outage.
            Part::SecondBucket | Part::Witness => false,
        };
        let all = self.0.borrow();
        let mut recent = all.iter().filter(|outage| outage.until >= began);
        recent.any(|outage| outage.parts.is_empty() || outage.parts.iter().any(&mut stops_call))
    }
}
