//! Roles and what they grant.

use holdfast_meta::{Txn, Versioned};
use holdfast_types::{Code, Failure};

use super::{ATTEMPTS_MAX, Access, Change, changed_too_often, users::no_role};
use crate::{
    Revocation,
    binding::in_effect,
    codec::{self, Stored},
    model::{Binding, Grant, PrivilegeGroup, Role},
    names::{check_description, check_name},
};

/// Maximum number of roles.
pub(super) const ROLES_MAX: usize = 1_000;
/// Maximum number of grants of a role.
pub(super) const GRANTS_MAX: usize = 1_000;

impl Access {
    /// Creates a role that grants nothing.
    ///
    /// # Errors
    /// `InvalidArgument` for a bad or taken name, `QuotaExceeded`; any error of the store.
    pub async fn create_role(&self, name: &str, description: &str) -> Result<(), Failure> {
        check_name("role name", name)?;
        check_description(description)?;
        if self.directory().roles().count() >= ROLES_MAX {
            return Err(Failure::new(
                Code::QuotaExceeded,
                format!(
                    "unable to create role because the number of roles has reached {ROLES_MAX}"
                ),
            ));
        }
        self.change::<Role>(name, |old| {
            if old.is_some() || is_built_in(name) {
                return Err(Failure::invalid(format!("role [{name}] already exists")));
            }
            Ok(Change::Put(Role {
                name: name.to_owned(),
                id: rand::random(),
                description: description.to_owned(),
                ..Role::default()
            }))
        })
        .await
    }

    /// Changes a role's description.
    ///
    /// # Errors
    /// `InvalidArgument` if it does not exist or is built in; any error of the store.
    pub async fn alter_role(&self, name: &str, description: &str) -> Result<(), Failure> {
        check_description(description)?;
        refuse_built_in(name, "altered")?;
        self.change::<Role>(name, |old| {
            let mut role = old.ok_or_else(|| no_role(name))?;
            description.clone_into(&mut role.description);
            Ok(Change::Put(role))
        })
        .await
    }

    /// Drops a role. One that still grants something is only dropped by `force`.
    ///
    /// # Errors
    /// `InvalidArgument` if it does not exist, is built in or grants something; any error of the
    /// store.
    pub async fn drop_role(&self, name: &str, force: bool) -> Result<(), Failure> {
        refuse_built_in(name, "dropped")?;
        self.note_drop::<Role>(name).await?;
        self.change::<Role>(name, |old| {
            let role = old.ok_or_else(|| no_role(name))?;
            if !force && !self.directory().grants_of(&role).is_empty() {
                return Err(Failure::invalid(
                    "fail to drop the role that it has privileges. Use REVOKE API to revoke privileges",
                ));
            }
            Ok(Change::Delete)
        })
        .await
    }

    /// Adds a grant to a role. Adding it again changes nothing. The coordinator binds it later.
    ///
    /// # Errors
    /// `InvalidArgument` if the role does not exist, `QuotaExceeded`; any error of the store.
    pub async fn grant(&self, role: &str, grant: &Grant) -> Result<(), Failure> {
        for _ in 0..ATTEMPTS_MAX {
            let (mut changed, version) = self.read_role(role).await?;
            // A bound grant with these names may be for a collection that has just been dropped.
            let is_repeated = |it: &Grant| {
                it.binding == Binding::Unbound && !it.predates_binding && it.is_same(grant)
            };
            if changed.grants.iter().any(is_repeated) {
                return Ok(());
            }
            if changed.grants.len() >= GRANTS_MAX && !self.forget_dormant(&mut changed) {
                let grants = in_effect(&changed.grants, self.catalog.snapshot().as_deref());
                if grants.iter().any(|known| known.is_same(grant)) {
                    return Ok(());
                }
                return Err(Failure::new(
                    Code::QuotaExceeded,
                    format!("role {role} has {GRANTS_MAX} grants already"),
                ));
            }
            changed.grants.push(grant.clone());
            let key = Role::key(role);
            let mut txn = Txn::new().expect_unchanged(&key, version.as_ref());
            txn = txn.put(&key, codec::encode(&changed));
            // The group is written again, so that nobody drops it concurrently.
            if let (Some(group), version) = self.read::<PrivilegeGroup>(&grant.privilege).await? {
                let key = PrivilegeGroup::key(&group.name);
                txn = txn.expect_unchanged(&key, version.as_ref());
                txn = txn.put(&key, codec::encode(&group));
            }
            if self.commit(txn).await? {
                return Ok(());
            }
        }
        Err(changed_too_often(role))
    }

    /// Removes the oldest dormant grant of a role. Returns whether it had one.
    fn forget_dormant(&self, role: &mut Role) -> bool {
        let oldest = self.catalog.snapshot().and_then(|catalog| {
            let mut grants = role.grants.iter();
            grants.position(|grant| grant.is_dormant(&catalog))
        });
        oldest.map(|at| role.grants.remove(at)).is_some()
    }

    /// Takes grants from a role, also dormant ones. Returns whether it had any of them.
    ///
    /// # Errors
    /// `InvalidArgument` if the role does not exist; any error of the store.
    pub async fn revoke(&self, role: &str, revocation: &Revocation) -> Result<bool, Failure> {
        self.remove_grants(role, |grants| revocation.takes(grants))
            .await
    }

    /// Removes the grants that `choose` marks, which sees them with today's names. Returns whether
    /// there were any.
    pub(super) async fn remove_grants(
        &self,
        role: &str,
        choose: impl Fn(&[Grant]) -> Vec<bool> + Send + Sync,
    ) -> Result<bool, Failure> {
        let mut has_removed = false;
        self.change::<Role>(role, |old| {
            let stored = old.or_else(|| Role::built_in(role));
            let mut changed = stored.ok_or_else(|| no_role(role))?;
            let chosen = match self.catalog.snapshot() {
                Some(catalog) => {
                    let today = changed.grants.iter().map(|grant| grant.bound(&catalog));
                    choose(&today.collect::<Vec<_>>())
                }
                None => choose(&changed.grants),
            };
            has_removed = chosen.contains(&true);
            let mut chosen = chosen.into_iter();
            changed.grants.retain(|_| chosen.next() != Some(true));
            Ok(if has_removed {
                Change::Put(changed)
            } else {
                Change::Keep
            })
        })
        .await?;
        Ok(has_removed)
    }

    /// Reads a role and its version for a compare-and-swap. A built-in role is not stored until its
    /// first grant.
    async fn read_role(&self, name: &str) -> Result<(Role, Option<Versioned>), Failure> {
        let (found, version) = self.read::<Role>(name).await?;
        let role = found.or_else(|| Role::built_in(name));
        let role = role.ok_or_else(|| no_role(name))?;
        Ok((role, version))
    }
}

fn is_built_in(name: &str) -> bool {
    Role::built_in(name).is_some()
}

fn refuse_built_in(name: &str, what: &str) -> Result<(), Failure> {
    if is_built_in(name) {
        Err(Failure::invalid(format!(
            "the role[{name}] is a default role, which can't be {what}"
        )))
    } else {
        Ok(())
    }
}
