//! Collections and their fields.

use crate::{
    Category, DataType, Failure, FieldId, FunctionId, Value,
    limits::{MAX_JSON_BYTES, MAX_VARCHAR_LENGTH},
};

/// Name of the dynamic field: a hidden JSON field for keys that the schema does not declare.
pub const DYNAMIC_FIELD: &str = "$meta";
/// The type parameter that gives a field an analyzer.
pub const ENABLE_ANALYZER: &str = "enable_analyzer";
/// The type parameter with the definition of a field's only analyzer.
pub const ANALYZER_PARAMS: &str = "analyzer_params";
/// Id of the first user field.
pub const FIRST_USER_FIELD: FieldId = FieldId(100);
/// Id of the first function of a collection.
pub const FIRST_FUNCTION: FunctionId = FunctionId(100);
/// Id of the column of a segment that holds the rows' timestamps.
pub const TIMESTAMP_FIELD: FieldId = FieldId(1);
/// Name of the column of a segment that holds the rows' timestamps.
pub const TIMESTAMP_COLUMN: &str = "$ts";
/// Memory planning assumes that an array of vectors has at most this many bytes.
const VECTOR_ARRAY_BYTES: u64 = 2 << 20;
/// Memory planning assumes that a `Text` value has at most this many bytes. With the real limit,
/// reads would fetch one row at a time.
const TEXT_BYTES_PLANNED: u64 = 2 << 20;

/// A field of a collection, or of one of its structs.
#[derive(Clone, Debug, PartialEq)]
pub struct FieldSchema {
    /// Unique within the collection, never reused.
    pub id: FieldId,
    /// Unique within the collection. A field of a struct is named by [`struct_field_name`].
    pub name: String,
    /// The struct that the field belongs to, if any. Such a field is an array with one value per
    /// element of the array of structs.
    pub parent: Option<FieldId>,
    /// Free text.
    pub description: String,
    /// Type of the field's column. Clients may know the field by another: see [`Self::declared_type`].
    pub data_type: DataType,
    /// Dimensions: present iff the field, or its element, is a dense vector.
    pub dim: Option<u32>,
    /// Maximum length of the text, in bytes: present iff the field, or its element, is `VarChar`.
    pub max_length: Option<u32>,
    /// Maximum elements of an array: present iff `data_type` is `Array`.
    pub max_capacity: Option<u32>,
    /// Whether this is the primary key.
    pub is_primary: bool,
    /// Whether the server generates the primary key.
    pub auto_id: bool,
    /// Whether rows are assigned to partitions by the hash of this field.
    pub is_partition_key: bool,
    /// Whether merges divide rows into segments by ranges of this field.
    pub is_clustering_key: bool,
    /// Whether the value may be null.
    pub nullable: bool,
    /// The value of rows that are written without one: microseconds for a `Timestamptz`, WKT for a
    /// `Geometry`.
    pub default: Option<Value>,
    /// Whether this is [`DYNAMIC_FIELD`].
    pub is_dynamic: bool,
    /// The type parameters as the client sent them, for describing the collection.
    pub type_params: Vec<(String, String)>,
}

impl FieldSchema {
    /// A field of this type with no other properties. The caller adds dimensions and limits where the
    /// type needs them.
    #[must_use]
    pub fn plain(id: FieldId, name: &str, data_type: DataType) -> Self {
        Self {
            id,
            name: name.to_owned(),
            parent: None,
            description: String::new(),
            data_type,
            dim: None,
            max_length: None,
            max_capacity: None,
            is_primary: false,
            auto_id: false,
            is_partition_key: false,
            is_clustering_key: false,
            nullable: false,
            default: None,
            is_dynamic: false,
            type_params: Vec::new(),
        }
    }

    /// The dynamic field. A row that is written without undeclared keys has `{}`.
    #[must_use]
    pub fn dynamic(id: FieldId) -> Self {
        Self {
            nullable: true,
            default: Some(Value::Str("{}".to_owned())),
            is_dynamic: true,
            ..Self::plain(id, DYNAMIC_FIELD, DataType::Json)
        }
    }

    /// Returns the field's name without the name of its struct.
    #[must_use]
    pub fn short_name(&self) -> &str {
        split_struct_field_name(&self.name).map_or(&self.name, |(_, short)| short)
    }

    /// Returns the top-level key of the field in a row: its struct's name if it has one, otherwise
    /// its own.
    #[must_use]
    pub fn top_name(&self) -> &str {
        split_struct_field_name(&self.name).map_or(&self.name, |(parent, _)| parent)
    }

    /// Maximum bytes of a text that a client may write now. That is less than `max_length` after the limit was
    /// lowered, because `max_length` goes on covering the stored rows.
    #[must_use]
    pub fn length_limit(&self) -> Option<u32> {
        let stored = self.max_length.filter(|_| self.data_type != DataType::Text);
        let param = self.type_param("max_length");
        stored
            .min(param.and_then(|value| value.parse().ok()))
            .or(self.max_length)
    }

    /// The value of a type parameter.
    #[must_use]
    pub fn type_param(&self, key: &str) -> Option<&str> {
        let found = self.type_params.iter().find(|(name, _)| name == key);
        found.map(|(_, value)| value.as_str())
    }

    /// Sets a type parameter, or removes it.
    pub fn set_type_param(&mut self, key: &str, value: Option<String>) {
        self.type_params.retain(|(name, _)| name != key);
        self.type_params
            .extend(value.map(|value| (key.to_owned(), value)));
    }

    /// A field that holds one element of this array, for code that treats elements like rows.
    #[must_use]
    pub fn element(&self) -> Self {
        let data_type = self.data_type.element_or_self().clone();
        Self {
            dim: self.dim,
            max_length: self.max_length,
            ..Self::plain(self.id, &self.name, data_type)
        }
    }

    /// Whether the field's texts are split into terms, for full-text search and text matches.
    #[must_use]
    pub fn enables_analyzer(&self) -> bool {
        self.is_on(ENABLE_ANALYZER)
    }

    /// Whether filters can look for terms in the field's texts.
    #[must_use]
    pub fn enables_match(&self) -> bool {
        self.is_on("enable_match")
    }

    fn is_on(&self, param: &str) -> bool {
        let mut params = self.type_params.iter();
        params.any(|(key, value)| key == param && value.trim().eq_ignore_ascii_case("true"))
    }

    /// Maximum size of a value in bytes, as far as it matters for planning: arrays, geometries and
    /// sparse vectors are hardly ever as large as their limits allow, and count as the largest `VarChar`.
    /// Arrays of vectors count as up to 2 MiB, and so does a `Text`. A rounded vector counts with 32 bits.
    #[must_use]
    pub fn value_bytes_max(&self) -> u64 {
        if let Some(kind) = self.data_type.element().and_then(DataType::vector) {
            let each = kind.bytes(self.dim.unwrap_or(0)).unwrap_or(0) as u64;
            return VECTOR_ARRAY_BYTES.min(each * u64::from(self.max_capacity.unwrap_or(1)));
        }
        match self.data_type.category() {
            Category::Bool | Category::Integer | Category::Floating | Category::Timestamp => 8,
            Category::Text if self.data_type == DataType::Text => TEXT_BYTES_PLANNED,
            Category::Geometry => MAX_VARCHAR_LENGTH.into(),
            Category::Text => self.max_length.unwrap_or(MAX_VARCHAR_LENGTH).into(),
            Category::Json => MAX_JSON_BYTES as u64,
            Category::Array | Category::Vector => {
                self.declared_vector_bytes()
                    .unwrap_or(MAX_VARCHAR_LENGTH as usize) as u64
            }
        }
    }

    /// Bytes of a stored value, if this is a dense vector.
    #[must_use]
    pub fn vector_bytes(&self) -> Option<usize> {
        self.data_type.vector()?.bytes(self.dim.unwrap_or(0))
    }
}

/// An array of structs. It has no column: each of its fields is an array among the fields of the
/// collection. In a row they all have the same length, or are all null.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StructSchema {
    /// Unique among the ids of the collection's fields and structs.
    pub id: FieldId,
    /// Unique among fields and structs.
    pub name: String,
    /// Free text.
    pub description: String,
    /// Whether a row may have null in place of the array. The struct's fields have the same flag.
    pub nullable: bool,
    /// The type parameters as the client sent them.
    pub type_params: Vec<(String, String)>,
}

/// The name of a field of a struct: `parent[child]`.
#[must_use]
pub fn struct_field_name(parent: &str, child: &str) -> String {
    format!("{parent}[{child}]")
}

/// The two parts of a name that has the form of a [`struct_field_name`].
#[must_use]
pub fn split_struct_field_name(name: &str) -> Option<(&str, &str)> {
    name.strip_suffix(']')?.split_once('[')
}

/// What a function of a collection computes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FunctionKind {
    /// The terms of a text, and how often each occurs, for searches by the BM25 metric. The input is
    /// a text with an analyzer, the output a sparse vector, which clients cannot read.
    Bm25,
    /// The vector that a model gives a text. The input is a text, the output a float vector. Only a
    /// proxy computes it, because it calls the model server.
    TextEmbedding,
    /// The MinHash signature of a text, for searches by the MHJACCARD metric. The input is a text,
    /// the output a binary vector.
    MinHash,
}

impl FunctionKind {
    /// Whether the output depends on the row alone. Any node can then compute it, also for rows
    /// that are older than the function. Such a function is added and dropped together with its
    /// output field.
    #[must_use]
    pub fn is_local(self) -> bool {
        match self {
            Self::Bm25 | Self::MinHash => true,
            Self::TextEmbedding => false,
        }
    }
}

impl std::fmt::Display for FunctionKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Bm25 => "BM25",
            Self::TextEmbedding => "TextEmbedding",
            Self::MinHash => "MinHash",
        })
    }
}

/// A function that the server applies to each row that is written: it computes one field from
/// another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FunctionSchema {
    /// Unique within the collection.
    pub id: FunctionId,
    /// Unique within the collection.
    pub name: String,
    /// Free text.
    pub description: String,
    /// What the function computes.
    pub kind: FunctionKind,
    /// The field that the function reads.
    pub input: FieldId,
    /// The field that the function fills. Clients cannot write it.
    pub output: FieldId,
    /// The parameters as the client sent them.
    pub params: Vec<(String, String)>,
}

/// The schema of a collection.
#[derive(Clone, Debug, PartialEq)]
pub struct CollectionSchema {
    /// Free text.
    pub description: String,
    /// All fields in declaration order, those of structs included. The dynamic field, if there is
    /// one, is last.
    pub fields: Vec<FieldSchema>,
    /// The arrays of structs, in declaration order.
    pub structs: Vec<StructSchema>,
    /// The functions that fill some of the fields, in declaration order.
    pub functions: Vec<FunctionSchema>,
    /// Whether rows may have keys that the schema does not declare.
    pub enable_dynamic_field: bool,
    /// Rises with every change of the fields.
    pub version: i32,
}

impl CollectionSchema {
    /// The field that a client means by this name. The stored key of namespaces is never found.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&FieldSchema> {
        self.stored_field(name).filter(|f| !f.is_stored_key())
    }

    /// The field of this name, which may be the stored key of namespaces.
    #[must_use]
    pub fn stored_field(&self, name: &str) -> Option<&FieldSchema> {
        self.fields.iter().find(|f| f.name == name)
    }

    /// The field of this id.
    #[must_use]
    pub fn field_by_id(&self, id: FieldId) -> Option<&FieldSchema> {
        self.fields.iter().find(|f| f.id == id)
    }

    /// The struct of this name.
    #[must_use]
    pub fn struct_named(&self, name: &str) -> Option<&StructSchema> {
        self.structs.iter().find(|s| s.name == name)
    }

    /// The struct of this id.
    #[must_use]
    pub fn struct_by_id(&self, id: FieldId) -> Option<&StructSchema> {
        self.structs.iter().find(|s| s.id == id)
    }

    /// The fields of a struct, in declaration order. There is at least one.
    pub fn fields_of(&self, parent: FieldId) -> impl Iterator<Item = &FieldSchema> + Clone {
        self.fields.iter().filter(move |f| f.parent == Some(parent))
    }

    /// The field of this name, or all fields of the struct of this name. Empty if there is neither.
    #[must_use]
    pub fn fields_named(&self, name: &str) -> Vec<&FieldSchema> {
        self.visible_fields()
            .filter(|f| f.name == name || f.top_name() == name)
            .collect()
    }

    /// The count that the limit on fields applies to: the structs, plus all fields except the
    /// dynamic field and the stored key.
    #[must_use]
    pub fn declared_count(&self) -> usize {
        let fields = self.fields.iter();
        let declared = fields.filter(|f| !f.is_dynamic && !f.is_stored_key());
        declared.count() + self.structs.len()
    }

    /// The primary key.
    ///
    /// # Panics
    /// If there is none. Schemas are checked when a collection is created, so that each has one.
    #[must_use]
    pub fn primary(&self) -> &FieldSchema {
        self.fields
            .iter()
            .find(|f| f.is_primary)
            .expect("a checked schema has a primary key")
    }

    /// The partition key, if the collection has one.
    #[must_use]
    pub fn partition_key(&self) -> Option<&FieldSchema> {
        self.fields.iter().find(|f| f.is_partition_key)
    }

    /// The dynamic field, if the collection has one.
    #[must_use]
    pub fn dynamic(&self) -> Option<&FieldSchema> {
        self.fields.iter().find(|f| f.is_dynamic)
    }

    /// The function that fills this field, if it is the output of one.
    #[must_use]
    pub fn function_of(&self, output: FieldId) -> Option<&FunctionSchema> {
        self.functions.iter().find(|f| f.output == output)
    }

    /// The BM25 function that fills this field, if it is the output of one.
    #[must_use]
    pub fn bm25_of(&self, output: FieldId) -> Option<&FunctionSchema> {
        self.functions_of(FunctionKind::Bm25)
            .find(|f| f.output == output)
    }

    /// The MinHash function that fills this field, if it is the output of one.
    #[must_use]
    pub fn minhash_of(&self, output: FieldId) -> Option<&FunctionSchema> {
        self.functions_of(FunctionKind::MinHash)
            .find(|f| f.output == output)
    }

    /// The [local](FunctionKind::is_local) functions, in declaration order.
    pub fn local_functions(&self) -> impl Iterator<Item = &FunctionSchema> {
        self.functions.iter().filter(|f| f.kind.is_local())
    }

    /// Whether a [local](FunctionKind::is_local) function fills this field.
    #[must_use]
    pub fn is_computed(&self, field: FieldId) -> bool {
        self.local_functions().any(|f| f.output == field)
    }

    /// Checks that the analyzer of one of the fields may be set, changed or removed.
    ///
    /// # Errors
    /// `InvalidArgument` if terms of the field are stored, or it is no `VarChar` with one analyzer.
    pub fn check_analyzer_alterable(&self, field: &FieldSchema) -> Result<(), Failure> {
        let name = &field.name;
        let has_several = field
            .type_params
            .iter()
            .any(|(key, _)| key == "multi_analyzer_params");
        let what = if !field.data_type.is_text() {
            format!("non-string field {name}")
        } else if field.enables_match() || self.local_functions().any(|f| f.input == field.id) {
            format!(
                "field {name} after text match is enabled or a BM25/MinHash function depends on it: its terms are stored, so add a new field"
            )
        } else if field.data_type == DataType::Text {
            format!("Text field {name}: its texts may be too long for another analyzer")
        } else if has_several {
            format!("field {name}, which has multi_analyzer_params: add a new field")
        } else {
            return Ok(());
        };
        Err(Failure::invalid(format!(
            "can not alter analyzer params for {what}"
        )))
    }

    /// The functions of a kind, in declaration order.
    pub fn functions_of(&self, kind: FunctionKind) -> impl Iterator<Item = &FunctionSchema> {
        self.functions.iter().filter(move |f| f.kind == kind)
    }

    /// The vector fields and the arrays of vectors, in declaration order.
    pub fn vectors(&self) -> impl Iterator<Item = &FieldSchema> {
        self.fields.iter().filter(|f| f.data_type.has_vectors())
    }
}
