//! The parameters of a read about times: `timezone` and `time_fields`.

use holdfast_meta::{CollectionMeta, property::TIMEZONE};
use holdfast_proto::{
    kv::{self, Params},
    milvus::{common::KeyValuePair, milvus::SearchRequest},
};
use holdfast_types::{DataType, Failure, TimeFormat, TimePart, Zone, timestamptz::shortened};

const TIME_FIELDS: &str = "time_fields";
/// Maximum number of entries in `time_fields`, which may repeat.
const PARTS_MAX: usize = 16;

/// The zone of the times in a filter and in the answer: that of the request, or else that of the collection.
pub(crate) fn zone(meta: &CollectionMeta, params: &Params) -> Result<Zone, Failure> {
    match params.text(TIMEZONE).filter(|name| !name.is_empty()) {
        Some(name) => Zone::named(name),
        None => Ok(meta.zone()),
    }
}

/// How the answer shows times.
pub(crate) fn format(meta: &CollectionMeta, params: &Params) -> Result<TimeFormat, Failure> {
    let names = params.text(TIME_FIELDS).unwrap_or("").split([',', ' ']);
    let part = |name: &str| {
        TimePart::named(name).ok_or_else(|| {
            let name = shortened(name);
            params.invalid(TIME_FIELDS, format_args!(
                "unsupported field for extraction: {name}, list some of year, month, day, hour, minute, second and microsecond, separated by ',' or ' '"
            ))
        })
    };
    let names = names.filter(|name| !name.is_empty()).take(PARTS_MAX + 1);
    let parts: Vec<TimePart> = names.map(part).collect::<Result<_, _>>()?;
    if parts.len() > PARTS_MAX {
        return Err(params.invalid(TIME_FIELDS, format_args!("at most {PARTS_MAX} are allowed")));
    }
    Ok(TimeFormat {
        zone: zone(meta, params)?,
        parts,
    })
}

/// The time format of a search. Its parameters are parsed only if the collection has time fields,
/// because the plan of a search is cached.
pub(crate) fn format_of_search(
    meta: &CollectionMeta,
    params: &[KeyValuePair],
) -> Result<TimeFormat, Failure> {
    let mut fields = meta.schema.fields.iter();
    if fields.any(|field| field.data_type == DataType::Timestamptz) {
        format(
            meta,
            &Params::first_wins("search_params", params)?.flatten("params")?,
        )
    } else {
        Ok(TimeFormat::default())
    }
}

/// The time format of a hybrid search. Its parameters are defaults for its sub-searches, and the
/// answer follows the first sub-search, because pymilvus sends them only there.
pub(crate) fn format_of_hybrid(
    meta: &CollectionMeta,
    params: &Params,
    searches: &mut [SearchRequest],
) -> Result<TimeFormat, Failure> {
    for search in &mut *searches {
        for key in [TIMEZONE, TIME_FIELDS] {
            if let (None, Some(value)) = (kv::get(&search.search_params, key), params.text(key)) {
                search.search_params.push(kv::pair(key, value));
            }
        }
    }
    match searches.first() {
        Some(first) => format_of_search(meta, &first.search_params),
        None => format(meta, params),
    }
}
