//! What a site does when it hears of another term, case by case.

use std::time::Duration;

use holdfast_sites::Synchronous;
use holdfast_types::{ChannelId, Lsn};

use super::*;

const ME: SiteId = SiteId(0);
const EAST: SiteId = SiteId(1);
const WEST: SiteId = SiteId(2);
const CHANNEL: ChannelId = ChannelId(0);
const REVISION: u64 = 70;
const UNPAIRED: Policy = Policy {
    synchronous: Synchronous::Off,
    has_witness: false,
    timeout: Duration::from_secs(2),
};

fn failover(term: u64, primary: SiteId, lsn: u64) -> Fork {
    Fork {
        term,
        positions: [(CHANNEL, Lsn(lsn))].into(),
        primary,
        revision: REVISION,
        is_planned: false,
    }
}

fn switchover(term: u64, primary: SiteId) -> Fork {
    Fork {
        is_planned: true,
        ..failover(term, primary, 10)
    }
}

/// An active group whose first primary was `first`, after these forks.
fn group(first: SiteId, forks: &[Fork]) -> Group {
    let mut group = Group {
        term: 1,
        primary: first,
        ..Group::default()
    };
    for fork in forks {
        group = forked(&group, fork.clone(), Timestamp::ZERO);
    }
    group
}

#[test]
fn a_site_follows_a_later_term_only_if_it_has_no_other_records() {
    let standby = |phase| in_phase(&group(EAST, &[]), phase);
    let to_west = || group(EAST, &[switchover(2, WEST)]);
    let to_me = || group(EAST, &[switchover(2, ME)]);
    let west_forced = || group(EAST, &[failover(2, WEST, 10)]);
    let me_forced = || group(EAST, &[failover(2, ME, 10)]);
    let active = Some(Phase::Active);
    let fenced = Some(Phase::Fenced);
    let seeding = Some(Phase::Seeding);
    // The case, our group, their group, and our phase in their term if we adopt it.
    let rows = [
        ("an earlier term", to_west(), group(EAST, &[]), None),
        ("the same term", to_west(), to_west(), None),
        ("a tie that we win", west_forced(), me_forced(), None),
        ("a tie that we lose", me_forced(), west_forced(), fenced),
        ("a switchover", standby(Phase::Active), to_west(), active),
        ("we are held", standby(Phase::Held), to_west(), active),
        ("we are fenced", standby(Phase::Fenced), to_west(), fenced),
        (
            "we are seeding",
            standby(Phase::Seeding),
            to_west(),
            seeding,
        ),
        ("a failover", standby(Phase::Active), west_forced(), fenced),
        (
            "we still act as the primary",
            group(ME, &[]),
            group(ME, &[switchover(2, WEST)]),
            fenced,
        ),
        (
            "we followed a term that they lack",
            west_forced(),
            group(EAST, &[switchover(3, WEST)]),
            fenced,
        ),
        (
            "a switchover after a failover that we know",
            west_forced(),
            group(EAST, &[failover(2, WEST, 10), switchover(3, EAST)]),
            active,
        ),
        (
            "a switchover after a failover that we missed",
            standby(Phase::Active),
            group(EAST, &[failover(2, WEST, 10), switchover(3, EAST)]),
            fenced,
        ),
        ("handed to us", standby(Phase::Active), to_me(), active),
        (
            "handed to us while we are fenced",
            standby(Phase::Fenced),
            to_me(),
            None,
        ),
    ];
    for (name, ours, theirs, expected) in rows {
        let next = heard(ME, &ours, &theirs, UNPAIRED);
        let found = next.map(|it| (it.rank(), it.phase));
        assert_eq!(
            found,
            expected.map(|phase| (theirs.rank(), phase)),
            "{name}"
        );
    }
}

#[test]
fn a_site_that_is_handed_a_group_pairs_with_the_former_primary() {
    let witnessed = Policy {
        has_witness: true,
        ..UNPAIRED
    };
    let synchronous = Policy {
        synchronous: Synchronous::FallBack,
        ..UNPAIRED
    };
    // The case, the settings, and our partner.
    let rows = [
        ("no reason to pair", UNPAIRED, None),
        ("with a witness", witnessed, Some(EAST)),
        ("synchronous", synchronous, Some(EAST)),
    ];
    let ours = group(EAST, &[]);
    let theirs = group(EAST, &[switchover(2, ME)]);
    for (name, policy, expected) in rows {
        let next = heard(ME, &ours, &theirs, policy).unwrap().failover;
        let partner = (next.pairing == Pairing::Joining).then_some(next.partner);
        assert_eq!(partner, expected, "{name}");
    }
}

#[test]
fn a_fenced_site_salvages_from_the_earliest_fork() {
    let forced_at = |lsn| group(EAST, &[failover(2, ME, lsn)]);
    let mut fenced = group(EAST, &[failover(2, WEST, 10)]);
    fenced.phase = Phase::Fenced;
    fenced.failover.diverged = Some(Fork {
        revision: 50,
        ..failover(1, WEST, 10)
    });
    let theirs = group(EAST, &[failover(2, WEST, 20), failover(3, EAST, 30)]);
    // The case, our group, and the position, term and revision of the divergence.
    let rows = [
        ("the primary", group(ME, &[]), (20, 1, REVISION)),
        (
            "a standby site",
            group(EAST, &[]),
            (20, 1, UNKNOWN_REVISION),
        ),
        (
            "we forked earlier",
            forced_at(15),
            (15, 2, UNKNOWN_REVISION),
        ),
        ("we forked later", forced_at(25), (20, 2, UNKNOWN_REVISION)),
        ("we were fenced already", fenced, (10, 1, 50)),
    ];
    for (name, ours, expected) in rows {
        let next = heard(ME, &ours, &theirs, UNPAIRED).unwrap();
        let fork = next.failover.diverged.unwrap();
        let found = (fork.positions[&CHANNEL].0, fork.term, fork.revision);
        assert_eq!(found, expected, "{name}");
    }
}
