//! Roles and what they grant.

use holdfast_meta::{Txn, Versioned};
use holdfast_types::{Code, Failure};

use super::{ATTEMPTS_MAX, Access, Change, changed_too_often, users::no_role};
use crate::{
    codec::{self, Stored},
    model::{ADMIN, Grant, PUBLIC, PrivilegeGroup, Role},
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
                grants: Vec::new(),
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
        self.change::<Role>(name, |old| {
            let role = old.ok_or_else(|| no_role(name))?;
            if !force && !role.grants.is_empty() {
                return Err(Failure::invalid(
                    "fail to drop the role that it has privileges. Use REVOKE API to revoke privileges",
                ));
            }
            Ok(Change::Delete)
        })
        .await
    }

    /// Adds a grant to a role. Adding it again changes nothing.
    ///
    /// # Errors
    /// `InvalidArgument` if the role does not exist, `QuotaExceeded`; any error of the store.
    pub async fn grant(&self, role: &str, grant: &Grant) -> Result<(), Failure> {
        for _ in 0..ATTEMPTS_MAX {
            let (mut changed, version) = self.read_role(role).await?;
            if changed.grants.iter().any(|known| known.is_same(grant)) {
                return Ok(());
            }
            if changed.grants.len() >= GRANTS_MAX {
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

    /// Removes a grant from a role. Succeeds if the role does not have it.
    ///
    /// # Errors
    /// `InvalidArgument` if the role does not exist; any error of the store.
    pub async fn revoke(&self, role: &str, grant: &Grant) -> Result<(), Failure> {
        self.change::<Role>(role, |old| {
            let mut changed = match old {
                Some(old) => old,
                None if is_built_in(role) => return Ok(Change::Keep),
                None => return Err(no_role(role)),
            };
            let before = changed.grants.len();
            changed.grants.retain(|known| !known.is_same(grant));
            if changed.grants.len() < before {
                Ok(Change::Put(changed))
            } else {
                Ok(Change::Keep)
            }
        })
        .await
    }

    /// Reads a role and its version for a compare-and-swap. A built-in role is not stored until its
    /// first grant.
    async fn read_role(&self, name: &str) -> Result<(Role, Option<Versioned>), Failure> {
        let (found, version) = self.read::<Role>(name).await?;
        let built_in = || {
            let directory = self.directory();
            let known = directory.role(name).filter(|_| is_built_in(name))?;
            Some(Role::clone(known))
        };
        let role = found.or_else(built_in).ok_or_else(|| no_role(name))?;
        Ok((role, version))
    }
}

fn is_built_in(name: &str) -> bool {
    [ADMIN, PUBLIC].contains(&name)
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
