//! Decides which members get no work, because calls between them and other members fail.
//!
//! Each member reports its failed probes in its own entry. Every failed link needs one of its two ends
//! to give up its work. The member with the most failed links is excluded first, so one wrong node
//! is excluded alone, whether it can't be called or can't call.
//!
//! Each member decides only about itself, and then marks itself as leaving. A member that can't write
//! its entry loses its work when its session expires.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_proto::persisted::member as pb;

use crate::{Member, MemberRole};

/// What a member publishes about its links with other members, which it names by their incarnations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Connectivity {
    /// Whether other members call this one. Nobody calls a process that is only a proxy.
    pub takes_calls: bool,
    /// The members that this one can't reach, each with the error of the first failed probe.
    pub failed_probes: BTreeMap<u64, String>,
    /// The members whose reports about this one it has read. That shows a reporter that its probes
    /// fail because of the link, and not because this member has died.
    pub reported_by: BTreeSet<u64>,
}

impl From<&Connectivity> for pb::Connectivity {
    fn from(connectivity: &Connectivity) -> Self {
        let failed = connectivity.failed_probes.clone().into_iter();
        Self {
            takes_calls: connectivity.takes_calls,
            failed_probes: failed
                .map(|(incarnation, error)| pb::FailedProbe { incarnation, error })
                .collect(),
            reported_by: connectivity.reported_by.iter().copied().collect(),
        }
    }
}

impl From<pb::Connectivity> for Connectivity {
    fn from(stored: pb::Connectivity) -> Self {
        Self {
            takes_calls: stored.takes_calls,
            failed_probes: stored
                .failed_probes
                .into_iter()
                .map(|probe| (probe.incarnation, probe.error))
                .collect(),
            reported_by: stored.reported_by.into_iter().collect(),
        }
    }
}

/// The report of one member that it can't reach another.
pub(crate) struct FailedLink<'m> {
    pub(crate) caller: &'m Member,
    pub(crate) callee: &'m Member,
    error: &'m str,
}

impl<'m> FailedLink<'m> {
    /// Lists the reports that concern current members.
    pub(crate) fn all(members: &'m [Member]) -> Vec<Self> {
        let mut links = Vec::new();
        for caller in members {
            for (incarnation, error) in caller.connectivity.iter().flat_map(|it| &it.failed_probes)
            {
                if let Some(callee) = members
                    .iter()
                    .find(|member| member.incarnation == *incarnation)
                {
                    links.push(Self {
                        caller,
                        callee,
                        error,
                    });
                }
            }
        }
        links
    }

    /// Whether the callee has read this report, and so was alive after the probe failed.
    pub(crate) fn is_acknowledged(&self) -> bool {
        self.callee
            .connectivity
            .as_ref()
            .is_some_and(|it| it.reported_by.contains(&self.caller.incarnation))
    }

    pub(crate) fn involves(&self, node: &str) -> bool {
        &*self.caller.node == node || &*self.callee.node == node
    }
}

/// Explains why the member `me` must give up its work. Returns `None` if it may keep working.
#[must_use]
pub fn exclusion(members: &[Member], me: &str) -> Option<String> {
    let mut links = FailedLink::all(members);
    // Otherwise the survivors of an outage would blame themselves for the members that have died.
    links.retain(|link| &*link.caller.node != me || link.is_acknowledged());
    loop {
        let own = links.iter().filter(|link| link.involves(me));
        let example = own.max_by_key(|link| &*link.callee.node == me)?;
        let worst = members.iter().max_by_key(|member| {
            let failed = links
                .iter()
                .filter(|link| link.involves(&member.node))
                .count();
            let incoming = links
                .iter()
                .filter(|link| link.callee.node == member.node)
                .count();
            // Among equals, a member that has no work yet, or has already given it up, costs least.
            (
                failed,
                member.leaving,
                is_replaceable(member, members),
                incoming,
            )
        })?;
        if &*worst.node == me {
            let FailedLink {
                caller,
                callee,
                error,
            } = example;
            return Some(format!(
                "{me} gets no work, because {} can't reach {} at {} ({error}): check rpc_advertised, the firewall and the certificates in [peer_tls]",
                caller.node, callee.node, callee.address
            ));
        }
        links.retain(|link| !link.involves(&worst.node));
    }
}

/// Whether other members can take over every role of `member`.
fn is_replaceable(member: &Member, members: &[Member]) -> bool {
    member
        .roles
        .iter()
        .all(|role| has_successor(members, &member.node, *role))
}

/// Whether a member other than `node` has this role and takes work.
#[must_use]
pub fn has_successor(members: &[Member], node: &str, role: MemberRole) -> bool {
    members
        .iter()
        .any(|other| &*other.node != node && other.has(role) && !other.leaving)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::example;

    /// Builds the members a to e. `reports` has words such as `ab`: a can't reach b.
    fn cluster(reports: &str, dead: &str) -> Vec<Member> {
        let member = |name: char| {
            let mut connectivity = Connectivity::default();
            for other in 'a'..='e' {
                if reports.contains(&format!("{name}{other}")) {
                    connectivity
                        .failed_probes
                        .insert(other.into(), "refused".to_owned());
                }
                if reports.contains(&format!("{other}{name}")) && !dead.contains(name) {
                    connectivity.reported_by.insert(other.into());
                }
            }
            Member {
                connectivity: Some(connectivity),
                ..example(&name.to_string(), name.into())
            }
        };
        ('a'..='e').map(member).collect()
    }

    fn excluded(members: &[Member]) -> String {
        ('a'..='e')
            .filter(|name| exclusion(members, &name.to_string()).is_some())
            .collect()
    }

    #[test]
    fn the_fewest_members_are_excluded() {
        for (reports, expected) in [
            ("", ""),
            ("ac bc dc ec", "c"),
            ("ca cb cd ce", "c"),
            ("ea", "a"),
            ("ac ad ae bc bd be ca cb da db ea eb", "ab"),
        ] {
            assert_eq!(excluded(&cluster(reports, "")), expected, "{reports}");
        }
    }

    #[test]
    fn survivors_keep_their_work_when_most_members_have_died() {
        let members = cluster("ac ad ae bc bd be", "cde");
        assert!(!excluded(&members).contains(['a', 'b']));
    }

    #[test]
    fn a_joining_member_takes_no_work_away_from_one_that_it_cannot_reach() {
        let mut members = cluster("ab", "");
        members[0].leaving = true;
        assert_eq!(excluded(&members), "a");
    }

    #[test]
    fn the_only_coordinator_keeps_its_work_when_one_caller_cannot_reach_it() {
        let mut members = cluster("ab", "");
        members[1].roles.push(MemberRole::Coordinator);
        assert_eq!(excluded(&members), "a");
    }

    #[test]
    fn reports_are_stored_with_the_member() {
        let member = &cluster("ab ca", "")[0];
        assert_eq!(
            &Member::decode(&member.key(), &member.encode()).unwrap(),
            member
        );
    }
}
