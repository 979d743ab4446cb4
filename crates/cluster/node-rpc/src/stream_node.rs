//! Client and server of the stream-node's calls.

use std::sync::Arc;

use arrow_array::RecordBatch;
use async_trait::async_trait;
use holdfast_node_api::{
    StreamNode,
    read::{
        Guarantee, HitLists, NodeFetch, NodeQuery, NodeSearch, NodeTerms, ReadPoint, RowSet,
        TermStatistics,
    },
    stream_node::{ChannelPoint, ExportedShard, Flushed, FreshSegment, Shards},
    write::{WriteAck, WriteRequest},
};
use holdfast_proto::internal::node::{
    self as pb, stream_node_client::StreamNodeClient, stream_node_server,
};
use holdfast_types::{ChannelId, CollectionId, Failure, PartitionId, Timestamp};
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

/// A stream-node in another process.
pub(crate) struct RemoteStreamNode(pub(crate) Arc<Peer>);

fn client(connection: CallConnection) -> StreamNodeClient<CallConnection> {
    StreamNodeClient::with_origin(connection, origin())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

#[async_trait]
impl StreamNode for RemoteStreamNode {
    async fn write(&self, request: WriteRequest) -> Result<WriteAck, Failure> {
        let send = |connection, request| async move { client(connection).write(request).await };
        self.0.call(Changes, request, send).await
    }

    async fn read_point(&self, shards: Shards, guarantee: Guarantee) -> Result<ReadPoint, Failure> {
        let send =
            |connection, request| async move { client(connection).read_point(request).await };
        self.0.call(Reads, (shards, guarantee), send).await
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

    async fn flush(&self, shards: Shards) -> Result<Flushed, Failure> {
        let send = |connection, request| async move { client(connection).flush(request).await };
        self.0.call(Changes, shards, send).await
    }

    async fn truncate(&self, shards: Shards) -> Result<Timestamp, Failure> {
        let send = |connection, request| async move { client(connection).truncate(request).await };
        self.0.call(Changes, shards, send).await
    }

    async fn drop_partition(&self, shards: Shards, partition: PartitionId) -> Result<(), Failure> {
        let send =
            |connection, request| async move { client(connection).drop_partition(request).await };
        self.0.call(Changes, (shards, partition), send).await
    }

    async fn drop_collection(&self, collection: CollectionId) -> Result<(), Failure> {
        let send =
            |connection, request| async move { client(connection).drop_collection(request).await };
        self.0.call(Changes, collection, send).await
    }

    async fn fresh_segments(&self, shards: Shards) -> Result<Vec<FreshSegment>, Failure> {
        let send =
            |connection, request| async move { client(connection).fresh_segments(request).await };
        self.0.call(Reads, shards, send).await
    }

    async fn channel_point(
        &self,
        channel: ChannelId,
        ts: Timestamp,
    ) -> Result<ChannelPoint, Failure> {
        let send =
            |connection, request| async move { client(connection).point_of_channel(request).await };
        self.0.call(Reads, (channel, ts), send).await
    }

    async fn export(&self, shards: Shards, at: Timestamp) -> Result<Vec<ExportedShard>, Failure> {
        let send = |connection, request| async move { client(connection).export(request).await };
        self.0.call(Reads, (shards, at), send).await
    }
}

#[async_trait]
impl stream_node_server::StreamNode for GrpcService<dyn StreamNode> {
    async fn write(
        &self,
        request: Request<pb::WriteRequest>,
    ) -> Result<Response<pb::Timestamp>, Status> {
        let work = |request: WriteRequest| self.service.write(request);
        self.gate.answer(request, work).await
    }

    async fn read_point(
        &self,
        request: Request<pb::ReadPointRequest>,
    ) -> Result<Response<pb::ReadPointReply>, Status> {
        let work = |(shards, guarantee)| self.service.read_point(shards, guarantee);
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

    async fn flush(&self, request: Request<pb::Shards>) -> Result<Response<pb::Flushed>, Status> {
        let work = |shards: Shards| self.service.flush(shards);
        self.gate.answer(request, work).await
    }

    async fn truncate(
        &self,
        request: Request<pb::Shards>,
    ) -> Result<Response<pb::Timestamp>, Status> {
        let work = |shards: Shards| self.service.truncate(shards);
        self.gate.answer(request, work).await
    }

    async fn drop_partition(
        &self,
        request: Request<pb::DropPartitionRequest>,
    ) -> Result<Response<pb::Done>, Status> {
        let work = |(shards, partition)| self.service.drop_partition(shards, partition);
        self.gate.answer(request, work).await
    }

    async fn drop_collection(
        &self,
        request: Request<pb::Collection>,
    ) -> Result<Response<pb::Done>, Status> {
        let work = |collection: CollectionId| self.service.drop_collection(collection);
        self.gate.answer(request, work).await
    }

    async fn fresh_segments(
        &self,
        request: Request<pb::Shards>,
    ) -> Result<Response<pb::FreshSegmentsReply>, Status> {
        let work = |shards: Shards| self.service.fresh_segments(shards);
        self.gate.answer(request, work).await
    }

    async fn point_of_channel(
        &self,
        request: Request<pb::ChannelPointRequest>,
    ) -> Result<Response<pb::ChannelPoint>, Status> {
        let work = |(channel, ts)| self.service.channel_point(channel, ts);
        self.gate.answer(request, work).await
    }

    async fn export(
        &self,
        request: Request<pb::ExportRequest>,
    ) -> Result<Response<pb::ExportReply>, Status> {
        let work = |(shards, at)| self.service.export(shards, at);
        self.gate.answer(request, work).await
    }
}
