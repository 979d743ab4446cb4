//! The fields and dynamic keys of a collection that the files have no column for.

use std::collections::{BTreeSet, HashSet};

use holdfast_types::{CollectionSchema, FieldSchema};

use crate::layout::Layout;

/// What the files say nothing about. The default is nothing: the files stand for whole rows.
#[derive(Clone, Default)]
pub(crate) struct Lacking {
    /// Fields and structs, without the primary key and the outputs of functions.
    pub(crate) fields: BTreeSet<String>,
    /// The dynamic keys that the files have, if they may lack others.
    own_keys: Option<HashSet<String>>,
}

impl Lacking {
    pub(crate) fn new(schema: &CollectionSchema, layout: &Layout) -> Self {
        let mut lacking = Self::default();
        for field in &schema.fields {
            let is_generated = field.is_primary || schema.function_of(field.id).is_some();
            if is_generated || layout.column_of(field.top_name()).is_some() {
                continue;
            }
            if field.is_dynamic {
                lacking.own_keys = Some(layout.dynamic_keys.iter().cloned().collect());
            } else {
                lacking.fields.insert(field.top_name().to_owned());
            }
        }
        lacking
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.fields.is_empty() && self.own_keys.is_none()
    }

    /// Names what the files lack, for a note.
    pub(crate) fn describe(&self) -> String {
        let keys = self.own_keys.as_ref().map(|_| "any other dynamic keys");
        Vec::from_iter(self.fields.iter().map(String::as_str).chain(keys)).join(", ")
    }

    pub(crate) fn has_field(&self, field: &FieldSchema) -> bool {
        self.fields.contains(field.top_name())
    }

    pub(crate) fn has_key(&self, key: &str) -> bool {
        self.own_keys.as_ref().is_some_and(|it| !it.contains(key))
    }

    /// A field that no row can be added without.
    pub(crate) fn required<'s>(&self, schema: &'s CollectionSchema) -> Option<&'s str> {
        let mut lacking = schema.fields.iter().filter(|it| self.has_field(it));
        let required = lacking.find(|it| !it.nullable && it.default.is_none());
        required.map(FieldSchema::top_name)
    }

    /// The schema to read the files with, in which they need none of these fields.
    pub(crate) fn optional_in(&self, schema: &CollectionSchema) -> CollectionSchema {
        let mut schema = schema.clone();
        for field in &mut schema.fields {
            field.nullable |= self.has_field(field);
        }
        for parent in &mut schema.structs {
            parent.nullable |= self.fields.contains(&parent.name);
        }
        schema
    }
}
