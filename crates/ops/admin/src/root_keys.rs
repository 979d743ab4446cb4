//! Who still needs each root key, so that an operator knows when one is safe to destroy.

use std::{collections::BTreeMap, time::Duration};

use futures::FutureExt;
use holdfast_meta::DatabaseMeta;
use holdfast_node_api::coordinator::{InspectCopiesRequest, RootKeyUsage};
use holdfast_proto::admin::RootKeyUsers;
use holdfast_types::{Code, Failure};
use tokio::time::{Instant, sleep};

use crate::AdminService;

/// How long a rewrap waits for the other sites and the second bucket, and how often it asks them.
const COPY_WAIT_MAX: Duration = Duration::from_secs(10);
const COPY_POLL: Duration = Duration::from_millis(250);

impl AdminService {
    /// Lists what still needs each root key. Sources that can't be queried are added to
    /// `unchecked`.
    pub(crate) async fn root_key_users(
        &self,
        of_the_past: Vec<RootKeyUsage>,
        unchecked: &mut Vec<String>,
    ) -> Result<Vec<RootKeyUsers>, Failure> {
        let mut users: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let mut add = |root_keys: Vec<String>, user: String| {
            for root_key in root_keys {
                let known = users.entry(root_key).or_default();
                if !known.contains(&user) {
                    known.push(user.clone());
                }
            }
        };
        let snapshot = self.region.catalog.snapshot();
        for database in snapshot.databases() {
            if let Some(keyring) = snapshot.keyrings().of(database.id) {
                add(keyring.root_keys(), format!("database {}", database.name));
            }
        }
        for RootKeyUsage {
            root_key,
            needed_by,
        } in of_the_past
        {
            add(vec![root_key], needed_by);
        }
        if !snapshot.keyrings().is_empty() {
            unchecked.extend(self.second_bucket_lacks(COPY_WAIT_MAX).await?);
            if snapshot.topology().is_some() {
                let (sites, salvages) = tokio::try_join!(
                    self.region.root_keys_elsewhere().boxed(),
                    self.region.salvage_list().boxed()
                )?;
                for user in sites.users {
                    add(vec![user.root_key], user.needed_by);
                }
                unchecked.extend(sites.unchecked);
                for salvage in salvages.salvages.into_iter().filter(|it| !it.is_applied) {
                    add(salvage.root_keys, format!("salvage {}", salvage.id));
                }
            }
        }
        Ok(users
            .into_iter()
            .map(|(root_key, needed_by)| RootKeyUsers {
                root_key,
                needed_by,
            })
            .collect())
    }

    /// Waits until the second bucket has the present keyring of a database, and every site has unwrapped it.
    pub(crate) async fn wait_for_copies_of_keyring(
        &self,
        database: &DatabaseMeta,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            self.region.catalog.wait_for_keyrings().await?;
            let ours = self
                .region
                .catalog
                .snapshot()
                .keyrings()
                .of(database.id)
                .cloned();
            let mut lacking = Vec::new();
            for (site, keyrings) in self.region.keyrings_elsewhere(&database.name).await? {
                let problem = match keyrings.map(|mut all| all.pop()) {
                    Err(failure) => Some(failure.message),
                    Ok(Some(theirs))
                        if ours
                            .as_ref()
                            .is_some_and(|it| it.wrappings == theirs.keyring.wrappings) =>
                    {
                        theirs.problem
                    }
                    Ok(_) => Some("the new keyring has not arrived".to_owned()),
                };
                lacking.extend(problem.map(|problem| format!("site {site}: {problem}")));
            }
            sleep(COPY_POLL).await;
            lacking.extend(
                self.second_bucket_lacks(began.elapsed().saturating_sub(COPY_POLL / 2))
                    .await?,
            );
            if lacking.is_empty() {
                return Ok(());
            }
            if began.elapsed() >= COPY_WAIT_MAX {
                return Err(Failure::new(
                    Code::Unavailable,
                    format!(
                        "database {} is rewrapped here, but not usable everywhere ({}). Keep the earlier root keys until `holdfast keys status` shows that nothing needs them",
                        database.name,
                        lacking.join("; ")
                    ),
                ));
            }
        }
    }

    /// Returns a warning if the second bucket may lack a change that was made `age` ago.
    async fn second_bucket_lacks(&self, age: Duration) -> Result<Option<String>, Failure> {
        if !self.config.second_bucket.is_on() {
            return Ok(None);
        }
        let copies = self
            .region
            .coordinator
            .inspect_copies(&InspectCopiesRequest::default())
            .await?;
        let is_behind = copies
            .second_bucket_lag_ms
            .is_some_and(|ms| Duration::from_millis(ms) >= age);
        Ok(is_behind
            .then(|| "the second bucket is behind, and may need earlier root keys".to_owned()))
    }
}
