//! The administrative calls about the models of a collection. Their caller has checked the privileges.

use std::sync::Arc;

use holdfast_meta::{CollectionMeta, Job, JobState};
use holdfast_models::{Predecessors, is_recorded};
use holdfast_node_api::coordinator::{FunctionChange, ShadowStep};
use holdfast_proto::admin::{ChangeModelRequest, FieldModel, ModelJob, ModelStatus};
use holdfast_types::{
    Cause, CollectionSchema, Failure, FieldId, FieldSchema, FunctionKind, FunctionSchema,
    embedding::decides_vectors,
    schema::FIRST_FUNCTION,
    shadow::{Backfill, Shadow},
};

use super::{backfill::Missing, change_shadow, job, name_of};
use crate::{
    Proxy,
    write::{
        embedding::{input, output},
        request::check_all_loaded,
    },
};

impl Proxy {
    /// Describes each model of a collection, or of its vector field `field` unless that is empty.
    ///
    /// # Errors
    /// A node or the metadata store fails.
    pub async fn model_status(
        &self,
        meta: &Arc<CollectionMeta>,
        field: &str,
    ) -> Result<ModelStatus, Failure> {
        let jobs = self.catalog.jobs().await?;
        let mut models = Vec::new();
        for function in meta.schema.functions_of(FunctionKind::TextEmbedding) {
            let output = output(&meta.schema, function)?;
            let (live, role) = match Shadow::split(&output.name) {
                None => (&*output.name, "searched"),
                Some((live, Shadow::New)) => (live, "new"),
                Some((live, Shadow::Old)) => (live, "old"),
            };
            if !field.is_empty() && field != live {
                continue;
            }
            let missing_rows = match Missing::of(self, meta, output.id) {
                _ if !output.nullable => Some(0),
                Ok(missing) => Some(missing.count().await?.0),
                Err(_not_loaded) => None,
            };
            let own = jobs.iter().filter(|it| job::is_for(it, meta.id, output.id));
            let latest = own.max_by_key(|it| (!it.has_ended(), it.created_ms));
            let mut last_error = latest.map_or("", last_error).to_owned();
            self.keys.reveal(&mut last_error).await;
            let job = latest.filter(|it| !it.has_ended());
            let param = |key| function.param(key).unwrap_or_default().to_owned();
            models.push(FieldModel {
                field: live.to_owned(),
                text_field: input(&meta.schema, function)?.name.clone(),
                role: role.to_owned(),
                provider: param("provider"),
                model_name: param("model_name"),
                dim: output.dim.unwrap_or(0),
                description: function.description.clone(),
                missing_rows,
                is_backfilling: output.backfill().is_some() || job.is_some(),
                will_switch: output.backfill() == Some(Backfill::ThenSwitch),
                job: job.map_or(0, |it| it.id.unsigned_abs()),
                percent: job.map_or(0, |it| it.percent),
                last_error,
                is_paused: output.is_paused(),
            });
        }
        models.sort_by_key(|it| (it.field.clone(), it.role != "searched"));
        Ok(ModelStatus { models })
    }

    /// Starts the job that embeds all texts of a collection with a model. If a field has that model
    /// already, its function takes the parameters of the request, and the job embeds only the rows that lack
    /// their vector.
    ///
    /// # Errors
    /// The collection is not loaded, the field has a third model, or the model can't be used.
    pub async fn change_model(
        &self,
        meta: &Arc<CollectionMeta>,
        request: ChangeModelRequest,
    ) -> Result<ModelJob, Failure> {
        check_all_loaded(meta).map_err(|it| it.within("a change of model reads the rows"))?;
        let schema = &meta.schema;
        let (live, text) = target(schema, &request)?;
        let present = schema
            .field(&live)
            .and_then(|it| schema.embedding_of(it.id));
        let shadow = schema.shadow_of(&live);
        let params = request.params.into_iter().map(|it| (it.key, it.value));
        let params = Vec::from_iter(params);
        let mut function = FunctionSchema {
            id: FIRST_FUNCTION,
            name: live.clone(),
            description: String::new(),
            kind: FunctionKind::TextEmbedding,
            input: text,
            output: meta.next_field_id,
            params: params.clone(),
        };
        let provider = present.and_then(|it| it.param("provider"));
        let predecessors = Predecessors::of(schema, &live);
        let dim = match self
            .models
            .define(&self.pool, &mut function, provider, &predecessors)
            .await
        {
            Ok(dim) => dim,
            Err(failure) => return download_progress(live, failure),
        };
        let has_model = |field: &&FieldSchema| {
            let own = schema.embedding_of(field.id);
            own.is_some_and(|it| it.model() == function.model() && it.input == text)
                && field.dim == Some(dim)
        };
        let backfill = Some(if request.no_switch {
            Backfill::Only
        } else {
            Backfill::ThenSwitch
        });
        // The vectors of the field that searches use stay as they are.
        if let Some(field) = schema.field(&live).filter(has_model) {
            // An earlier change must not switch away from the model that is asked for now.
            if shadow.and_then(FieldSchema::backfill) == Some(Backfill::ThenSwitch) {
                let step = ShadowStep::SetBackfill(Some(Backfill::Only));
                change_shadow(self, meta, &live, step).await?;
            }
            if let Some(changed) = with_params(schema, field.id, &params) {
                let change = FunctionChange::Replace(changed);
                let name = name_of(self, meta)?;
                self.coordinator.change_functions(&name, change).await?;
            }
            return self.start_job(meta, live, field.id).await;
        }
        if shadow.is_none() {
            // The job reserves the space again. A refusal here leaves the schema as it is.
            drop(self.reserve_for_embedding(meta, dim, None).await?);
        }
        let step = match shadow {
            None => ShadowStep::Add {
                dim,
                function,
                backfill,
            },
            Some(shadow) if has_model(&shadow) => match with_params(schema, shadow.id, &params) {
                Some(function) => ShadowStep::Add {
                    dim,
                    function,
                    backfill,
                },
                None => ShadowStep::SetBackfill(backfill),
            },
            Some(shadow) => {
                return Err(Failure::invalid(format!(
                    "field {live} keeps the vectors of a second model already ({}): drop them with `holdfast models discard COLLECTION`",
                    schema.model_of(shadow.id).unwrap_or_default()
                )));
            }
        };
        self.start_backfill(meta, live, step).await
    }

    /// Starts the job after which searches of a field use its other model.
    ///
    /// # Errors
    /// The collection is not loaded, or the field has no other model.
    pub async fn switch_model(
        &self,
        meta: &Arc<CollectionMeta>,
        field: &str,
    ) -> Result<ModelJob, Failure> {
        check_all_loaded(meta).map_err(|it| it.within("a switch checks the rows"))?;
        let live = with_shadow(&meta.schema, field)?;
        let step = ShadowStep::SetBackfill(Some(Backfill::ThenSwitch));
        self.start_backfill(meta, live, step).await
    }

    /// Drops the vectors of the model that searches of a field don't use.
    ///
    /// # Errors
    /// The field has no other model.
    pub async fn discard_model(&self, meta: &CollectionMeta, field: &str) -> Result<(), Failure> {
        let live = with_shadow(&meta.schema, field)?;
        change_shadow(self, meta, &live, ShadowStep::Drop).await
    }

    async fn start_backfill(
        &self,
        meta: &CollectionMeta,
        live: String,
        step: ShadowStep,
    ) -> Result<ModelJob, Failure> {
        let known = meta.schema.shadow_of(&live).map(|it| it.id);
        change_shadow(self, meta, &live, step).await?;
        let changed = self.catalog.latest(meta.id).await?;
        let added = changed.and_then(|it| Some(it.schema.shadow_of(&live)?.id));
        let gone = || Failure::invalid("the new vectors were discarded meanwhile");
        let shadow = known.or(added).ok_or_else(gone)?;
        self.start_job(meta, live, shadow).await
    }

    async fn start_job(
        &self,
        meta: &CollectionMeta,
        live: String,
        filled: FieldId,
    ) -> Result<ModelJob, Failure> {
        Ok(ModelJob {
            job: job::ensure(self, meta, filled).await?.unsigned_abs(),
            field: live,
            ..ModelJob::default()
        })
    }
}

/// Why a job has failed, or its last error if it goes on. It may be encrypted.
fn last_error(job: &Job) -> &str {
    match &job.state {
        JobState::Pending | JobState::Running => &job.last_error,
        JobState::Failed { reason, .. } => reason,
        JobState::Completed => "",
    }
}

/// The function of a field with the `given` parameters, which name its model again. It keeps its other ones.
/// `None` if that changes nothing.
fn with_params(
    schema: &CollectionSchema,
    field: FieldId,
    given: &[(String, String)],
) -> Option<FunctionSchema> {
    let present = schema.embedding_of(field)?;
    let mut changed = present.clone();
    for (key, value) in given {
        // A parameter that decides the vectors is the same already, even if it is spelled in another way.
        let is_fixed = decides_vectors(key) || !is_recorded(key);
        if !is_fixed && changed.param(key) != Some(value.as_str()) {
            changed
                .params
                .retain(|(name, _)| !name.eq_ignore_ascii_case(key));
            changed.params.push((key.clone(), value.clone()));
        }
    }
    (changed != *present).then_some(changed)
}

/// The answer while a local model is being downloaded. Any other failure stays one.
fn download_progress(field: String, failure: Failure) -> Result<ModelJob, Failure> {
    match failure.cause {
        Some(Cause::ModelDownloading {
            received_mib,
            total_mib,
        }) => Ok(ModelJob {
            job: 0,
            field,
            received_mib: received_mib.into(),
            total_mib: total_mib.into(),
        }),
        Some(_) | None => Err(failure),
    }
}

/// The vector fields that models fill or will fill after a switch, each with the id of its text field.
fn embedded_fields(schema: &CollectionSchema) -> Vec<(&str, FieldId)> {
    let mut fields: Vec<(&str, FieldId)> = schema
        .functions_of(FunctionKind::TextEmbedding)
        .filter_map(|function| {
            let name = &schema.field_by_id(function.output)?.name;
            let live = Shadow::split(name).map_or(&**name, |(live, _)| live);
            Some((live, function.input))
        })
        .collect();
    fields.sort_by_key(|(name, _)| *name);
    fields.dedup_by_key(|(name, _)| *name);
    fields
}

/// The name of the vector field that a change is for, and the field with its texts.
fn target(
    schema: &CollectionSchema,
    request: &ChangeModelRequest,
) -> Result<(String, FieldId), Failure> {
    let text = match &*request.text_field {
        "" => None,
        name => {
            let field = schema.field(name).filter(|it| it.data_type.is_text());
            Some(field.ok_or_else(|| {
                Failure::invalid(format!(
                    "text field: the collection has no VarChar or Text field {name:?}"
                ))
            })?)
        }
    };
    let mut meant = embedded_fields(schema);
    meant.retain(|(name, input)| match &*request.field {
        "" => text.is_none_or(|text| text.id == *input),
        named => named == *name,
    });
    match (&*meant, text) {
        ([(name, input)], _) => Ok(((*name).to_owned(), text.map_or(*input, |it| it.id))),
        ([], Some(text)) if request.field.is_empty() => {
            Ok((format!("{}_embedding", text.name), text.id))
        }
        ([], Some(text)) => Ok((request.field.clone(), text.id)),
        ([], None) => Err(Failure::invalid(
            "no model fills such a field yet: name the field with the texts to embed (--text)",
        )),
        (several, _) => Err(choose(several.iter().map(|(name, _)| *name))),
    }
}

/// The name of the field with a shadow that a request means.
fn with_shadow(schema: &CollectionSchema, named: &str) -> Result<String, Failure> {
    let mut meant: Vec<&str> = schema.shadows().map(|(live, _)| live).collect();
    meant.retain(|live| named.is_empty() || named == *live);
    match *meant {
        [only] => Ok(only.to_owned()),
        [] => Err(Failure::invalid(
            "there are no vectors of a second model: `holdfast models change COLLECTION --model MODEL` adds them",
        )),
        _ => Err(choose(meant.into_iter())),
    }
}

fn choose<'n>(fields: impl Iterator<Item = &'n str>) -> Failure {
    let fields = Vec::from_iter(fields).join(", ");
    Failure::invalid(format!("name one of the vector fields {fields} (--field)"))
}
