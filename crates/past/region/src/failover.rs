//! Forced failover, in which a standby site takes the next term without its primary, and the
//! removal of a lost standby site.

use std::sync::Arc;

use futures::FutureExt;
use holdfast_meta::topology::{Failover, Fork, Group, Pairing, Phase, UNKNOWN_REVISION};
use holdfast_types::{Failure, Timestamp};

use crate::{
    Region, RoleChange,
    switchover::not_following,
    terms::{
        machine::HOLD_MAX,
        no_other_site, require_group, store,
        transitions::{changed, forked, in_phase},
        within,
    },
};

impl Region {
    /// Makes this site the primary of a group with what it has. The former primary is fenced as soon
    /// as it hears of that.
    ///
    /// # Errors
    /// `assume_dead` is not set; a synchronous primary did not wait for this site and `force` is
    /// not set; or this site has not been seeded.
    pub async fn failover(
        &self,
        group: &str,
        assume_dead: bool,
        force: bool,
    ) -> Result<RoleChange, Failure> {
        let (topology, _) = self.fence.stored().await?;
        let before = require_group(&topology, group)?;
        if topology.is_home(before) {
            return self.already_primary(&topology, before);
        }
        if !assume_dead {
            return Err(Failure::invalid(
                "a failover leaves behind what the primary has not sent, and a primary that is only cut off goes on \
                 acknowledging. If it runs, use holdfast region switchover; if it is lost, say so with --assume-dead",
            ));
        }
        if before.phase == Phase::Seeding {
            return Err(not_following(before));
        }
        if !force {
            self.check_was_partner(&topology, before).boxed().await?;
        }
        let followed = self.followed(group).await?.unwrap_or_default();
        let mut term = before.term.max(self.fence.leases_of(group).latest().0);
        // Ask the witness only if this site is fenced. Otherwise it knows at least as much as the
        // witness.
        if let Some(witness) = self
            .fence
            .witness
            .as_ref()
            .filter(|_| before.phase == Phase::Fenced)
        {
            let value = witness.read(&topology, group).await?.value;
            term = term.max(value.map_or(0, |it| it.term));
        }
        let region = self.clone();
        let old = before.clone();
        // Use a separate task, so that the takeover finishes even if the caller disconnects.
        let taking = tokio::spawn(async move { region.take_over(&old, term + 1).await });
        let after = taking
            .await
            .map_err(|it| Failure::internal(it.to_string()))??;
        let fence = Arc::clone(&self.fence);
        drop(tokio::spawn(async move {
            if let Ok((topology, _)) = fence.stored().await {
                fence.tell_all(&topology).await;
            }
        }));
        let locked = self
            .locked_among(self.own_keyrings(), &topology, before)
            .await;
        let incomplete = self.incomplete(group);
        let complete_until = incomplete
            .iter()
            .map(|it| it.since)
            .fold(followed.closed, Timestamp::min);
        Ok(RoleChange {
            complete_until: (followed.term == before.term).then(|| complete_until.to_utc()),
            incomplete: incomplete.into_iter().map(|it| it.name).collect(),
            missing_past: self.missing_past(&followed),
            locked,
            ..RoleChange::new(&topology, before, after.term)
        })
    }

    /// Stops following, and stores a term that begins where the logs of this site end.
    pub(crate) async fn take_over(&self, before: &Group, term: u64) -> Result<Group, Failure> {
        let (topology, _) = self.fence.stored().await?;
        let held = match before.phase {
            Phase::Fenced => before.clone(),
            _ => store(&self.catalog, before, in_phase(before, Phase::Held)).await?,
        };
        let reading = async {
            let mut fork = Fork {
                term,
                primary: topology.me,
                ..Fork::default()
            };
            for channel in self.channels_of(&held) {
                fork.positions.insert(channel, self.log_end(channel).await?);
            }
            self.rewind_imports(&held.name, &fork.positions).await?;
            // Other sites have other records from there on, and must salvage them.
            if let Some(diverged) = &held.failover.diverged {
                for (channel, lsn) in &mut fork.positions {
                    *lsn = (*lsn).min(diverged.positions.get(channel).copied().unwrap_or_default());
                }
            }
            let followed = self.followed(&held.name).await?.unwrap_or_default();
            fork.revision = if followed.term == held.term {
                followed.revision
            } else {
                UNKNOWN_REVISION
            };
            // The old primary may have been lost in the middle of a first move.
            for group in &self.topology()?.groups {
                self.add_channels_of(group, &*self.meta).await?;
            }
            let now = Timestamp::from_unix_ms(self.clock.unix_ms());
            Ok(forked(
                &held,
                fork,
                now.max(followed.closed).max(held.since).next(),
            ))
        };
        match within(HOLD_MAX, "a stream-node", Box::pin(reading)).await {
            Ok(next) => store(&self.catalog, &held, next).await,
            Err(failure) => {
                // Restore the previous phase. If this fails too, the term driver does it.
                drop(store(&self.catalog, &held, in_phase(&held, before.phase)).await);
                Err(failure)
            }
        }
    }

    /// Removes a site that is gone for good, so that nothing waits for it.
    ///
    /// # Errors
    /// This site is not the primary; or the named site is unknown, is a primary, or still answers.
    pub async fn remove_site(&self, name: &str) -> Result<(), Failure> {
        let (topology, _) = self.fence.stored().await?;
        topology.check_writable(&topology.groups[0])?;
        let found = topology.sites.iter().find(|site| site.name == name);
        let id = found
            .ok_or_else(|| Failure::invalid(format!("there is no site {name:?}")))?
            .id;
        if id != topology.me && self.fence.exchange(&topology, id).await.is_ok() {
            return Err(Failure::invalid(format!(
                "site {name} is running: stop it first"
            )));
        }
        let removing = self.catalog.update_topology(|topology| {
            let mut topology = topology.ok_or_else(no_other_site)?.clone();
            for group in &mut topology.groups {
                if group.primary == id {
                    return Err(Failure::invalid(format!(
                        "site {name} is the primary of group {}: make another site the primary first",
                        group.name
                    )));
                }
                if group.failover.partner == id && group.failover.pairing != Pairing::Alone {
                    // Unpair without the witness, which may be gone too: a removed site can't take
                    // over.
                    *group = changed(group, |next| next.failover = Failover::default());
                }
            }
            topology.sites.retain(|site| site.id != id);
            Ok(topology)
        });
        Box::pin(removing).await.map(drop)
    }
}
