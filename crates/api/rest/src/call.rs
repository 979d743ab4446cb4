//! A request that was read, and the gRPC calls that are made for it.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_types::Failure;
use serde::de::DeserializeOwned;

use crate::{
    caller::Caller,
    grpc::{self, Encoded, Rpc},
    json,
    memory::Memory,
    parser,
    refusal::Refusal,
    reply::{Done, Nothing},
    service::Shared,
};

/// Up to this size, JSON and messages are converted on the request's task, which takes a fraction of a
/// millisecond. That includes a query vector of 1,536 dimensions. Larger ones go to the CPU pool.
const INLINE_BYTES: usize = 40 << 10;

/// A request to the REST API.
pub(crate) struct Call {
    pub(crate) server: Arc<Shared>,
    pub(crate) caller: Caller,
    /// The text of the request. It is a JSON object.
    pub(crate) text: Bytes,
    pub(crate) memory: Arc<Memory>,
}

impl Call {
    /// Parses the request, leaving its rows and vectors as JSON text.
    pub(crate) async fn parse<Q: DeserializeOwned + Send + 'static>(&self) -> Result<Q, Refusal> {
        if self.text.trim_ascii().is_empty() {
            return parser::parse("{}");
        }
        let text = self.text.clone();
        let memory = Arc::clone(&self.memory);
        self.compute(text.len(), move || {
            let text = json::text(&text)?;
            memory.cover(text.len() + json::parsed_bytes(text)?)?;
            parser::parse(text)
        })
        .await
    }

    /// Runs a job that processes about `bytes` bytes: inline if that is little, otherwise on the
    /// CPU pool.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        bytes: usize,
        job: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        if bytes <= INLINE_BYTES {
            return job();
        }
        let done = self.server.pool.run(job).await;
        done.map_err(|cancelled| Refusal::from(Failure::from(cancelled)))?
    }

    /// Makes a gRPC call for the sender of this request.
    pub(crate) async fn grpc<C: Rpc>(&self, request: C) -> Result<C::Answer, Refusal> {
        let request = Encoded::new(&request)?;
        Ok(self.fetch(request).await?.0)
    }

    /// Makes a gRPC call whose answer says only that it succeeded.
    pub(crate) async fn execute<C: Rpc>(&self, request: C) -> Result<Done<Nothing>, Refusal> {
        self.grpc(request).await?;
        Ok(Done::nothing())
    }

    /// Makes a gRPC call whose answer may be large. Its memory is counted as long as the reservation
    /// is held.
    pub(crate) async fn fetch<C: Rpc>(
        &self,
        request: Encoded<C>,
    ) -> Result<(C::Answer, Reservation), Refusal> {
        let pieces = self.server.grpc.send(&self.caller, request).await?;
        let bytes = bytes::Buf::remaining(&pieces);
        let memory = self.server.budget.charge(MemoryKind::Query, bytes as u64);
        let answer = self.compute(bytes, move || grpc::decode(pieces)).await?;
        Ok((answer, memory))
    }
}
