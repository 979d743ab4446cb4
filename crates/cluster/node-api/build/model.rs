//! Reads the services in proto/internal and their `options.proto` options into a model of Rust
//! names and types.

use std::{error::Error, fs, path::Path};

use heck::ToSnakeCase;
use protox::prost_reflect::{
    DynamicMessage, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor,
    ServiceDescriptor, Value,
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

pub(crate) struct Service {
    pub(crate) name: String,
    /// The service's name, qualified with its protobuf package.
    pub(crate) full_name: String,
    pub(crate) docs: String,
    pub(crate) extends: Option<String>,
    /// The nearest supertrait that is not a service.
    pub(crate) plain_supertrait: Option<String>,
    pub(crate) methods: Vec<Method>,
    inherited: Vec<Method>,
    /// The names of the messages in the service's proto file.
    pub(crate) messages: Vec<String>,
}

pub(crate) struct Method {
    /// The method's gRPC name.
    pub(crate) rpc: String,
    /// The method's name in the Rust trait.
    pub(crate) name: String,
    /// The path of the type that stands for the call.
    pub(crate) call: String,
    pub(crate) docs: String,
    /// A variant of `Idempotency`.
    pub(crate) idempotency: &'static str,
    /// Whether the whole method is skipped when a request that has already taken effect is
    /// repeated.
    pub(crate) runs_once: bool,
    pub(crate) request: Shape,
    pub(crate) answer: Shape,
}

/// How a method's arguments, or its result, are packed into a single value.
pub(crate) struct Shape {
    /// The generated message that is sent.
    pub(crate) message: String,
    pub(crate) rust_type: String,
    /// A pattern that destructures the packed value into the variables in `values`. It is also the
    /// expression that builds the value.
    pub(crate) pattern: String,
    /// The name and type of each value, as in the method's signature.
    values: Vec<(String, String)>,
}

/// The services in the files that import `options.proto`.
pub(crate) fn read(folder: &Path) -> Result<Vec<Service>> {
    let files = fs::read_dir(folder)?.map(|entry| Ok(entry?.path()));
    let mut files = files.collect::<Result<Vec<_>>>()?;
    files.retain(|path| path.extension().is_some_and(|e| e == "proto"));
    files.sort();
    let mut compiler = protox::Compiler::new([folder])?;
    compiler.include_source_info(true).open_files(files)?;
    let pool = compiler.descriptor_pool();
    let services = pool.services().filter(|service| {
        let file = service.parent_file();
        let mut imports = file.dependencies();
        imports.any(|import| import.name() == "options.proto")
    });
    services.map(|found| Service::read(&found)).collect()
}

impl Service {
    fn read(service: &ServiceDescriptor) -> Result<Self> {
        let extends = text_option(&service.options(), "extends");
        let mut services = service.parent_pool().services();
        let (inherited, plain_supertrait) =
            match services.find(|s| Some(s.name()) == extends.as_deref()) {
                Some(parent) => {
                    let mut parent = Self::read(&parent)?;
                    parent.inherited.append(&mut parent.methods);
                    (parent.inherited, parent.plain_supertrait)
                }
                None => (Vec::new(), extends.clone()),
            };
        let file = service.parent_file();
        let methods = service.methods().map(|method| Method::read(&method));
        Ok(Self {
            name: service.name().to_owned(),
            full_name: service.full_name().to_owned(),
            docs: docs(&file, service.path()),
            extends,
            plain_supertrait,
            methods: methods.collect::<Result<_>>()?,
            inherited,
            messages: file.messages().map(|m| m.name().to_owned()).collect(),
        })
    }

    /// Returns the service's own methods, and those of the services that it extends.
    pub(crate) fn all_methods(&self) -> impl Iterator<Item = &Method> {
        self.methods.iter().chain(&self.inherited)
    }
}

impl Method {
    fn read(method: &MethodDescriptor) -> Result<Self> {
        let rpc = method.name();
        let options = method.options();
        let level = options.get_field_by_name("idempotency_level");
        let once = text_option(&options, "once");
        let idempotency = match level.and_then(|level| level.as_enum_number()) {
            Some(1) => "NoSideEffects",
            Some(2) => "Idempotent",
            _ if once.is_some() => "ByRequestId",
            _ => "NotIdempotent",
        };
        let signature = text_option(&options, "signature").unwrap_or_default();
        let (arguments, result) = signature.split_once("->").unwrap_or((&signature, ""));
        let request = match arguments.trim_matches(['(', ')', ' ']) {
            "" => Shape::generated(&method.input(), "request")?,
            arguments => Shape::declared(&method.input(), arguments)?,
        };
        let answer = match result.trim() {
            "" => Shape::generated(&method.output(), "answer")?,
            result => Shape::declared(&method.output(), &format!("answer: {result}"))?,
        };
        if answer.values.len() > 1 {
            return Err(format!("{rpc}: an answer that is spread must have one field").into());
        }
        Ok(Self {
            rpc: rpc.to_owned(),
            name: rpc.to_snake_case(),
            call: format!("{}::{rpc}", method.parent_service().name().to_snake_case()),
            docs: docs(&method.parent_file(), method.path()),
            idempotency,
            runs_once: once.as_deref() == Some("call"),
            request,
            answer,
        })
    }

    pub(crate) fn signature(&self) -> String {
        let arguments = join(&self.request.values, |name, ty| format!("{name}: {ty}"));
        let result = self
            .answer
            .values
            .first()
            .map_or("()".to_owned(), |(_, ty)| owned(ty));
        format!(
            "async fn {}(&self, {arguments}) -> Result<{result}, Failure>",
            self.name
        )
    }
}

impl Shape {
    /// Builds a shape of domain types from a list like `shards: Shards, at: Timestamp`. Several
    /// values are packed as a tuple.
    fn declared(message: &MessageDescriptor, list: &str) -> Result<Self> {
        let value = |text: &str| {
            let (name, ty) = text
                .split_once(": ")
                .ok_or(format!("no `name: Type`: {text}"))?;
            Ok((name.to_owned(), ty.to_owned()))
        };
        let values = list.split(", ").map(value).collect::<Result<Vec<_>>>()?;
        let tuple = |list: String| match values.len() {
            1 => list,
            _ => format!("({list})"),
        };
        Ok(Self {
            message: format!("pb::{}", message.name()),
            rust_type: tuple(join(&values, |_, ty| owned(ty))),
            pattern: tuple(join(&values, |name, _| name.to_owned())),
            values,
        })
    }

    /// Builds a shape from a generated message: no value for `Done`, one value per field if the
    /// message is spread, and otherwise the whole message as `name`.
    fn generated(message: &MessageDescriptor, name: &str) -> Result<Self> {
        let path = format!("pb::{}", message.name());
        let as_is = format!("AsIs<{path}>");
        let (rust_type, pattern, values) = if message.name() == "Done" {
            ("()".to_owned(), "()".to_owned(), Vec::new())
        } else if option(&message.options(), "spread") == Some(Value::Bool(true)) {
            let fields = message
                .fields()
                .map(|f| Ok((f.name().to_owned(), argument_type(&f)?)));
            let values = fields.collect::<Result<Vec<_>>>()?;
            let names = join(&values, |name, _| name.to_owned());
            (as_is, format!("AsIs({path} {{ {names} }})"), values)
        } else {
            (
                as_is,
                format!("AsIs({name})"),
                vec![(name.to_owned(), format!("&{path}"))],
            )
        };
        Ok(Self {
            message: path,
            rust_type,
            pattern,
            values,
        })
    }

    /// Statements that replace borrowed arguments by copies.
    pub(crate) fn owned_values(&self) -> String {
        let copy = |(name, ty): &(String, String)| match ty.as_str() {
            "Option<&str>" => format!("let {name} = {name}.map(str::to_owned);"),
            _ if ty.starts_with('&') => format!("let {name} = {name}.to_owned();"),
            _ => String::new(),
        };
        self.values.iter().map(copy).collect()
    }

    /// The variables of the pattern as arguments of the method.
    pub(crate) fn passed_values(&self) -> String {
        join(&self.values, |name, ty| match ty {
            "Option<&str>" => format!("{name}.as_deref()"),
            _ if ty.starts_with('&') => format!("&{name}"),
            _ => name.to_owned(),
        })
    }

    /// Returns the name of the single variable in the pattern of a call's result.
    pub(crate) fn only_value(&self) -> &str {
        self.values.first().map_or("()", |(name, _)| name)
    }
}

/// Returns the Rust type of a message field that is passed as a separate argument.
fn argument_type(field: &FieldDescriptor) -> Result<String> {
    let unsupported = || {
        format!(
            "{}: a field of this kind can't be spread",
            field.full_name()
        )
    };
    let (ty, borrowed) = match field.kind() {
        Kind::Bool => ("bool".to_owned(), None),
        Kind::Uint32 => ("u32".to_owned(), None),
        Kind::Int64 | Kind::Sint64 => ("i64".to_owned(), None),
        Kind::Uint64 | Kind::Fixed64 => ("u64".to_owned(), None),
        Kind::String => ("String".to_owned(), Some("&str".to_owned())),
        Kind::Message(m) => (
            format!("pb::{}", m.name()),
            Some(format!("&pb::{}", m.name())),
        ),
        _ => return Err(unsupported().into()),
    };
    let is_optional = field.field_descriptor_proto().proto3_optional();
    Ok(match (field.containing_oneof(), is_optional) {
        (Some(_), false) => return Err(unsupported().into()),
        (_, true) if ty == "String" => "Option<&str>".to_owned(),
        (_, true) => format!("Option<{ty}>"),
        _ if field.is_list() => format!("&[{ty}]"),
        _ => borrowed.unwrap_or(ty),
    })
}

/// Returns the owned counterpart of an argument type that may be a reference.
fn owned(ty: &str) -> String {
    match ty
        .strip_prefix("&[")
        .and_then(|list| list.strip_suffix(']'))
    {
        Some(element) => format!("Vec<{element}>"),
        None => ty.replace("&str", "String").replace('&', ""),
    }
}

fn join(values: &[(String, String)], text: impl Fn(&str, &str) -> String) -> String {
    let texts: Vec<String> = values.iter().map(|(name, ty)| text(name, ty)).collect();
    texts.join(", ")
}

/// The value of an option from `options.proto`, if it is set.
fn option(options: &DynamicMessage, name: &str) -> Option<Value> {
    let mut set = options.extensions();
    set.find(|(extension, _)| extension.name() == name)
        .map(|(_, value)| value.clone())
}

fn text_option(options: &DynamicMessage, name: &str) -> Option<String> {
    option(options, name)?.as_str().map(str::to_owned)
}

/// The comment above a declaration, as a doc comment.
fn docs(file: &FileDescriptor, path: &[i32]) -> String {
    let source = file.file_descriptor_proto().source_code_info.iter();
    let mut locations = source.flat_map(|source| &source.location);
    let comment = locations
        .find(|at| at.path == path)
        .map_or("", |at| at.leading_comments());
    comment.lines().map(|line| format!("///{line}\n")).collect()
}
