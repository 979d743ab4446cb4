//! Peers that a log-node refuses.

use holdfast_proto::internal::log_node::log_node_client::LogNodeClient;
use holdfast_quorum_wal::{Connect, TcpConnect, registry::Registry};
use holdfast_types::{ChannelId, Epoch, LogSegment};
use holdfast_wal_codec::{reply_from_wire, request_to_wire};
use holdfast_wal_protocol::messages::{
    Answer, Ask, PROTOCOL, ProcessId, Reject, Request, SealRequest,
};

use crate::nodes::{Cluster, with_timeout};

/// A process of a later version sends its handshake together with its first requests, like this
/// version does.
#[tokio::test]
async fn requests_after_a_refused_handshake_are_ignored() {
    let cluster = Cluster::start(1).await;
    let log = ChannelId(4);
    let nodes = Registry::new(cluster.store.clone()).nodes().await;
    let node = nodes.expect("nodes").0.nodes.remove(0);
    let request = |storage, ask| {
        request_to_wire(&Request {
            cluster: cluster.id,
            storage,
            sender: ProcessId {
                node: "stranger".into(),
                incarnation: 1,
            },
            ask,
        })
    };
    let seal = SealRequest {
        log,
        segment: LogSegment(1),
        epoch: Epoch(7),
    };
    let protocol = PROTOCOL + 1;
    let requests = [
        request(None, Ask::Hello { protocol }),
        request(Some(node.storage), Ask::Seal(vec![seal])),
    ];
    let channel = TcpConnect::default().channel(&node.address);
    let mut client = LogNodeClient::new(channel.expect("an address"));
    let session = with_timeout(client.session(tokio_stream::iter(requests))).await;
    let mut replies = session.expect("a session").into_inner();
    let refused = with_timeout(replies.message()).await.expect("an answer");
    let refused = reply_from_wire(refused.expect("an answer")).expect("well formed");
    let Answer::Rejected { why, .. } = refused.answer else {
        panic!("{refused:?}");
    };
    assert_eq!(why, Reject::Protocol { ours: PROTOCOL });
    let next = with_timeout(replies.message()).await;
    assert!(!matches!(next, Ok(Some(_))), "{next:?}");
    assert_eq!(cluster.promise(0, log).await, Epoch(0));
}
