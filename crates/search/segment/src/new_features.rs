//! Which fields the previous release would misread.

use holdfast_text::has_multilingual;
use holdfast_types::{FieldSchema, NewFeature};

/// The features of a field that need the newest format level. Check them wherever a field enters a store.
pub fn new_features(field: &FieldSchema) -> impl Iterator<Item = NewFeature> + use<> {
    let features = [
        has_multilingual(field).then_some(NewFeature::MultilingualTokenizer),
        field.is_rounded().then_some(NewFeature::RoundedVectors),
    ];
    features.into_iter().flatten()
}
