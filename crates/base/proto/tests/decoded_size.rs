//! The memory that decoded requests take, compared with what is expected from their bytes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_proto::{
    FILE_DESCRIPTOR_SET,
    decoded_size::MessageType,
    milvus::{milvus, schema},
};
use peak_alloc::PeakAlloc;
use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint},
};
use prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

#[global_allocator]
static ALLOCATED: PeakAlloc = PeakAlloc;

/// Decodes a request. Returns the memory that it takes, and its peak.
fn decode<T: Message + Default>(bytes: Bytes) -> (u64, u64) {
    let before = ALLOCATED.current_usage();
    ALLOCATED.reset_peak_usage();
    let message = T::decode(bytes);
    let taken = [ALLOCATED.current_usage(), ALLOCATED.peak_usage()].map(|now| now - before);
    drop(message);
    (taken[0] as u64, taken[1] as u64)
}

/// Decodes a request of one type, as [`decode`] does.
type Decode = fn(Bytes) -> (u64, u64);

/// Calls, each with what decodes its requests.
const CALLS: [(&str, Decode); 11] = [
    ("Insert", decode::<milvus::InsertRequest>),
    ("Upsert", decode::<milvus::UpsertRequest>),
    ("Update", decode::<milvus::UpdateRequest>),
    ("Delete", decode::<milvus::DeleteRequest>),
    ("Search", decode::<milvus::SearchRequest>),
    ("HybridSearch", decode::<milvus::HybridSearchRequest>),
    ("Query", decode::<milvus::QueryRequest>),
    (
        "CreateCollection",
        decode::<milvus::CreateCollectionRequest>,
    ),
    (
        "AlterCollectionSchema",
        decode::<milvus::AlterCollectionSchemaRequest>,
    ),
    ("RestoreRBAC", decode::<milvus::RestoreRbacMetaRequest>),
    (
        "UpdateResourceGroups",
        decode::<milvus::UpdateResourceGroupsRequest>,
    ),
];

/// Returns a decoded request's memory, the peak while decoding, and the estimate from its bytes.
fn compare(call: &str, bytes: Vec<u8>) -> (u64, u64, u64) {
    let path = format!("/milvus.proto.milvus.MilvusService/{call}");
    let request = MessageType::of_request(&path).expect(call);
    let expected = request.decoded_bytes(bytes.chunks(1_000), u64::MAX);
    let whole = request.decoded_bytes([&*bytes].into_iter(), u64::MAX);
    assert_eq!(expected, whole, "{call}: pieces make no difference");
    let bytes = Bytes::from(bytes);
    // Shared buffers have a counter, which the first copy makes.
    let _shared = bytes.clone();
    let (_, decode) = CALLS.iter().find(|(name, _)| *name == call).expect(call);
    let (taken, most) = decode(bytes);
    (taken, most, expected)
}

/// Writes random messages.
struct Writer<'s> {
    messages: BTreeMap<String, &'s DescriptorProto>,
    random: StdRng,
}

impl<'s> Writer<'s> {
    fn declare(&mut self, scope: &str, message: &'s DescriptorProto) {
        let name = format!("{scope}.{}", message.name());
        for nested in &message.nested_type {
            self.declare(&name, nested);
        }
        self.messages.insert(name, message);
    }

    fn message(&mut self, name: &str, depth: u32) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut chosen = BTreeSet::new();
        for field in &self.messages[name].field {
            let is_message = field.r#type() == Type::Message;
            let is_left_out = self.random.random_bool(0.3) || (is_message && depth == 0);
            if is_left_out || field.oneof_index.is_some_and(|of| !chosen.insert(of)) {
                continue;
            }
            let most = if is_message { 9 } else { 70 };
            let count = if field.label() == Label::Repeated {
                self.random.random_range(0..most)
            } else {
                1
            };
            self.values(field, count, depth, &mut bytes);
        }
        bytes
    }

    fn values(&mut self, field: &FieldDescriptorProto, count: u32, depth: u32, to: &mut Vec<u8>) {
        let number = field.number().unsigned_abs();
        let mut packed = Vec::new();
        for _ in 0..count {
            let value = match field.r#type() {
                Type::Message => self.message(field.type_name(), depth - 1),
                Type::String | Type::Bytes => vec![b'a'; self.random.random_range(0..50)],
                Type::Double => vec![1; 8],
                Type::Float => vec![1; 4],
                Type::Bool | Type::Enum => vec![1],
                _ => {
                    let bits = self.random.random_range(0..32);
                    let mut number = Vec::new();
                    encode_varint(self.random.random::<u64>() >> (32 + bits), &mut number);
                    number
                }
            };
            if matches!(field.r#type(), Type::Message | Type::String | Type::Bytes) {
                encode_key(number, WireType::LengthDelimited, to);
                encode_varint(value.len() as u64, to);
                to.extend(value);
            } else {
                packed.extend(value);
            }
        }
        if field.label() == Label::Repeated && !packed.is_empty() {
            encode_key(number, WireType::LengthDelimited, to);
            encode_varint(packed.len() as u64, to);
        } else if !packed.is_empty() {
            let wire_type = match field.r#type() {
                Type::Double => WireType::SixtyFourBit,
                Type::Float => WireType::ThirtyTwoBit,
                _ => WireType::Varint,
            };
            encode_key(number, wire_type, to);
        }
        to.extend(packed);
    }
}

/// An insert of 1000 rows with keys, texts and vectors.
fn insert() -> milvus::InsertRequest {
    let scalars = |data| {
        schema::field_data::Field::Scalars(schema::ScalarField {
            data: Some(data),
            ..Default::default()
        })
    };
    let vectors = schema::VectorField {
        dim: 64,
        data: Some(schema::vector_field::Data::FloatVector(
            schema::FloatArray {
                data: vec![0.5; 64_000],
            },
        )),
        ..Default::default()
    };
    let fields = [
        scalars(schema::scalar_field::Data::LongData(schema::LongArray {
            data: (0..1_000).map(|key| key << 20).collect(),
        })),
        scalars(schema::scalar_field::Data::StringData(
            schema::StringArray {
                data: (0..1_000).map(|row| "text ".repeat(row % 20)).collect(),
            },
        )),
        schema::field_data::Field::Vectors(vectors),
    ];
    milvus::InsertRequest {
        collection_name: "c".to_owned(),
        num_rows: 1_000,
        fields_data: fields
            .map(|field| schema::FieldData {
                field: Some(field),
                ..Default::default()
            })
            .into(),
        ..Default::default()
    }
}

/// One test, because others would allocate at the same time.
#[test]
fn requests_take_no_more_than_is_expected_and_not_much_less() {
    let files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap();
    let mut writer = Writer {
        messages: BTreeMap::new(),
        random: StdRng::seed_from_u64(7),
    };
    for file in &files.file {
        for message in &file.message_type {
            writer.declare(&format!(".{}", file.package()), message);
        }
    }
    let service = files.file.iter().flat_map(|file| &file.service);
    let requests: BTreeMap<&str, &str> = service
        .flat_map(|service| &service.method)
        .map(|call| (call.name(), call.input_type()))
        .collect();
    for round in 0..300 {
        let (call, _) = CALLS[round % CALLS.len()];
        let bytes = writer.message(requests[call], 4);
        let sent = bytes.len();
        let mut damaged = bytes.clone();
        let (taken, _, expected) = compare(call, bytes);
        assert!(
            taken <= expected,
            "{call} of {sent} bytes: {taken}, {expected} expected"
        );

        // Of a damaged request prost decodes the beginning, and then fails.
        for _ in 0..3.min(sent) {
            damaged[writer.random.random_range(0..sent)] = writer.random.random();
        }
        let (_, most, expected) = compare(call, damaged);
        // Lists are copied when they grow, and an error says where it is.
        let limit = 2 * expected + 10_000;
        assert!(
            most <= limit,
            "damaged {call} of {sent} bytes: {most}, {expected} expected"
        );
    }

    let (taken, _, expected) = compare("Insert", insert().encode_to_vec());
    assert!(
        (taken..2 * taken).contains(&expected),
        "{taken}, {expected} expected"
    );

    // An empty sub-request has two bytes.
    let searches = milvus::HybridSearchRequest {
        requests: vec![milvus::SearchRequest::default(); 100_000],
        ..Default::default()
    };
    let (taken, _, expected) = compare("HybridSearch", searches.encode_to_vec());
    assert!(taken > 100 * 200_000, "{taken}");
    assert!(
        (taken..2 * taken).contains(&expected),
        "{taken}, {expected} expected"
    );
}
