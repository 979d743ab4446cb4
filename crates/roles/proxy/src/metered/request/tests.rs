//! Requests are read, decompressed and accounted for.

use std::io::Write;

use holdfast_proto::milvus::{
    milvus::{GetMetricsRequest, HybridSearchRequest, InsertRequest, SearchRequest},
    schema::{FieldData, ScalarField, StringArray, field_data::Field, scalar_field::Data},
};
use prost::Message;

use super::*;

fn reader(total: u64) -> RequestReader {
    RequestReader {
        budget: MemoryBudget::new(total),
        memory_wait_max: Duration::from_secs(60),
        message_bytes_max: 1 << 20,
        unknown_fields: UnknownFields::default(),
    }
}

fn head(call: &str, encoding: &str) -> Parts {
    let request = http::Request::post(format!("/milvus.proto.milvus.MilvusService/{call}"));
    let request = request.header("grpc-encoding", encoding);
    request.body(()).unwrap().into_parts().0
}

/// A body with these pieces.
fn body<'p>(pieces: impl IntoIterator<Item = &'p [u8]>) -> Body {
    let pieces = pieces.into_iter().map(Bytes::copy_from_slice);
    Body::new(BufferedBody(
        pieces.map(|piece| Ok(Frame::data(piece))).collect(),
    ))
}

/// A message as gRPC frames it.
fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
    let len = u32::try_from(message.len()).unwrap();
    [&[flag][..], &len.to_be_bytes(), message].concat()
}

/// An insert of this many bytes, which are not much more when they are decoded.
fn insert(bytes: usize) -> Vec<u8> {
    let texts = ScalarField {
        data: Some(Data::StringData(StringArray {
            data: vec!["c".repeat(bytes)],
        })),
        ..ScalarField::default()
    };
    let insert = InsertRequest {
        fields_data: vec![FieldData {
            field: Some(Field::Scalars(texts)),
            ..FieldData::default()
        }],
        ..InsertRequest::default()
    };
    insert.encode_to_vec()
}

async fn read(reader: &RequestReader, bytes: &[u8]) -> Result<Reservation, ReadError> {
    let head = head("Insert", "identity");
    let body = body(bytes.chunks(1_000));
    let read = reader.read(MemoryKind::Incoming, &head, body).await;
    read.map(|(_, memory)| memory)
}

#[tokio::test]
async fn a_request_is_accounted_for_until_it_is_dropped() {
    let reader = reader(100_000);
    let memory = read(&reader, &framed(0, &insert(3_000))).await.unwrap();
    let used = reader.budget.used(MemoryKind::Incoming);
    assert!((6_000..7_500).contains(&used), "{used}");
    drop(memory);
    assert_eq!(reader.budget.used_total(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_for_memory_and_is_refused_in_the_end_while_reads_go_on() {
    let reader = reader(100_000);
    let held = reader.budget.try_reserve(MemoryKind::Incoming, 24_000);
    let request = framed(0, &insert(800));
    let Err(ReadError::Refused(refused)) = read(&reader, &request).await else {
        panic!("there was memory")
    };
    assert_eq!(refused.code, Code::QuotaExceeded);
    assert!(refused.message.contains("reason=memory"), "{refused}");
    let search = framed(0, &SearchRequest::default().encode_to_vec());
    let (search, body) = (head("Search", "identity"), body([&*search]));
    assert!(reader.read(MemoryKind::Query, &search, body).await.is_ok());
    let waiting = tokio::spawn({
        let reader = reader.clone();
        async move { read(&reader, &request).await.map(drop) }
    });
    tokio::task::yield_now().await;
    drop(held);
    waiting.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_compressed_message_is_unpacked_and_accounted_for_as_if_it_had_not_been() {
    let reader = reader(10 << 20);
    let message = insert(600_000);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&message).unwrap();
    let packed = [
        ("gzip", gzip.finish().unwrap()),
        ("zstd", zstd::encode_all(&*message, 1).unwrap()),
    ];
    for (encoding, packed) in packed {
        let head = head("Insert", encoding);
        let request = framed(1, &packed);
        let read = reader.read(MemoryKind::Incoming, &head, body(request.chunks(100)));
        let (unpacked, memory) = read.await.unwrap();
        assert_eq!(unpacked.head(), Some((false, message.len())));
        assert_eq!(unpacked.message().collect::<Vec<_>>().concat(), message);
        assert!(
            (1_200_000..1_201_500).contains(&memory.bytes()),
            "{memory:?}"
        );
        drop(memory);
        let cut = framed(1, &packed[..packed.len() / 2]);
        let read = reader.read(MemoryKind::Incoming, &head, body([&*cut]));
        assert!(matches!(read.await, Err(ReadError::Malformed(_))));
        assert_eq!(reader.budget.used_total(), 0);
    }
}

#[tokio::test]
async fn a_compressed_message_that_is_too_large_is_not_unpacked_whole() {
    let reader = RequestReader {
        message_bytes_max: 300_000,
        ..reader(10 << 20)
    };
    let packed = zstd::encode_all(&*insert(50 << 20), 1).unwrap();
    let head = head("Insert", "zstd");
    let request = framed(1, &packed);
    let read = reader.read(MemoryKind::Incoming, &head, body([&*request]));
    let Err(ReadError::Malformed(status)) = read.await else {
        panic!("it was read")
    };
    assert_eq!(status.code(), tonic::Code::ResourceExhausted, "{status}");
}

#[tokio::test]
async fn a_request_of_many_empty_elements_is_refused_before_it_is_decoded() {
    let reader = reader(64 << 20);
    let search = HybridSearchRequest {
        requests: vec![SearchRequest::default(); 300_000],
        ..HybridSearchRequest::default()
    };
    let message = search.encode_to_vec();
    assert!(message.len() < 1 << 20);
    let request = framed(0, &message);
    let head = head("HybridSearch", "identity");
    let read = reader.read(MemoryKind::Query, &head, body(request.chunks(16 << 10)));
    let Err(ReadError::Refused(refused)) = read.await else {
        panic!("it was read")
    };
    assert_eq!(refused.code, Code::QuotaExceeded);
    assert!(refused.message.contains("raise memory_budget"), "{refused}");
    assert_eq!(reader.budget.used_total(), 0);
}

#[tokio::test]
async fn a_body_is_read_as_far_as_one_message_goes() {
    let reader = reader(10 << 20);
    let mut two = framed(0, &insert(10));
    two.extend(framed(0, &insert(10)));
    let endless = framed(0, &[]).into_iter().chain(vec![0; 9 << 20]);
    for request in [two, endless.collect()] {
        let Err(ReadError::Malformed(refused)) = read(&reader, &request).await else {
            panic!("it was read")
        };
        assert!(refused.message().contains("more than one message"));
    }
    let too_large = [&[0, 0, 0x10, 0, 1][..], &[9; 1_000]].concat();
    let Err(ReadError::Malformed(refused)) = read(&reader, &too_large).await else {
        panic!("it was read")
    };
    assert!(
        refused.message().contains("(1048577 vs. 1048576)"),
        "{refused}"
    );
    assert_eq!(reader.budget.used_total(), 0);
}

#[tokio::test]
async fn a_setting_is_accounted_for_with_what_is_made_of_it() {
    let reader = reader(10 << 20);
    let metrics = GetMetricsRequest {
        request: "0".repeat(10_000),
        ..GetMetricsRequest::default()
    };
    let request = framed(0, &metrics.encode_to_vec());
    let head = head("GetMetrics", "identity");
    let read = reader.read(MemoryKind::Query, &head, body([&*request]));
    let (_, memory) = read.await.unwrap();
    assert!(memory.bytes() > 160_000, "{memory:?}");
}

impl http_body::Body for BufferedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<Frame<Bytes>, Status>>> {
        std::task::Poll::Ready(self.0.pop_front())
    }
}

#[test]
fn a_message_is_whole_wherever_its_frames_are_cut() {
    let sent = Bytes::from_static(b"\0\0\0\0\x03abc");
    for (a, b) in (0..=8).flat_map(|a| (a..=8).map(move |b| (a, b))) {
        let frames = [0..a, a..b, b..8].map(|part| Ok(Frame::data(sent.slice(part))));
        assert_eq!(BufferedBody(frames.into()).into_message().unwrap(), "abc");
    }
}
