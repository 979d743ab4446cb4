//! Calls about the embedding models of a collection. The proxy does their work.

use std::sync::Arc;

use holdfast_access::Privilege;
use holdfast_admission::{Caller, Target};
use holdfast_meta::CollectionMeta;
use holdfast_proto::admin::{ChangeModelRequest, Empty, ModelField, ModelJob, ModelStatus};
use tonic::Status;

use crate::{AdminService, api::Refusal};

impl AdminService {
    pub(crate) async fn model_status(
        &self,
        caller: &Caller,
        request: ModelField,
    ) -> Result<ModelStatus, Refusal> {
        let names = (&*request.database, &*request.collection);
        let meta = self
            .permitted_collection(caller, Privilege::DescribeCollection, names)
            .await?;
        Ok(self.proxy.model_status(&meta, &request.field).await?)
    }

    pub(crate) async fn change_model(
        &self,
        caller: &Caller,
        request: ChangeModelRequest,
    ) -> Result<ModelJob, Refusal> {
        let names = (&*request.database, &*request.collection);
        let meta = self
            .permitted_collection(caller, Privilege::CreateCollection, names)
            .await?;
        Ok(self.proxy.change_model(&meta, request).await?)
    }

    pub(crate) async fn switch_model(
        &self,
        caller: &Caller,
        request: ModelField,
    ) -> Result<ModelJob, Refusal> {
        let names = (&*request.database, &*request.collection);
        let meta = self
            .permitted_collection(caller, Privilege::CreateCollection, names)
            .await?;
        Ok(self.proxy.switch_model(&meta, &request.field).await?)
    }

    pub(crate) async fn discard_model(
        &self,
        caller: &Caller,
        request: ModelField,
    ) -> Result<Empty, Refusal> {
        let names = (&*request.database, &*request.collection);
        let meta = self
            .permitted_collection(caller, Privilege::CreateCollection, names)
            .await?;
        self.proxy.discard_model(&meta, &request.field).await?;
        Ok(Empty {})
    }

    /// The newest definition of a collection on which the caller has a privilege.
    async fn permitted_collection(
        &self,
        caller: &Caller,
        privilege: Privilege,
        (database, name): (&str, &str),
    ) -> Result<Arc<CollectionMeta>, Refusal> {
        let database = caller.database(database);
        let target = Target::Collection {
            database,
            name,
            id: 0,
        };
        if !self.proxy.admission.allows(caller, privilege, &target) {
            let user = caller.principal().name();
            let privilege = privilege.name();
            let why = format!("{user} does not have the privilege {privilege} for this collection");
            return Err(Status::permission_denied(why).into());
        }
        let catalog = &self.region.catalog;
        let known = Arc::clone(catalog.snapshot().resolve(database, name)?);
        Ok(catalog.latest(known.id).await?.unwrap_or(known))
    }
}
