//! Maps with message values must be encoded like Google's protobuf does it, because clients depend
//! on it.

use std::collections::BTreeSet;

use prost::Message;
use prost_types::{DescriptorProto, FileDescriptorSet, field_descriptor_proto::Type};

use super::{common::ImmutableMessage, feder, milvus, msg::MsgPosition, schema};

/// Maps that occur only in requests, so only Holdfast reads them.
const OF_REQUESTS: [&str; 11] = [
    "common.OperationMetrics.collection_metrics",
    "common.SearchAggregationSpec.metrics",
    "milvus.DeleteRequest.expr_template_values",
    "milvus.QueryRequest.expr_template_values",
    "milvus.SearchRequest.expr_template_values",
    "milvus.SubSearchRequest.expr_template_values",
    "milvus.UpdateRequest.filter_values",
    "milvus.UpdateResourceGroupsRequest.resource_groups",
    "schema.FunctionChainExpr.params",
    "schema.FunctionChainOp.params",
    "schema.FunctionParamObject.fields",
];

/// Responses whose map has one entry with an empty value, and the field number of the map.
fn answers() -> Vec<(&'static str, u8, Vec<u8>)> {
    let key = || "b1".to_owned();
    vec![
        (
            "milvus.FlushResponse.coll_segIDs",
            3,
            milvus::FlushResponse {
                coll_seg_i_ds: vec![milvus::flush_response::CollSegIDsEntry {
                    key: key(),
                    value: Some(schema::LongArray::default()),
                }],
                ..Default::default()
            }
            .encode_to_vec(),
        ),
        (
            "milvus.FlushResponse.flush_coll_segIDs",
            4,
            milvus::FlushResponse {
                flush_coll_seg_i_ds: vec![milvus::flush_response::FlushCollSegIDsEntry {
                    key: key(),
                    value: Some(schema::LongArray::default()),
                }],
                ..Default::default()
            }
            .encode_to_vec(),
        ),
        (
            "milvus.FlushResponse.channel_cps",
            7,
            milvus::FlushResponse {
                channel_cps: vec![milvus::flush_response::ChannelCpsEntry {
                    key: key(),
                    value: Some(MsgPosition::default()),
                }],
                ..Default::default()
            }
            .encode_to_vec(),
        ),
        (
            "milvus.FlushCollectionResult.channel_cps",
            6,
            milvus::FlushCollectionResult {
                channel_cps: vec![milvus::flush_collection_result::ChannelCpsEntry {
                    key: key(),
                    value: Some(MsgPosition::default()),
                }],
                ..Default::default()
            }
            .encode_to_vec(),
        ),
        (
            "milvus.FlushAllResponse.flush_all_msgs",
            4,
            milvus::FlushAllResponse {
                flush_all_msgs: vec![milvus::flush_all_response::FlushAllMsgsEntry {
                    key: key(),
                    value: Some(ImmutableMessage::default()),
                }],
                ..Default::default()
            }
            .encode_to_vec(),
        ),
        (
            "schema.AggBucket.metrics",
            3,
            schema::AggBucket {
                metrics: vec![schema::agg_bucket::MetricsEntry {
                    key: key(),
                    value: Some(schema::MetricValue::default()),
                }],
                ..Default::default()
            }
            .encode_to_vec(),
        ),
        (
            "feder.DescribeSegmentIndexDataResponse.index_data",
            2,
            feder::DescribeSegmentIndexDataResponse {
                index_data: vec![
                    feder::describe_segment_index_data_response::IndexDataEntry {
                        key: 7,
                        value: Some(feder::SegmentIndexData::default()),
                    },
                ],
                ..Default::default()
            }
            .encode_to_vec(),
        ),
    ]
}

#[test]
fn a_value_without_content_is_written_as_by_googles_protobuf() {
    for (map, field, bytes) in answers() {
        let key: &[u8] = if map.starts_with("feder") {
            &[0x08, 7]
        } else {
            &[0x0a, 2, b'b', b'1']
        };
        let entry = [key, &[0x12, 0]].concat();
        let len = u8::try_from(entry.len()).unwrap();
        let expect = [&[field << 3 | 2, len], &entry[..]].concat();
        assert_eq!(bytes, expect, "{map}");
    }
}

#[test]
fn every_map_of_messages_is_known() {
    let set = FileDescriptorSet::decode(crate::FILE_DESCRIPTOR_SET).unwrap();
    let mut found = BTreeSet::new();
    for file in &set.file {
        let package = file.package().trim_start_matches("milvus.proto.");
        for message in &file.message_type {
            let maps = message.field.iter().filter(|field| {
                let entry = field.type_name().rsplit('.').next().unwrap_or_default();
                let entry = message.nested_type.iter().find(|n| n.name() == entry);
                entry.is_some_and(is_map_of_messages)
            });
            found.extend(maps.map(|f| format!("{package}.{}.{}", message.name(), f.name())));
        }
    }
    let of_answers = answers();
    let known = of_answers.iter().map(|(map, ..)| *map).chain(OF_REQUESTS);
    assert_eq!(found, known.map(str::to_owned).collect());
}

fn is_map_of_messages(entry: &DescriptorProto) -> bool {
    let is_map = entry.options.as_ref().is_some_and(|o| o.map_entry());
    is_map && entry.field.iter().any(|f| f.r#type() == Type::Message)
}
