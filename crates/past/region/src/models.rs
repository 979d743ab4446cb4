//! Gives every site the local embedding models that its collections run. A site that became the primary
//! without one could neither store nor search texts. Nor could one whose settings lack a model or the address
//! of its server, so that is reported.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream, stream::BoxStream};
use holdfast_meta::topology::{Group, Site, Topology};
use holdfast_proto::admin as pb;
use holdfast_runtime::Backoff;
use holdfast_sites::failure_of;
use holdfast_storage::{Digest, models::needed_by, transfer::Content};
use holdfast_types::{Code, Failure};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Region,
    copy::{Copier, client},
    terms::within,
};

/// The size of the parts in which a model is sent.
const PART_BYTES: u64 = 1 << 20;
/// The pauses while a model is missing. They are also the shortest time between two looks at the catalog.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));
/// A site that is silent for this long is given up.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Why a site can't embed the texts of a collection.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ModelProblem {
    /// The collection, as `database.collection`.
    pub collection: String,
    /// What a write would fail with.
    pub problem: String,
}

impl ModelProblem {
    /// Whether another site, which has `others`, can't embed the texts of this collection either.
    #[must_use]
    pub fn is_among(&self, others: &[Self]) -> bool {
        others.iter().any(|it| it.collection == self.collection)
    }
}

impl fmt::Display for ModelProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "collection {}: {}", self.collection, self.problem)
    }
}

impl Region {
    /// The collections of a group, or of all groups, whose texts this site can't embed. With `probes`, each model
    /// on a model server is called.
    pub(crate) async fn model_problems(
        &self,
        group: Option<&Group>,
        probes: bool,
    ) -> Vec<ModelProblem> {
        let failures = self.proxy.model_problems(probes).await;
        let snapshot = self.catalog.snapshot();
        let mut problems = Vec::new();
        for (id, failure) in failures {
            let own_group = snapshot.topology().map(|it| &it.group_of_id(id.0).name);
            if group.is_none_or(|it| Some(&it.name) == own_group)
                && let Some(meta) = snapshot.collection(id)
                && let Some(database) = snapshot.database_by_id(meta.database)
            {
                problems.push(ModelProblem {
                    collection: format!("{}.{}", database.name, meta.name),
                    problem: failure.message,
                });
            }
        }
        problems
    }

    /// Refuses a switchover after which a collection would take no texts, although it does at the primary.
    pub(crate) async fn check_models_of(
        &self,
        primary: &Site,
        group: &Group,
    ) -> Result<(), Failure> {
        let own = self.model_problems(Some(group), true).await;
        if own.is_empty() {
            return Ok(());
        }
        let request = pb::GetSites {
            fresh: true,
            ..pb::GetSites::default()
        };
        let theirs = self.ask_site(primary, &request).await.model_problems;
        match own.iter().find(|it| !it.is_among(&theirs)) {
            None => Ok(()),
            Some(problem) => Err(Failure::invalid(format!(
                "this site can't become the primary, because it can't embed the texts of {problem}. Give it the models of the primary in its settings"
            ))),
        }
    }

    /// Copies the models that this site lacks, whenever its catalog names a new one.
    pub(crate) async fn follow_models(&self) -> ! {
        let mut stored = BTreeSet::new();
        let mut pauses = PAUSES;
        loop {
            let snapshot = self.catalog.snapshot();
            let mut is_complete = true;
            if let Some(topology) = snapshot.topology() {
                let needed = needed_by(snapshot.collections().map(|it| &*it.schema));
                for hash in &needed - &stored {
                    match self.copy_model(topology, hash).await {
                        Ok(true) => drop(stored.insert(hash)),
                        Ok(false) => is_complete = false,
                        Err(error) => {
                            tracing::warn!(%hash, %error, "a local model can't be copied yet");
                            is_complete = false;
                        }
                    }
                }
            }
            let revision = snapshot.revision();
            drop(snapshot);
            if is_complete && self.catalog.wait_for_newer(revision).await.is_ok() {
                pauses = PAUSES;
            }
            pauses.wait().await;
        }
    }

    /// Copies the models of a group's collections that this site lacks, and that another site has.
    pub(crate) async fn copy_models_of(&self, group: &Group) -> Result<(), Failure> {
        let topology = self.topology()?;
        for (_, hash) in self.lacking_models(&topology, group).await? {
            let copied = self.copy_model(&topology, hash).await;
            copied.map_err(|failure| failure.within("copying a local model"))?;
        }
        Ok(())
    }

    /// The models of a group's collections that this site lacks, each with the id of its collection.
    pub(crate) async fn lacking_models(
        &self,
        topology: &Topology,
        group: &Group,
    ) -> Result<Vec<(i64, Digest)>, Failure> {
        let mut needed = Vec::new();
        for meta in self.catalog.snapshot().collections() {
            if topology.group_of_id(meta.id.0).name == group.name {
                needed.extend(
                    needed_by([&*meta.schema])
                        .into_iter()
                        .map(|it| (meta.id.0, it)),
                );
            }
        }
        for hash in needed
            .iter()
            .map(|(_, hash)| *hash)
            .collect::<BTreeSet<_>>()
        {
            if self.store.find_model(hash).await?.is_some() {
                needed.retain(|(_, other)| *other != hash);
            }
        }
        Ok(needed)
    }

    /// Copies a model from any site that has it, unless this one does. Returns whether it has the model now.
    async fn copy_model(&self, topology: &Topology, hash: Digest) -> Result<bool, Failure> {
        if self.store.find_model(hash).await?.is_some() {
            return Ok(true);
        }
        let mut outcome = Ok(false);
        for site in topology.sites.iter().filter(|site| site.id != topology.me) {
            match self.copy_model_from(site, hash).await {
                Ok(true) => return Ok(true),
                Ok(false) => {}
                Err(failure) => outcome = Err(failure),
            }
        }
        outcome
    }

    async fn copy_model_from(&self, site: &Site, hash: Digest) -> Result<bool, Failure> {
        let failed = |status: tonic::Status| failure_of(&site.address, &status);
        let link = (&self.options, &self.link);
        let copier = Copier::from_site(site, "", link, &self.meta, &self.catalog, &self.store);
        let mut client = client(self.link.connect_separately(&site.address)?);
        let request = pb::ReadModelRequest {
            hash: hash.to_string(),
        };
        let opening = async { client.read_model(request).await.map_err(failed) };
        let answer = match within(SILENCE_MAX, "the other site", opening).await {
            // An earlier release has no models in its store.
            Err(failure) if failure.code == Code::Unsupported => return Ok(false),
            answer => answer?.into_inner(),
        };
        let parts = stream::try_unfold(answer, |mut answer| async {
            let next = async { answer.message().await.map_err(failed) };
            let Some(part) = within(SILENCE_MAX, "the other site", next).await? else {
                return Ok::<_, Failure>(None);
            };
            copier.account_for("objects", part.bytes.len() as u64).await;
            Ok(Some((part, answer)))
        });
        let mut parts = parts.boxed();
        let Some(first) = parts.try_next().await? else {
            return Ok(false);
        };
        let model = Content {
            size: first.size,
            blake3: hash,
        };
        let bytes = stream::iter([Ok(first)]).chain(parts).map_ok(|it| it.bytes);
        self.store.receive_model(model, bytes).await.map(|()| true)
    }

    /// The parts of a model, for another site.
    pub(crate) async fn model_parts(
        &self,
        hash: &str,
    ) -> Result<BoxStream<'static, Result<pb::ModelPart, Failure>>, Failure> {
        let hash = Digest::from_hex(hash);
        let hash = hash.ok_or_else(|| Failure::invalid("hash: it is no BLAKE3 in hexadecimal"))?;
        let size = self.store.find_model(hash).await?.map_or(0, |it| it.size);
        let store = Arc::clone(&self.store);
        let read = move |start: u64| {
            let store = Arc::clone(&store);
            async move {
                let range = start..size.min(start + PART_BYTES);
                let bytes = store.read_model_part(hash, range).await?;
                Ok(pb::ModelPart { size, bytes })
            }
        };
        let starts = stream::iter((0..size).step_by(PART_BYTES as usize));
        Ok(starts.then(read).boxed())
    }
}
