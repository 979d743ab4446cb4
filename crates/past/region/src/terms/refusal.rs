//! Tells a site whose call is refused whether it was replaced. No I/O.
//!
//! After a failover, the login of the lost site is often revoked, or the site is removed. If it comes
//! back, it must stop all the same. The caller has not logged in, so it changes nothing here. It learns
//! only numbers of terms and sites, and only if it knows the identity of this cluster.

use holdfast_meta::topology::{Group, SiteId, Topology};
use tonic::Status;

/// The response header that lists later terms as `group:term:primary`, where `group` is an index
/// into the caller's topology.
const HEADER: &str = "holdfast-later-terms";
/// Stands for an empty list, because proxies may drop an empty header.
const NONE: &str = "none";

/// Adds a header to `refusal` with the terms in `ours` that supersede the caller's.
pub(super) fn with_later_terms(mut refusal: Status, ours: &Topology, theirs: &Topology) -> Status {
    let both = ours.site(ours.me).zip(theirs.site(ours.me));
    // Only another site that knows this cluster's identity is told. Otherwise any stranger could
    // read the terms, and an unrelated server at a standby site's address could stop a primary.
    if theirs.me == ours.me || both.is_none_or(|(ours, theirs)| ours.cluster != theirs.cluster) {
        return refusal;
    }
    let mut terms = Vec::new();
    for group in &ours.groups {
        // The caller has not logged in, and is told only what it needs in order to stop. A group
        // that was added again under the same name has unrelated terms, which must not stop it.
        let has_ended = theirs
            .counterpart(group)
            .is_some_and(|it| it.rank() < group.rank());
        // A copy that was bootstrapped has not taken over from anybody. Its rank may be higher all
        // the same, and would stop a primary that nobody has replaced.
        let has_taken_over = group
            .forks
            .last()
            .is_some_and(|it| (it.term, it.primary) == group.rank());
        let position = theirs.groups.iter().position(|it| it.name == group.name);
        if let Some(position) = position.filter(|_| has_ended && has_taken_over) {
            terms.push(format!("{position}:{}:{}", group.term, group.primary.0));
        }
    }
    if terms.is_empty() {
        terms.push(NONE.to_owned());
    }
    if let Ok(value) = terms.join(",").parse() {
        refusal.metadata_mut().insert(HEADER, value);
    }
    refusal
}

/// A group, with a later term and its primary.
type Ended<'t> = (&'t Group, (u64, SiteId));

/// The groups of `ours` whose terms have ended; `None` if the refusal does not say.
pub(super) fn later_terms<'t>(refusal: &Status, ours: &'t Topology) -> Option<Vec<Ended<'t>>> {
    let parse = |entry: &str| -> Option<Ended<'t>> {
        let (position, rank) = entry.split_once(':')?;
        let (term, primary) = rank.split_once(':')?;
        let group = ours.groups.get(position.parse::<usize>().ok()?)?;
        Some((group, (term.parse().ok()?, SiteId(primary.parse().ok()?))))
    };
    let list = refusal.metadata().get(HEADER)?.to_str().ok()?;
    list.split(',')
        .filter(|it| *it != NONE)
        .map(parse)
        .collect()
}

#[cfg(test)]
mod tests {
    use holdfast_meta::topology::{Fork, Site};
    use holdfast_types::Timestamp;

    use super::*;
    use crate::terms::transitions::forked;

    #[test]
    fn only_a_caller_that_knows_this_cluster_learns_its_term() {
        let told = |ours: &Topology, theirs: &Topology| {
            let refusal = with_later_terms(Status::unauthenticated(""), ours, theirs);
            later_terms(&refusal, theirs).map(|all| all.first().map(|(_, rank)| *rank))
        };
        let mut east = Topology::alone(Site::default());
        east.sites.push(Site {
            id: SiteId(1),
            cluster: "west".to_owned(),
            ..Site::default()
        });
        let mut west = east.clone();
        west.me = SiteId(1);
        assert_eq!(told(&west, &east), Some(None));
        let fork = Fork {
            term: 2,
            primary: west.me,
            ..Fork::default()
        };
        west.groups[0] = forked(&west.groups[0], fork, Timestamp::ZERO);
        west.sites.remove(0);
        assert_eq!(told(&west, &east), Some(Some((2, SiteId(1)))));
        east.sites[1].cluster = "another".to_owned();
        assert_eq!(told(&west, &east), None);
    }

    #[test]
    fn a_refusal_names_only_a_term_that_has_replaced_the_callers() {
        let east = SiteId(0);
        let west = SiteId(1);
        let mut both = Topology::alone(Site::default());
        both.sites.push(Site {
            id: west,
            ..Site::default()
        });
        let at = |me: SiteId, group: &Group| {
            let mut topology = both.clone();
            topology.me = me;
            topology.groups[0] = group.clone();
            topology
        };
        let first = both.groups[0].clone();
        let fork = Fork {
            term: 2,
            primary: west,
            ..Fork::default()
        };
        let second = forked(&first, fork, Timestamp::ZERO);
        let copy = Group {
            primary: west,
            ..first.clone()
        };
        // The case, our group, the caller's topology, and the number of terms if there is a header.
        let rows = [
            ("we have taken over", &second, at(east, &first), Some(1)),
            ("the caller knows that", &second, at(east, &second), Some(0)),
            ("we were bootstrapped", &copy, at(east, &first), Some(0)),
            ("the caller has our number", &second, at(west, &first), None),
        ];
        for (name, ours, theirs, expected) in rows {
            let refusal = with_later_terms(Status::unauthenticated(""), &at(west, ours), &theirs);
            let found = later_terms(&refusal, &theirs).map(|terms| terms.len());
            assert_eq!(found, expected, "{name}");
        }
    }
}
