//! Who still needs each root key, so that an operator knows when one is safe to destroy.

use std::{collections::BTreeMap, time::Duration};

use futures::FutureExt;
use holdfast_meta::{
    DatabaseMeta,
    keyring::{Fingerprint, Keyring},
};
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
        // Two keys may have the same name, so the fingerprint is a part of the key.
        let mut users: BTreeMap<(String, Option<u64>), Vec<String>> = BTreeMap::new();
        let mut add = |name: String, fingerprint: Option<u64>, user: String| {
            let known = users.entry((name, fingerprint)).or_default();
            if !known.contains(&user) {
                known.push(user);
            }
        };
        let catalog = &self.region.catalog;
        let snapshot = catalog.snapshot();
        for database in snapshot.databases() {
            if let Some(keyring) = snapshot.keyrings().of(database.id) {
                for it in catalog.root_keys_of(keyring).await {
                    let user = format!("database {}", database.name);
                    add(it.name, it.fingerprint.map(|it| it.0), user);
                }
            }
        }
        for user in of_the_past {
            add(user.root_key, user.fingerprint, user.needed_by);
        }
        if !snapshot.keyrings().is_empty() {
            unchecked.extend(self.second_bucket_lacks(COPY_WAIT_MAX).await?);
            if snapshot.topology().is_some() {
                let (sites, salvages) = tokio::try_join!(
                    self.region.root_keys_elsewhere().boxed(),
                    self.region.salvage_list().boxed()
                )?;
                for user in sites.users {
                    add(user.root_key, user.fingerprint, user.needed_by);
                }
                unchecked.extend(sites.unchecked);
                for salvage in salvages.salvages.into_iter().filter(|it| !it.is_applied) {
                    for name in salvage.root_keys {
                        add(name, None, format!("salvage {}", salvage.id));
                    }
                }
            }
        }
        let key_files = catalog.key_files().await;
        let listed = users.into_iter().map(|((root_key, needed), needed_by)| {
            let needed = needed.map(Fingerprint);
            let files = key_files.iter().filter(|it| it.fingerprint == needed);
            RootKeyUsers {
                root_key,
                needed_by,
                fingerprint: shown(needed),
                files: files.map(|it| it.name.clone()).collect(),
            }
        });
        Ok(listed.collect())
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
                    // The ciphertexts are compared, because an earlier release omits fingerprints.
                    Ok(Some(theirs))
                        if ours.as_deref().map(ciphertexts)
                            == Some(ciphertexts(&theirs.keyring)) =>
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
                        "database {} is rewrapped here, but not usable everywhere ({}). Keep the earlier root keys until `holdfast encryption status` shows that nothing needs them",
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

/// A fingerprint as listings show it: empty if there is none.
pub(crate) fn shown(fingerprint: Option<Fingerprint>) -> String {
    fingerprint.map(|it| it.to_string()).unwrap_or_default()
}

fn ciphertexts(keyring: &Keyring) -> Vec<&[u8]> {
    keyring.wrappings.iter().map(|it| &*it.ciphertext).collect()
}
