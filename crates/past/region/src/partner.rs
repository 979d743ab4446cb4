//! Which standby site a synchronous primary last waited for. Each standby site stores what it has heard,
//! because the answer is needed when the primary is gone.

use futures::future::join_all;
use holdfast_meta::{
    Txn, envelope,
    topology::{Group, Pairing, Topology},
};
use holdfast_types::{Code, Failure};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Region;

/// What a primary has last said about its synchronous standby site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Partner {
    /// The term of the primary.
    pub term: u64,
    /// Orders what the primary has said within a term.
    pub generation: u64,
    /// The name of the site; `None` if no site is known to have every acknowledged write.
    pub site: Option<String>,
}

impl Partner {
    /// What the topology of a primary says about one of its groups.
    pub(crate) fn of(topology: &Topology, group: &Group) -> Self {
        let failover = &group.failover;
        // A partner that is still joining or catching up may lack writes that the primary has
        // acknowledged alone. Naming it would let a failover leave them behind without a warning.
        let has_every_write = failover.is_synchronous && failover.pairing == Pairing::Paired;
        Self {
            term: group.term,
            generation: failover.generation,
            site: topology
                .site(failover.partner)
                .filter(|_| has_every_write)
                .map(|it| it.name.clone()),
        }
    }

    /// Why the standby site named `standby` may lack acknowledged writes. A failover to it then needs
    /// `--force`. `is_synchronous` says whether its settings ask for synchronous replication.
    pub fn why_writes_may_be_missing(&self, standby: &str, is_synchronous: bool) -> Option<String> {
        match &self.site {
            Some(site) if site == standby => None,
            // The failover would leave behind writes that the partner has.
            Some(site) => Some(format!(
                "the primary waited for {site}: run the failover at {site}"
            )),
            // The primary may be asynchronous by its settings. Then it never waits for a site, and
            // every failover would need `--force`.
            None if !is_synchronous => None,
            None => {
                Some("the primary waited for no standby site: bring it back if you can".to_owned())
            }
        }
    }
}

fn key_of(group: &Group) -> String {
    format!("coordinator/partner/{}", group.name)
}

impl Region {
    pub(crate) async fn store_partner(
        &self,
        group: &Group,
        partner: &Partner,
    ) -> Result<(), Failure> {
        let key = key_of(group);
        let json =
            serde_json::to_vec(partner).map_err(|error| Failure::internal(error.to_string()))?;
        let value = envelope::seal(&key, &json);
        Ok(self.meta.txn(Txn::new().put(key, value)).await.map(drop)?)
    }

    /// Returns the primary's partner that this site last heard of in the group's current term.
    pub(crate) async fn last_partner(&self, group: &Group) -> Result<Option<Partner>, Failure> {
        let key = key_of(group);
        let Some(stored) = self.meta.get(&key).await? else {
            return Ok(None);
        };
        let partner: Partner = serde_json::from_slice(&envelope::open(&key, &stored.value)?)
            .map_err(|error| Failure::new(Code::Corrupt, format!("{key} is damaged: {error}")))?;
        Ok((partner.term == group.term).then_some(partner))
    }

    /// Refuses a failover to this site if the primary is known not to have waited for it.
    pub(crate) async fn check_was_partner(
        &self,
        topology: &Topology,
        group: &Group,
    ) -> Result<(), Failure> {
        let mut heard = Vec::from_iter(self.last_partner(group).await?);
        // Another standby site may have been in touch with the primary for longer.
        let standbys = topology
            .sites
            .iter()
            .filter(|site| site.id != topology.me && site.id != group.primary);
        for other in join_all(standbys.map(|site| self.status_of(site))).await {
            heard.extend(
                other
                    .groups
                    .into_iter()
                    .filter(|it| it.group == group.name && it.term == group.term)
                    .filter_map(|it| it.protection.last_partner),
            );
        }
        // The primary may have changed its partner, so only the latest report shows which site has
        // the last acknowledged writes.
        let Some(last) = heard.into_iter().max_by_key(|it| it.generation) else {
            return Ok(());
        };
        let me = topology.site(topology.me).map_or("", |site| &site.name);
        let is_synchronous = self.fence.policy.is_synchronous();
        let Some(why) = last.why_writes_may_be_missing(me, is_synchronous) else {
            return Ok(());
        };
        Err(Failure::invalid(format!(
            "this site may lack acknowledged writes, because {why}. To go on without those writes until they are salvaged, add --force"
        )))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_meta::topology::Site;

    use super::*;

    #[test]
    fn only_a_synchronous_partner_that_has_caught_up_is_named() {
        let topology = Topology::alone(Site::default());
        // The pairing, whether acknowledgements wait for the partner, and whether it is named.
        let rows = [
            (Pairing::Alone, true, false),
            (Pairing::Joining, true, false),
            (Pairing::CatchingUp, true, false),
            (Pairing::Paired, true, true),
            (Pairing::Paired, false, false),
            (Pairing::Leaving, true, false),
        ];
        for (pairing, is_synchronous, is_named) in rows {
            let mut group = topology.groups[0].clone();
            group.failover.partner = topology.me;
            group.failover.pairing = pairing;
            group.failover.is_synchronous = is_synchronous;
            let partner = Partner::of(&topology, &group);
            assert_eq!(partner.site.is_some(), is_named, "{pairing:?}");
        }
    }

    #[test]
    fn a_failover_is_refused_at_a_site_that_the_primary_did_not_wait_for() {
        // The case, the last partner, whether this site is set to be synchronous, and the refusal.
        let rows = [
            ("we were the partner", Some("west"), true, false),
            ("another site was", Some("north"), true, true),
            (
                "another site was, by its settings",
                Some("north"),
                false,
                true,
            ),
            ("the primary had fallen back", None, true, true),
            ("replication is asynchronous", None, false, false),
        ];
        for (name, partner, is_synchronous, is_refused) in rows {
            let heard = Partner {
                term: 1,
                generation: 1,
                site: partner.map(str::to_owned),
            };
            let why = heard.why_writes_may_be_missing("west", is_synchronous);
            assert_eq!(why.is_some(), is_refused, "{name}");
        }
    }
}
