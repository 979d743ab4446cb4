//! A site loses something that it depends on. With a witness, one site must take writes soon.

use holdfast_meta::topology::SiteId;

use super::{Message, Mode, TICK_MS, World, id, tests::seeds};
use crate::terms::rules::{BROKEN, Rule};

/// Writes are acknowledged again after this many ticks.
const RECOVERY_TICKS: u64 = 15_000 / TICK_MS;

/// What a site loses.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outage {
    Metadata,
    Log,
    Bucket,
    Witness,
    Login,
    /// The site's calls to the other site fail. It still answers incoming calls.
    Link,
    /// The site's calls to the other site and to the witness fail.
    AllCalls,
}

impl World {
    pub(super) fn lose(&mut self, site: usize, outage: Outage, until: u64) {
        let it = &mut self.sites[site];
        match outage {
            Outage::Metadata => {
                it.unread_until = until;
                it.frozen_until = until;
                let processes = self.processes.iter_mut().filter(|it| it.site == site);
                processes.for_each(|it| it.stale_until = until);
            }
            Outage::Log => it.crippled_until = until,
            Outage::Bucket => it.frozen_until = until,
            Outage::Witness => it.blind_until = until,
            Outage::Login => it.refused_until = until,
            Outage::Link => it.cut_until = until,
            Outage::AllCalls => (it.cut_until, it.blind_until) = (until, until),
        }
    }

    pub(super) fn can_store(&self, site: usize) -> bool {
        let site = &self.sites[site];
        self.tick >= site.crippled_until.max(site.unread_until)
    }

    pub(super) fn is_cut_off(&self, site: usize) -> bool {
        self.processes.iter().enumerate().any(|(process, it)| {
            it.site == site
                && it
                    .leases
                    .is_cut_off(&it.view, self.policy, self.now(process))
        })
    }

    /// Starts a health check, unless one is running. A failing check may take until its timeout.
    pub(super) fn check_health(&mut self, process: usize) {
        let is_running = |(_, by, message): &(u64, usize, Message)| {
            *by == process && matches!(message, Message::Checked(..))
        };
        if !self.messages.iter().any(is_running) {
            let is_healthy = self.can_store(self.processes[process].site);
            let takes = if is_healthy { 0 } else { self.below(2) * 25 };
            let checked = Message::Checked(self.now(process), is_healthy);
            self.messages.push((self.tick + takes, process, checked));
        }
    }

    /// A process has heard of a term, and tells the other one of its site.
    pub(super) fn tell(&mut self, site: usize, rank: (u64, SiteId)) {
        if rank.1 != id(site) {
            self.sites[site].told = self.sites[site].told.max(rank);
            let processes = self.processes.iter_mut().filter(|it| it.site == site);
            processes.for_each(|it| it.leases.saw(rank));
        }
    }

    fn paired(seed: u64, mode: Mode) -> Result<Self, String> {
        let mut world = Self::new(seed, mode);
        for _ in 0..120 + world.below(20) {
            world.advance()?;
        }
        Ok(world)
    }

    /// Runs the simulation, and checks that writes resume in time and continue. Returns their term.
    fn recover(&mut self) -> Result<u64, String> {
        for ticks in 0..RECOVERY_TICKS * 2 {
            self.advance()?;
            if ticks >= RECOVERY_TICKS && self.newest.1 + 10 < self.tick {
                return Err(format!("no site takes writes after {ticks} ticks"));
            }
        }
        Ok(self.newest.0)
    }
}

fn term_after(seed: u64, mode: Mode, site: usize, outage: Outage) -> Result<u64, String> {
    let mut world = World::paired(seed, mode)?;
    world.lose(site, outage, u64::MAX);
    world.recover()
}

#[test]
fn whatever_a_site_loses_one_takes_writes_within_15_s() {
    // The expected term if the outage hits the primary, and if it hits the standby site.
    for (outage, terms) in [
        (Outage::Metadata, [2, 1]),
        (Outage::Log, [2, 1]),
        (Outage::Bucket, [1, 1]),
        (Outage::Witness, [1, 1]),
        (Outage::Login, [1, 1]),
        (Outage::Link, [1, 1]),
        (Outage::AllCalls, [2, 1]),
    ] {
        for seed in 0..seeds() {
            let mode = [Mode::Asynchronous, Mode::Synchronous][seed as usize % 2];
            let found = [0, 1].map(|site| term_after(seed, mode, site, outage));
            assert_eq!(found, terms.map(Ok), "{outage:?}, seed {seed}");
        }
    }
}

#[test]
fn a_crippled_primary_is_replaced_only_if_both_sites_heed_its_health() {
    for rule in [Rule::HealthBeforeLeaving, Rule::UnhealthyIsAway] {
        BROKEN.set(Some(rule));
        let found = term_after(0, Mode::Synchronous, 0, Outage::Log);
        BROKEN.set(None);
        assert!(found.is_err_and(|it| it.contains("no site")), "{rule:?}");
    }
}

#[test]
fn of_two_crippled_sites_the_first_to_recover_takes_writes() {
    let run = |seed, first: usize| {
        let mut world = World::paired(seed, Mode::Synchronous)?;
        world.lose(first, Outage::Log, world.tick + RECOVERY_TICKS);
        world.lose(1 - first, Outage::Log, u64::MAX);
        (0..RECOVERY_TICKS).try_for_each(|_| world.advance())?;
        world.recover()
    };
    for seed in 0..seeds() {
        assert_eq!([run(seed, 0), run(seed, 1)], [Ok(1), Ok(2)], "seed {seed}");
    }
    BROKEN.set(Some(Rule::HealthBeforeTakeover));
    let found = run(0, 0);
    BROKEN.set(None);
    assert!(found.is_err_and(|it| it.contains("no site")));
}
