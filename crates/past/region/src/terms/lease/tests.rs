//! When a lease is given, and what it permits, case by case.

use self::Fact::*;
use super::*;

const EAST: SiteId = SiteId(0);
const WEST: SiteId = SiteId(1);
const TERM: u64 = 3;
const NOW: Duration = Duration::from_secs(1_000);
const LATER: Duration = Duration::from_secs(1_001);

fn group() -> Group {
    Group {
        term: TERM,
        primary: EAST,
        ..Group::default()
    }
}

/// How a case differs from a primary at `EAST` that has no partner, no witness and no lease.
#[derive(Clone, Copy)]
enum Fact {
    HasWitness,
    Paired,
    SynchronousByPolicy,
    SynchronousAsStored,
    /// The process reads its stored group, with the facts so far, as if it ran at this site.
    ReadAt(SiteId),
    /// The partner has given a lease in this term, until this time.
    Given(u64, Duration),
    SawTerm(u64),
    InDoubt,
}

fn permit_with(facts: &[Fact]) -> Permit {
    let mut group = group();
    let mut leases = Leases::default();
    let mut policy = Policy {
        synchronous: Synchronous::Off,
        has_witness: false,
        timeout: Duration::from_secs(2),
    };
    for fact in facts {
        match *fact {
            HasWitness => policy.has_witness = true,
            Paired => group.failover.pairing = Pairing::Paired,
            SynchronousByPolicy => policy.synchronous = Synchronous::FallBack,
            SynchronousAsStored => group.failover.is_synchronous = true,
            ReadAt(site) => leases.read(site, &group, NOW, policy),
            Given(term, until) => leases.given(WEST, term, until),
            SawTerm(term) => leases.saw((term, EAST)),
            InDoubt => leases.is_in_doubt = true,
        }
    }
    leases.permit(&group, policy, NOW)
}

#[test]
fn a_primary_acknowledges_only_while_no_other_site_can() {
    use Permit::{After, NotYet, Now};
    let leased = Given(TERM, LATER);
    let rows: &[(&str, &[Fact], Permit)] = &[
        ("no lease is needed", &[], Now),
        ("its own term is known", &[SawTerm(TERM)], Now),
        ("a later term is known", &[SawTerm(TERM + 1)], NotYet),
        ("a site hides its term", &[InDoubt], NotYet),
        ("it may have paired unnoticed", &[HasWitness], NotYet),
        (
            "it has read that it is alone",
            &[HasWitness, ReadAt(EAST)],
            Now,
        ),
        (
            "it has read that it is paired",
            &[Paired, ReadAt(EAST)],
            NotYet,
        ),
        (
            "it has read of another primary",
            &[HasWitness, ReadAt(WEST)],
            NotYet,
        ),
        ("the partner's lease holds", &[Paired, leased], Now),
        ("the lease has run out", &[Paired, Given(TERM, NOW)], NotYet),
        (
            "the lease is of another term",
            &[Paired, Given(TERM - 1, LATER)],
            NotYet,
        ),
        (
            "synchronous by its settings",
            &[Paired, leased, SynchronousByPolicy],
            After(WEST),
        ),
        (
            "synchronous as stored",
            &[Paired, leased, SynchronousAsStored],
            After(WEST),
        ),
    ];
    for (name, facts, expected) in rows {
        assert_eq!(permit_with(facts), *expected, "{name}");
    }
}

#[test]
fn only_a_site_that_follows_and_trusts_its_primary_gives_a_lease() {
    let mut held = group();
    held.phase = Phase::Held;
    let mut suspecting = group();
    suspecting.failover.is_suspecting = true;
    // The case, the standby site's group, the term and the site that ask, and the answer.
    let rows = [
        ("following", group(), TERM, EAST, true),
        ("another term", group(), TERM - 1, EAST, false),
        ("another primary", group(), TERM, WEST, false),
        ("held", held, TERM, EAST, false),
        ("suspecting", suspecting, TERM, EAST, false),
    ];
    for (name, standby, term, primary, expected) in rows {
        assert_eq!(gives_lease(&standby, term, primary), expected, "{name}");
    }
}
