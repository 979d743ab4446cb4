//! Wire conversions for writes with an idempotency key.

use holdfast_node_api::write::{LoggedWrite, Receipt, WriteLookup, WriteRequest};
use holdfast_proto::internal::node as pb;
use holdfast_types::{CollectionId, Failure, ShardId, Timestamp};

use super::{Malformed, WireMessage, optional, present, required};

impl WireMessage for Receipt {
    type Wire = pb::Receipt;

    fn into_wire(self) -> Result<Self::Wire, Failure> {
        let Self {
            fingerprint,
            first_key,
            found,
        } = self;
        Ok(pb::Receipt {
            fingerprint,
            first_key,
            found,
        })
    }

    fn from_wire(wire: Self::Wire) -> Result<Self, Malformed> {
        let pb::Receipt {
            fingerprint,
            first_key,
            found,
        } = wire;
        Ok(Self {
            fingerprint,
            first_key,
            found,
        })
    }
}

impl WireMessage for (WriteRequest, Receipt) {
    type Wire = pb::WriteOnceRequest;

    fn into_wire(self) -> Result<Self::Wire, Failure> {
        Ok(pb::WriteOnceRequest {
            write: Some(self.0.into_wire()?),
            receipt: Some(self.1.into_wire()?),
        })
    }

    fn from_wire(pb::WriteOnceRequest { write, receipt }: Self::Wire) -> Result<Self, Malformed> {
        Ok((required("write", write)?, required("receipt", receipt)?))
    }

    fn only_collection(&self) -> Option<CollectionId> {
        Some(self.0.collection)
    }
}

impl WireMessage for LoggedWrite {
    type Wire = pb::LoggedWrite;

    fn into_wire(self) -> Result<Self::Wire, Failure> {
        let Self { ts, receipt } = self;
        Ok(pb::LoggedWrite {
            ts: ts.0,
            receipt: Some(receipt.into_wire()?),
        })
    }

    fn from_wire(pb::LoggedWrite { ts, receipt }: Self::Wire) -> Result<Self, Malformed> {
        Ok(Self {
            ts: Timestamp(ts),
            receipt: required("receipt", receipt)?,
        })
    }
}

impl WireMessage for WriteLookup {
    type Wire = pb::FindWriteRequest;

    fn into_wire(self) -> Result<Self::Wire, Failure> {
        let Self {
            shard,
            request: (client, sequence),
        } = self;
        Ok(pb::FindWriteRequest {
            collection: shard.collection.0,
            shard: shard.index,
            request: Some(pb::WriteId { client, sequence }),
        })
    }

    fn from_wire(wire: Self::Wire) -> Result<Self, Malformed> {
        let pb::FindWriteRequest {
            collection,
            shard,
            request,
        } = wire;
        let pb::WriteId { client, sequence } = present("request", request)?;
        Ok(Self {
            shard: ShardId {
                collection: CollectionId(collection),
                index: shard,
            },
            request: (client, sequence),
        })
    }

    fn only_collection(&self) -> Option<CollectionId> {
        Some(self.shard.collection)
    }
}

impl WireMessage for Option<LoggedWrite> {
    type Wire = pb::FindWriteReply;

    fn into_wire(self) -> Result<Self::Wire, Failure> {
        let logged = self.map(WireMessage::into_wire).transpose()?;
        Ok(pb::FindWriteReply { logged })
    }

    fn from_wire(pb::FindWriteReply { logged }: Self::Wire) -> Result<Self, Malformed> {
        optional("logged", logged)
    }
}
