//! Runs the [`Machine`] of each group: tells it what the other sites and the witness answer, and does
//! what it decides.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::FutureExt;
use holdfast_meta::topology::{Group, Phase, SiteId, Topology};
use holdfast_types::{Code, Failure};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{
    for_each, group_names, known_group,
    lease::gives_lease,
    machine::{Action, Confirmation, Machine},
    require_group, store, within,
};
use crate::Partner;
use crate::Region;

/// Time between two steps of a machine.
const STEP_EVERY: Duration = Duration::from_millis(100);
/// Time between two calls to a site, if no lease depends on them.
const CALL_EVERY: Duration = Duration::from_secs(1);
/// Pause after an action has failed.
const RETRY_AFTER: Duration = Duration::from_secs(1);

struct Driver<'r> {
    region: &'r Region,
    machines: Mutex<BTreeMap<String, Arc<Mutex<Machine>>>>,
    /// What this process has stored about the partner of each group's primary.
    partners: Mutex<BTreeMap<String, Partner>>,
}

/// Logs a repeating failure only once, and logs when it ends.
#[derive(Default)]
struct Outage(bool);

impl Outage {
    fn note(&mut self, what: &str, outcome: Result<(), Failure>) {
        let has_failed = std::mem::replace(&mut self.0, outcome.is_err());
        match (outcome, has_failed) {
            (Err(error), false) => tracing::warn!(%error, "{what} fails: trying again"),
            (Ok(()), true) => tracing::info!("{what} works again"),
            (Err(_), true) | (Ok(()), false) => {}
        }
    }
}

impl Region {
    /// Keeps in touch with the other sites and the witness, for the whole site.
    pub(crate) async fn drive_terms(&self) {
        let driver = &Driver {
            region: self,
            machines: Mutex::default(),
            partners: Mutex::default(),
        };
        let catalog = &*self.catalog;
        tokio::join!(
            for_each(catalog, group_names, |name| driver.decide(name).boxed()),
            for_each(catalog, group_names, |name| driver
                .watch_witness(name)
                .boxed()),
            for_each(catalog, group_names, |name| driver
                .watch_health(name)
                .boxed()),
            for_each(catalog, contacts, |(name, site)| driver
                .contact(name, site)
                .boxed()),
        );
    }
}

/// Returns every pair of a group and another site.
fn contacts(topology: &Topology) -> Vec<(String, SiteId)> {
    let mut all = Vec::new();
    for site in topology.sites.iter().filter(|site| site.id != topology.me) {
        all.extend(
            group_names(topology)
                .into_iter()
                .map(|name| (name, site.id)),
        );
    }
    all
}

impl Driver<'_> {
    fn machine(&self, topology: &Topology, group: &str) -> Arc<Mutex<Machine>> {
        let new = || {
            Arc::new(Mutex::new(Machine::new(
                topology.me,
                self.region.fence.policy,
            )))
        };
        Arc::clone(
            self.machines
                .lock()
                .entry(group.to_owned())
                .or_insert_with(new),
        )
    }

    fn now(&self) -> Duration {
        self.region.clock.monotonic()
    }

    async fn decide(&self, name: String) {
        let mut outage = Outage::default();
        loop {
            let outcome = match Box::pin(self.step(&name)).await {
                // The next step sees what has changed.
                Err(failure) if failure.code == Code::Conflict => Ok(()),
                outcome => outcome,
            };
            let pause = if outcome.is_ok() {
                STEP_EVERY
            } else {
                RETRY_AFTER
            };
            outage.note("changing the state of this site", outcome);
            sleep(pause).await;
        }
    }

    async fn step(&self, name: &str) -> Result<(), Failure> {
        let region = self.region;
        region
            .fence
            .store_if_superseded(&region.catalog, name)
            .await?;
        let (topology, group) = known_group(&region.catalog, name)?;
        if let Some(diverged) = &group.failover.diverged
            && !group.failover.is_reseeding
        {
            if Box::pin(region.correct_fork(&topology, &group, diverged)).await? {
                return Ok(());
            }
            return region.salvage(&topology, &group, diverged).await;
        }
        // A group without channels may still be given up, so the witness must not have a value for
        // it.
        if region.channels_of(&group).is_empty() {
            return if topology.is_maintained(&topology.groups[0]) {
                region.finish_group(&group).await
            } else {
                Ok(())
            };
        }
        let machine = self.machine(&topology, name);
        machine.lock().listed(&topology);
        let action = machine.lock().step(self.now(), &group);
        match action {
            None => Ok(()),
            Some(Action::Store(next)) => store(&region.catalog, &group, *next).await.map(drop),
            Some(Action::Publish { over, value }) => {
                if let Some(witness) = region.fence.witness_for(&topology) {
                    witness.publish(&topology, name, over, value).await?;
                }
                self.read_witness(name).await
            }
            Some(Action::TakeOver { term }) => {
                tracing::warn!(
                    group = name,
                    term,
                    "the primary is away and the witness agrees: this site takes over"
                );
                region.take_over(&group, term).await.map(drop)
            }
        }
    }

    async fn watch_witness(&self, name: String) {
        let mut outage = Outage::default();
        while self.region.fence.witness.is_some() {
            outage.note("reading the witness", self.read_witness(&name).await);
            sleep(self.region.fence.policy.timeout / 2).await;
        }
    }

    async fn read_witness(&self, name: &str) -> Result<(), Failure> {
        let (topology, group) = known_group(&self.region.catalog, name)?;
        let fence = &self.region.fence;
        let Some(witness) = fence.witness_for(&topology) else {
            return Ok(());
        };
        let reading = witness.read(&topology, name).await;
        if let Some(value) = reading.as_ref().ok().and_then(|it| it.value) {
            fence.note_term(&topology, &group, (value.term, value.primary));
        }
        let machine = self.machine(&topology, name);
        machine.lock().witnessed(reading.as_ref().ok().copied());
        reading.map(drop)
    }

    async fn watch_health(&self, name: String) {
        let policy = self.region.fence.policy;
        let mut outage = Outage::default();
        while let Ok((topology, group)) = known_group(&self.region.catalog, &name) {
            if policy.has_witness || group.failover.has_witness {
                let began = self.now();
                let outcome = Box::pin(self.region.check_stores(&group)).await;
                self.machine(&topology, &name)
                    .lock()
                    .checked(began, outcome.is_ok());
                outage.note("the health check of this site", outcome.map(drop));
            }
            sleep(policy.timeout / 8).await;
        }
    }

    async fn contact(&self, name: String, site: SiteId) {
        let policy = self.region.fence.policy;
        let mut outage = Outage::default();
        while let Ok((topology, group)) = known_group(&self.region.catalog, &name) {
            if let Some(other) = topology.site(site) {
                let outcome = Box::pin(self.ask(&topology, &group, site)).await;
                outage.note(&format!("calling site {}", other.name), outcome);
            }
            let pause = if policy.needs_lease(&group) {
                policy.timeout / 8
            } else {
                CALL_EVERY
            };
            sleep(pause).await;
        }
    }

    async fn ask(&self, ours: &Topology, group: &Group, site: SiteId) -> Result<(), Failure> {
        let region = self.region;
        let fence = &self.region.fence;
        let checked = (site == group.primary && fence.policy.has_witness).then_some(group);
        let exchanged = fence.exchange_and_check(ours, site, checked).await?;
        let theirs = require_group(&exchanged.topology, &group.name)?;
        let machine = self.machine(ours, &group.name);
        if site == group.primary && exchanged.topology.is_home(theirs) {
            let problem = &exchanged.problem;
            machine
                .lock()
                .primary_answered(self.now(), problem.is_empty());
            let partner = Partner::of(&exchanged.topology, theirs);
            if self.partners.lock().get(&group.name) != Some(&partner) {
                within(
                    fence.policy.timeout / 4,
                    "the metadata store",
                    region.store_partner(group, &partner),
                )
                .await?;
                self.partners.lock().insert(group.name.clone(), partner);
            }
            if !problem.is_empty() {
                let problem = format!("the primary is unhealthy: {problem}");
                return Err(Failure::new(Code::Unavailable, problem));
            }
        } else if site == group.failover.partner {
            machine.lock().partner_answered(self.now());
        }
        let may_pair = ours.is_home(group) && fence.policy.needs_lease(group);
        if !may_pair || !gives_lease(theirs, group.term, ours.me) {
            return Ok(());
        }
        // A switchover asks for everything itself, and its channels may be closed.
        if group.phase == Phase::Active {
            let timeout = fence.policy.timeout;
            let wanted = within(timeout, "this site", region.everything(group)).await;
            let wanted = wanted.inspect_err(|_| {
                let mut machine = machine.lock();
                machine.checked(self.now(), false);
                machine.partner_answered(self.now());
            })?;
            let peer = fence.peer(ours, site)?;
            peer.confirm(group, &wanted, timeout).await?;
        }
        let confirmation = Confirmation {
            site,
            generation: group.failover.generation,
            has_witness: exchanged.has_witness,
        };
        machine.lock().confirmed(self.now(), group, confirmation);
        Ok(())
    }
}
