//! The hash that all pages of one query have in common. Proxies of all releases must compute the
//! same one, or they do not find each other's pages.

use std::{collections::HashMap, ops::Bound};

use arrow_buffer::ToByteSlice;
use holdfast_proto::milvus::schema::{
    TemplateArrayValue, TemplateValue, template_array_value::Data, template_value::Val,
};
use holdfast_types::Zone;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::read::{
    recall::hash_of_vector,
    search::{Input, Search},
    view::View,
};

fn mix(hash: u64, bytes: &[u8]) -> u64 {
    xxh3_64_with_seed(bytes, hash)
}

/// A hash of each query of a search, with all that decides its hits except the offset.
pub(super) fn hashes(view: &View, search: &Search) -> Vec<u64> {
    let plan = &search.plan;
    let partitions = view.read.partitions.iter().flat_map(|it| it.iter());
    let partitions = partitions.map(|it| mix(0, &it.0.to_le_bytes()));
    let namespace = view.read.namespace.as_ref();
    let distance = |bound: Bound<f32>| match bound {
        Bound::Included(it) | Bound::Excluded(it) => it.to_bits().into(),
        Bound::Unbounded => u64::MAX,
    };
    let words = [
        view.meta.id.0.cast_unsigned(),
        partitions.fold(0, u64::wrapping_add),
        namespace.map_or(0, |it| mix(0, it.name().as_bytes())),
        search.filter_hash,
        search.travel_timestamp,
        plan.field.id.0.cast_unsigned(),
        plan.metric as u64,
        plan.limit as u64,
        plan.params.recall.map_or(0, f32::to_bits).into(),
        plan.params.nprobe.unwrap_or(0) as u64,
        distance(plan.within.from),
        distance(plan.within.to),
        plan.ignore_growing.into(),
    ];
    let seed = mix(0, words.map(u64::to_le_bytes).as_flattened());
    match &search.input {
        Input::Vectors(vectors) => vectors.iter().map(|it| hash_of_vector(it, seed)).collect(),
        Input::Texts(texts) => {
            let texts = texts.texts.iter();
            texts.map(|it| mix(seed, it.as_bytes())).collect()
        }
        Input::Keys(keys) => {
            let hashes = keys.iter().map(|key| key.stable_hash().to_le_bytes());
            hashes.map(|it| mix(seed, &it)).collect()
        }
    }
}

/// A hash of a filter as its client has sent it. Times without an offset are in `zone`.
pub(crate) fn hash_of_filter(
    text: &str,
    templates: &HashMap<String, TemplateValue>,
    zone: &Zone,
) -> u64 {
    let of_template = |(name, value): (&String, &TemplateValue)| {
        let hash = mix(0, name.as_bytes());
        match &value.val {
            None => hash,
            Some(Val::BoolVal(it)) => mix(hash, &[u8::from(*it)]),
            Some(Val::Int64Val(it)) => mix(hash, &it.to_le_bytes()),
            Some(Val::FloatVal(it)) => mix(hash, &it.to_le_bytes()),
            Some(Val::StringVal(it)) => mix(hash, it.as_bytes()),
            Some(Val::BytesVal(it)) => mix(hash, it),
            Some(Val::ArrayVal(list)) => mix_list(hash, list),
        }
    };
    let values = templates.iter().map(of_template).fold(0, u64::wrapping_add);
    mix(mix(values, zone.name().as_bytes()), text.as_bytes())
}

fn mix_list(hash: u64, list: &TemplateArrayValue) -> u64 {
    match &list.data {
        None => hash,
        Some(Data::BoolData(list)) => list
            .data
            .iter()
            .fold(hash, |hash, it| mix(hash, &[u8::from(*it)])),
        Some(Data::LongData(list)) => mix(hash, list.data.to_byte_slice()),
        Some(Data::DoubleData(list)) => mix(hash, list.data.to_byte_slice()),
        Some(Data::StringData(list)) => list
            .data
            .iter()
            .fold(hash, |hash, it| mix(hash, it.as_bytes())),
        Some(Data::JsonData(list)) => list.data.iter().fold(hash, |hash, it| mix(hash, it)),
        Some(Data::ArrayData(lists)) => lists.data.iter().fold(hash, mix_list),
    }
}
