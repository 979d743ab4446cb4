//! Compiles proto/ with protox, a protobuf compiler in Rust, so that no other compiler has to be
//! installed.

#[path = "build/layouts.rs"]
mod layouts;

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fs,
    path::{Path, PathBuf},
};

use heck::ToShoutySnakeCase;
use prost::Message;
use prost_types::{
    DescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
    source_code_info::Location,
};

#[expect(clippy::disallowed_methods, reason = "Cargo sets these variables")]
fn main() -> Result<(), Box<dyn Error>> {
    let manifest_dir =
        PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").ok_or("no CARGO_MANIFEST_DIR")?);
    let out_dir = PathBuf::from(std::env::var_os("OUT_DIR").ok_or("no OUT_DIR")?);
    let root = manifest_dir.join("../../../proto");
    for (folder, descriptor) in [
        ("public", "public.bin"),
        ("admin", "admin.bin"),
        ("internal", "internal.bin"),
        ("persisted", "persisted.bin"),
    ] {
        let folder = root.join(folder);
        println!("cargo::rerun-if-changed={}", folder.display());
        let mut set = protox::compile(proto_files(&folder)?, [&folder])?;

        // Comments become the docs of the generated code. Reflection does not need them.
        let mut bare = set.clone();
        for file in &mut bare.file {
            file.source_code_info = None;
        }
        fs::write(out_dir.join(descriptor), bare.encode_to_vec())?;

        if descriptor == "public.bin" {
            replace_maps_by_lists(&mut set);
        }
        let tables = Path::new(descriptor).with_extension("layouts.rs");
        fs::write(out_dir.join(tables), layouts::of_services(&set))?;
        if descriptor == "admin.bin" {
            // `set` has lost the options of call.proto.
            let mut compiler = protox::Compiler::new([&folder])?;
            compiler
                .include_source_info(true)
                .open_files(proto_files(&folder)?)?;
            fs::write(
                out_dir.join("declarations.bin"),
                compiler.descriptor_pool().encode_to_vec(),
            )?;
            fs::write(out_dir.join("methods.rs"), take_admin_methods(&mut set))?;
        }
        if descriptor == "internal.bin" {
            prepare_calls_between_roles(&mut set);
        }
        // The server of the public API measures its requests before they are decoded.
        let (codec, decode) = match descriptor {
            "public.bin" => ("crate::codec::SizedCodec", "crate::codec::decode"),
            _ => ("crate::codec::BoundedCodec", "crate::codec::decode_bounded"),
        };
        tonic_prost_build::configure()
            .build_client(true)
            // The generated `connect` would collide with the RPC of that name in the public API.
            .build_transport(false)
            .codec_path(codec)
            .share_unary_code("crate::unary", decode)
            .bytes(".")
            .extern_path(
                ".milvus.proto.schema.FloatArray",
                "crate::milvus::schema::FloatArray",
            )
            .compile_fds(set)?;
    }
    Ok(())
}

fn proto_files(folder: &Path) -> Result<Vec<PathBuf>, Box<dyn Error>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_some_and(|e| e == "proto") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// Generates a constant for each declared admin call. The constants replace tonic's generated code,
/// except for services that sites or the change stream use.
fn take_admin_methods(set: &mut FileDescriptorSet) -> String {
    let mut text = String::new();
    for file in &mut set.file {
        if !file.dependency.iter().any(|name| name == "call.proto") {
            continue;
        }
        for service in &file.service {
            for method in &service.method {
                let path = format!("{}/{}", service.name(), method.name());
                let name = path.to_shouty_snake_case();
                let types = [method.input_type(), method.output_type()].join(", ");
                let types = types.replace(".holdfast.admin.", "super::");
                text += &format!(
                    "pub const {name}: Method<{types}> = Method {{ path: \"/holdfast.admin.{path}\", types: PhantomData }};\n"
                );
            }
        }
        let name = file.name().trim_end_matches(".proto");
        if !["changes", "cluster", "regions", "upgrade"].contains(&name) {
            file.service.clear();
        }
    }
    text
}

/// Leaves out the services that `holdfast-node-api` generates, and makes the nested messages in the
/// coordinator's calls plain fields, unless they are `optional`. One that is absent is read as empty.
fn prepare_calls_between_roles(set: &mut FileDescriptorSet) {
    for file in &mut set.file {
        if file.dependency.iter().any(|name| name == "options.proto") {
            file.service.clear();
        }
        if file.name() == "coordinator.proto" {
            for field in file.message_type.iter_mut().flat_map(|m| &mut m.field) {
                let is_single = field.label() == Label::Optional && field.oneof_index.is_none();
                if is_single && field.r#type() == Type::Message {
                    field.set_label(Label::Required);
                }
            }
        }
    }
}

/// In messages that a response can contain, turns maps with message values into lists of entries.
/// The bytes are the same, except for an empty value: prost leaves it out of a map, but Google's
/// protobuf writes it, and clients made with protobuf.js fail without it.
fn replace_maps_by_lists(set: &mut FileDescriptorSet) {
    let response_messages = response_messages(set);
    for file in &mut set.file {
        let package = format!(".{}", file.package());
        let mut entries = Vec::new();
        for (message, at) in file.message_type.iter_mut().zip(0..) {
            // In a descriptor, 4 is the field number of messages, 3 of nested messages, and 2 of
            // fields.
            replace_maps_in_message(
                &package,
                message,
                &[4, at],
                &response_messages,
                &mut entries,
            );
        }
        // prost expects a source location for each message and each of its fields.
        let source = file.source_code_info.get_or_insert_default();
        source
            .location
            .extend(entries.into_iter().map(|path| Location {
                path,
                ..Location::default()
            }));
    }
}

fn replace_maps_in_message(
    scope: &str,
    message: &mut DescriptorProto,
    path: &[i32],
    response_messages: &BTreeSet<String>,
    entries: &mut Vec<Vec<i32>>,
) {
    let name = format!("{scope}.{}", message.name());
    let has_message = message.field.iter().any(|f| f.r#type() == Type::Message);
    if let Some(options) = &mut message.options
        && options.map_entry()
        && has_message
        && response_messages.contains(&name)
    {
        options.map_entry = None;
        entries.push(path.to_vec());
        entries.extend([0, 1].map(|field| [path, &[2, field]].concat()));
    }
    for (nested, at) in message.nested_type.iter_mut().zip(0..) {
        let path = [path, &[3, at]].concat();
        replace_maps_in_message(&name, nested, &path, response_messages, entries);
    }
}

/// The full names of all messages that a response can contain.
fn response_messages(set: &FileDescriptorSet) -> BTreeSet<String> {
    let mut field_types = BTreeMap::new();
    for file in &set.file {
        for message in &file.message_type {
            collect_field_types(&format!(".{}", file.package()), message, &mut field_types);
        }
    }
    let services = set.file.iter().flat_map(|file| &file.service);
    let calls = services.flat_map(|service| &service.method);
    let mut waiting: Vec<&str> = calls.map(|call| call.output_type()).collect();
    let mut found = BTreeSet::new();
    while let Some(name) = waiting.pop() {
        if found.insert(name.to_owned()) {
            waiting.extend(field_types.get(name).into_iter().flatten());
        }
    }
    found
}

/// Records the types of a message's fields, and of those declared inside it.
fn collect_field_types<'s>(
    scope: &str,
    message: &'s DescriptorProto,
    field_types: &mut BTreeMap<String, Vec<&'s str>>,
) {
    let name = format!("{scope}.{}", message.name());
    for nested in &message.nested_type {
        collect_field_types(&name, nested, field_types);
    }
    let types = message.field.iter().filter_map(|f| f.type_name.as_deref());
    field_types.insert(name, types.collect());
}
