//! Records the memory that the fields of messages take, as tables for `src/decoded_size.rs`.

use std::{collections::BTreeMap, fmt::Write};

use heck::{ToSnakeCase, ToUpperCamelCase};
use prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
};

/// `bytes` fields that contain an encoded message, which the server also decodes.
const EMBEDDED: [(&str, &str); 4] = [
    (
        ".milvus.proto.milvus.CreateCollectionRequest.schema",
        ".milvus.proto.schema.CollectionSchema",
    ),
    (
        ".milvus.proto.milvus.AddCollectionFieldRequest.schema",
        ".milvus.proto.schema.FieldSchema",
    ),
    (
        ".milvus.proto.milvus.SearchRequest.placeholder_group",
        ".milvus.proto.common.PlaceholderGroup",
    ),
    (
        ".milvus.proto.milvus.SubSearchRequest.placeholder_group",
        ".milvus.proto.common.PlaceholderGroup",
    ),
];

/// Texts that may be as long as a message: values of rows, and filters. Their readers account for
/// that memory. Every other text is a name or a setting.
const BULK: [&str; 6] = [
    ".milvus.proto.schema.StringArray.data",
    ".milvus.proto.milvus.SearchRequest.dsl",
    ".milvus.proto.milvus.QueryRequest.expr",
    ".milvus.proto.milvus.DeleteRequest.expr",
    ".milvus.proto.milvus.UpdateRequest.filter",
    ".milvus.proto.milvus.FieldChange.json_value",
];

/// A message as it is declared, and the path of its generated type.
struct Message<'s> {
    declared: &'s DescriptorProto,
    path: String,
}

/// The layout tables being built. A message is numbered when it is first referred to.
struct Tables<'s> {
    messages: BTreeMap<String, Message<'s>>,
    numbers: BTreeMap<String, usize>,
    waiting: Vec<String>,
}

/// Generates the Rust source of the layout tables for all requests and responses of the services in
/// `set`.
pub(crate) fn of_services(set: &FileDescriptorSet) -> String {
    let mut tables = Tables {
        messages: BTreeMap::new(),
        numbers: BTreeMap::new(),
        waiting: Vec::new(),
    };
    for file in &set.file {
        // `milvus.proto.common` is in `milvus::common`, `holdfast.internal.node` in `internal::node`.
        let module = file.package().replace("milvus.proto", "milvus");
        let module = module.trim_start_matches("holdfast.").replace('.', "::");
        for message in &file.message_type {
            let scope = format!(".{}", file.package());
            tables.declare(&scope, &format!("crate::{module}"), message);
        }
    }
    let mut requests = BTreeMap::new();
    for file in &set.file {
        for service in &file.service {
            for call in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), call.name());
                requests.insert(path, tables.number(call.input_type()));
                tables.number(call.output_type());
            }
        }
    }
    let sent = tables.waiting.len();
    let mut rows = String::new();
    let mut most = 0;
    let mut at = 0;
    while let Some(name) = tables.waiting.get(at).cloned() {
        let fields = tables.fields(&name);
        most = most.max(fields.len());
        let _ = writeln!(rows, "    // {}\n    &[{}],", &name[1..], fields.concat());
        at += 1;
    }
    let mut text = format!(
        "const _: () = assert!({most} <= FIELDS_MAX);\npub(super) static MESSAGES: &[&[Field]] = &[\n{rows}];\n"
    );
    let declared: Vec<(&str, Vec<i32>)> = tables
        .waiting
        .iter()
        .map(|name| {
            let message = tables.messages[name].declared;
            (
                message.name(),
                message
                    .field
                    .iter()
                    .map(FieldDescriptorProto::number)
                    .collect(),
            )
        })
        .collect();
    text.push_str("pub(super) static DECLARED: &[(&str, &[u32])] = &[\n");
    for (name, numbers) in declared {
        let _ = writeln!(text, "    ({name:?}, &{numbers:?}),");
    }
    text.push_str("];\n");
    for (number, name) in tables.waiting[..sent].iter().enumerate() {
        let path = &tables.messages[name].path;
        let _ = writeln!(
            text,
            "impl Measured for {path} {{\n    const TYPE: MessageType = MessageType {{ messages: MESSAGES, declared: DECLARED, number: {number} }};\n}}"
        );
    }
    let requests: Vec<_> = requests.into_iter().collect();
    let _ = writeln!(
        text,
        "pub(super) static REQUESTS: &[(&str, usize)] = &{requests:#?};"
    );
    text
}

impl<'s> Tables<'s> {
    fn declare(&mut self, scope: &str, module: &str, declared: &'s DescriptorProto) {
        let name = format!("{scope}.{}", declared.name());
        let inside = format!("{module}::{}", declared.name().to_snake_case());
        for nested in &declared.nested_type {
            self.declare(&name, &inside, nested);
        }
        let path = format!("{module}::{}", declared.name().to_upper_camel_case());
        self.messages.insert(name, Message { declared, path });
    }

    fn number(&mut self, name: &str) -> usize {
        if let Some(number) = self.numbers.get(name) {
            return *number;
        }
        let number = self.waiting.len();
        self.numbers.insert(name.to_owned(), number);
        self.waiting.push(name.to_owned());
        number
    }

    /// The fields of a message that take memory outside it.
    fn fields(&mut self, message: &str) -> Vec<String> {
        let declared = self.messages[message].declared;
        let mut fields = Vec::new();
        for field in &declared.field {
            let holder = self.holder(message, field);
            let value = self.value(message, field);
            let is_plain = matches!(&*value, "Varint" | "Fixed(4)" | "Fixed(8)" | "Bytes");
            if holder == "Inline" && is_plain {
                continue;
            }
            let number = field.number();
            fields.push(format!(
                "\n        Field {{ number: {number}, holder: {holder}, value: {value} }},"
            ));
        }
        fields
    }

    fn holder(&self, message: &str, field: &FieldDescriptorProto) -> String {
        let is_repeated = field.label() == Label::Repeated;
        if let Some(entry) = self.map_entry(field) {
            let [key, value] = [0, 1].map(|at| self.rust_type(&entry.field[at]));
            format!("Table(size_of::<({key}, {value})>())")
        } else if is_repeated {
            format!("List(size_of::<{}>())", self.rust_type(field))
        } else if field.r#type() == Type::Message && self.contains(field.type_name(), message) {
            format!("Boxed(size_of::<{}>())", self.rust_type(field))
        } else {
            "Inline".to_owned()
        }
    }

    fn value(&mut self, message: &str, field: &FieldDescriptorProto) -> String {
        match field.r#type() {
            Type::String if BULK.contains(&&*format!("{message}.{}", field.name())) => {
                "Text".to_owned()
            }
            Type::String => "Setting".to_owned(),
            Type::Message | Type::Group => format!("Message({})", self.number(field.type_name())),
            Type::Bytes => {
                let name = format!("{message}.{}", field.name());
                match EMBEDDED.iter().find(|(field, _)| *field == name) {
                    Some((_, inside)) => format!("Embedded({})", self.number(inside)),
                    None => "Bytes".to_owned(),
                }
            }
            Type::Fixed32 | Type::Sfixed32 | Type::Float => "Fixed(4)".to_owned(),
            Type::Fixed64 | Type::Sfixed64 | Type::Double => "Fixed(8)".to_owned(),
            Type::Bool
            | Type::Enum
            | Type::Int32
            | Type::Int64
            | Type::Uint32
            | Type::Uint64
            | Type::Sint32
            | Type::Sint64 => "Varint".to_owned(),
        }
    }

    /// The message of the entries if the field is a map.
    fn map_entry(&self, field: &FieldDescriptorProto) -> Option<&'s DescriptorProto> {
        let declared = self.messages.get(field.type_name())?.declared;
        let is_entry = declared.options.as_ref()?.map_entry();
        is_entry.then_some(declared)
    }

    /// Returns a Rust type that has the same size as one value of the field.
    fn rust_type(&self, field: &FieldDescriptorProto) -> &str {
        match field.r#type() {
            Type::Bool => "bool",
            Type::String => "String",
            Type::Bytes => "bytes::Bytes",
            Type::Message | Type::Group => &self.messages[field.type_name()].path,
            Type::Enum
            | Type::Int32
            | Type::Uint32
            | Type::Sint32
            | Type::Fixed32
            | Type::Sfixed32
            | Type::Float => "u32",
            Type::Int64
            | Type::Uint64
            | Type::Sint64
            | Type::Fixed64
            | Type::Sfixed64
            | Type::Double => "u64",
        }
    }

    /// Whether a message can contain another one, or itself, without a list between them. prost puts
    /// such fields on the heap.
    fn contains(&self, outer: &str, inner: &str) -> bool {
        let mut found = vec![outer];
        let mut at = 0;
        while let Some(name) = found.get(at).copied() {
            if name == inner {
                return true;
            }
            let fields = &self.messages[name].declared.field;
            let single = fields.iter().filter(|f| f.label() != Label::Repeated);
            for field in single.filter(|f| f.r#type() == Type::Message) {
                if !found.contains(&field.type_name()) {
                    found.push(field.type_name());
                }
            }
            at += 1;
        }
        false
    }
}
