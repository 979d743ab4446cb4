//! What a read says about the primary keys of its rows, by which segments are ruled out unopened.

use holdfast_expr::Predicate;
use holdfast_segment::{QuerySpec, SearchSpec, rules_out_keys};
use holdfast_types::{CollectionSchema, FieldId, Namespace, Pk, PkList};

/// More keys than this rule out hardly any segment.
const KEYS_MAX: usize = 1_024;

/// The conditions of a read on the primary key.
#[derive(Debug, Default)]
pub struct KeyScope<'a> {
    namespace: Option<&'a Namespace>,
    /// The only keys, ascending.
    keys: Option<Vec<Pk>>,
    after: Option<&'a Pk>,
    /// A filter that reads the primary key, and the id of that field.
    filter: Option<(&'a Predicate, FieldId)>,
}

impl<'a> KeyScope<'a> {
    /// The keys of a namespace, or all keys.
    #[must_use]
    pub fn of_namespace(namespace: Option<&'a Namespace>) -> Self {
        Self {
            namespace,
            ..Self::default()
        }
    }

    /// The keys that a query may return.
    #[must_use]
    pub fn of_query(spec: &'a QuerySpec, schema: &CollectionSchema) -> Self {
        let scope = Self::of_filter(spec.filter.as_deref(), schema);
        Self {
            keys: spec.keys.as_ref().and_then(sorted_if_few),
            after: spec.after.as_ref(),
            ..scope
        }
    }

    /// The keys that a search may return. An explanation lists the segments that a filter rules out,
    /// so it needs all.
    #[must_use]
    pub fn of_search(spec: &'a SearchSpec, schema: &CollectionSchema) -> Self {
        Self::of_filter(
            spec.filter.as_deref().filter(|_| spec.explain.is_none()),
            schema,
        )
    }

    fn of_filter(filter: Option<&'a Predicate>, schema: &CollectionSchema) -> Self {
        let filter = filter.map(|filter| (filter, schema.primary().id));
        let filter = filter.filter(|(filter, primary)| filter.fields().contains(primary));
        Self {
            filter,
            ..Self::default()
        }
    }

    /// Whether the read may return any key.
    #[must_use]
    pub fn is_unlimited(&self) -> bool {
        self.namespace.is_none()
            && self.keys.is_none()
            && self.after.is_none()
            && self.filter.is_none()
    }

    /// The only keys that the read may return, if it names few.
    #[must_use]
    pub fn keys(&self) -> Option<&[Pk]> {
        self.keys.as_deref()
    }

    /// Whether the read returns no row with a key from `min` to `max`.
    #[must_use]
    pub fn rules_out(&self, min: &Pk, max: &Pk) -> bool {
        let are_outside = |keys: &[Pk]| {
            keys.get(keys.partition_point(|key| key < min))
                .is_none_or(|key| key > max)
        };
        self.namespace
            .is_some_and(|namespace| !namespace.overlaps(min, max))
            || self.keys().is_some_and(are_outside)
            || self.after.is_some_and(|after| after >= max)
            || self
                .filter
                .is_some_and(|(filter, primary)| rules_out_keys(filter, primary, min, max))
    }
}

fn sorted_if_few(keys: &PkList) -> Option<Vec<Pk>> {
    (keys.len() <= KEYS_MAX).then(|| {
        let mut keys: Vec<Pk> = keys.iter().collect();
        keys.sort_unstable();
        keys
    })
}
