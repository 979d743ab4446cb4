//! Client and server of the query-node's calls.

use std::sync::Arc;

use arrow_array::RecordBatch;
use async_trait::async_trait;
use holdfast_node_api::{
    QueryNode,
    query_node::{LoadProgress, LoadedSegment},
    read::{HitLists, NodeFetch, NodeQuery, NodeSearch, NodeTerms, RowSet, TermStatistics},
};
use holdfast_proto::internal::node::{
    self as pb, query_node_client::QueryNodeClient, query_node_server,
};
use holdfast_types::{CollectionId, Failure, ManifestVersion};
use tonic::{Request, Response, Status};

use crate::{
    codec::ExplainedHits,
    connection::{CallConnection, origin},
    limits::MESSAGE_BYTES_MAX,
    remote::{
        Effect::{Changes, Reads},
        Peer,
    },
    services::GrpcService,
};

/// A query-node in another process.
pub(crate) struct RemoteQueryNode(pub(crate) Arc<Peer>);

fn client(connection: CallConnection) -> QueryNodeClient<CallConnection> {
    QueryNodeClient::with_origin(connection, origin())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

#[async_trait]
impl QueryNode for RemoteQueryNode {
    async fn load(&self, collection: CollectionId) -> Result<(), Failure> {
        let send = |connection, request| async move { client(connection).load(request).await };
        self.0.call(Changes, collection, send).await
    }

    async fn release(&self, collection: CollectionId) -> Result<(), Failure> {
        let send = |connection, request| async move { client(connection).release(request).await };
        self.0.call(Changes, collection, send).await
    }

    async fn progress(&self, collection: CollectionId) -> Result<LoadProgress, Failure> {
        let send = |connection, request| async move { client(connection).progress(request).await };
        self.0.call(Reads, collection, send).await
    }

    async fn versions(
        &self,
        collection: CollectionId,
        at_least: &[ManifestVersion],
    ) -> Result<Vec<ManifestVersion>, Failure> {
        let send = |connection, request| async move { client(connection).versions(request).await };
        self.0
            .call(Reads, (collection, at_least.to_vec()), send)
            .await
    }

    async fn search(&self, search: NodeSearch) -> Result<HitLists, Failure> {
        let send = |connection, request| async move { client(connection).search(request).await };
        ExplainedHits::ask(search, |search| self.0.call(Reads, search, send)).await
    }

    async fn query(&self, query: NodeQuery) -> Result<RowSet, Failure> {
        let send = |connection, request| async move { client(connection).query(request).await };
        self.0.call(Reads, query, send).await
    }

    async fn count(&self, query: NodeQuery) -> Result<u64, Failure> {
        let send = |connection, request| async move { client(connection).count(request).await };
        self.0.call(Reads, query, send).await
    }

    async fn term_statistics(&self, terms: NodeTerms) -> Result<TermStatistics, Failure> {
        let send =
            |connection, request| async move { client(connection).term_statistics(request).await };
        self.0.call(Reads, terms, send).await
    }

    async fn fetch(&self, fetch: NodeFetch) -> Result<RecordBatch, Failure> {
        let send = |connection, request| async move { client(connection).fetch(request).await };
        self.0.call(Reads, fetch, send).await
    }

    async fn segments(&self, collection: CollectionId) -> Result<Vec<LoadedSegment>, Failure> {
        let send = |connection, request| async move { client(connection).segments(request).await };
        self.0.call(Reads, collection, send).await
    }
}

#[async_trait]
impl query_node_server::QueryNode for GrpcService<dyn QueryNode> {
    async fn load(&self, request: Request<pb::Collection>) -> Result<Response<pb::Done>, Status> {
        let work = |collection: CollectionId| self.service.load(collection);
        self.gate.answer(request, work).await
    }

    async fn release(
        &self,
        request: Request<pb::Collection>,
    ) -> Result<Response<pb::Done>, Status> {
        let work = |collection: CollectionId| self.service.release(collection);
        self.gate.answer(request, work).await
    }

    async fn progress(
        &self,
        request: Request<pb::Collection>,
    ) -> Result<Response<pb::LoadProgress>, Status> {
        let work = |collection: CollectionId| self.service.progress(collection);
        self.gate.answer(request, work).await
    }

    async fn versions(
        &self,
        request: Request<pb::VersionsRequest>,
    ) -> Result<Response<pb::ManifestVersions>, Status> {
        let work = |(collection, at_least): (CollectionId, Vec<ManifestVersion>)| async move {
            self.service.versions(collection, &at_least).await
        };
        self.gate.answer(request, work).await
    }

    async fn search(
        &self,
        request: Request<pb::SearchRequest>,
    ) -> Result<Response<pb::Hits>, Status> {
        let work = |search| ExplainedHits::answer(search, |search| self.service.search(search));
        self.gate.answer(request, work).await
    }

    async fn query(
        &self,
        request: Request<pb::QueryRequest>,
    ) -> Result<Response<pb::Rows>, Status> {
        let work = |query: NodeQuery| self.service.query(query);
        self.gate.answer(request, work).await
    }

    async fn count(
        &self,
        request: Request<pb::QueryRequest>,
    ) -> Result<Response<pb::RowCount>, Status> {
        let work = |query: NodeQuery| self.service.count(query);
        self.gate.answer(request, work).await
    }

    async fn term_statistics(
        &self,
        request: Request<pb::TermsRequest>,
    ) -> Result<Response<pb::TermStatistics>, Status> {
        let work = |terms: NodeTerms| self.service.term_statistics(terms);
        self.gate.answer(request, work).await
    }

    async fn fetch(
        &self,
        request: Request<pb::FetchRequest>,
    ) -> Result<Response<pb::Rows>, Status> {
        let work = |fetch: NodeFetch| self.service.fetch(fetch);
        self.gate.answer(request, work).await
    }

    async fn segments(
        &self,
        request: Request<pb::Collection>,
    ) -> Result<Response<pb::LoadedSegments>, Status> {
        let work = |collection: CollectionId| self.service.segments(collection);
        self.gate.answer(request, work).await
    }
}
