//! The calls declared in `proto/admin`, and how their declarations apply to a request.

use std::sync::LazyLock;

use holdfast_admission::audit::{Class, Names};
use holdfast_meta::check_no_secret;
use holdfast_proto::admin::{DECLARATIONS, Declaration, declaration};
use holdfast_types::Failure;
use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor,
    Value,
};
use serde_json::{Value as Json, json};

use super::{Encoded, json};

/// An administrative call declared in `proto/admin`, or one kind of request of such a call.
pub(crate) struct Call {
    pub(crate) declared: Declaration,
    /// The gRPC method path.
    pub(crate) path: String,
    pub(crate) method: MethodDescriptor,
    /// The field that requests of this kind have.
    pub(super) kind: Option<FieldDescriptor>,
    /// Paths of the request fields that the audit log records.
    recorded: Vec<String>,
}

/// All declared calls, each followed by an entry for each of its request kinds.
pub(crate) static CALLS: LazyLock<Vec<Call>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(DECLARATIONS).expect("the build has checked them");
    let mut calls = Vec::new();
    for service in pool.services() {
        for method in service.methods() {
            calls.extend(Call::new(&method, None));
            for field in method.input().fields() {
                calls.extend(Call::new(&method, Some(field)));
            }
        }
    }
    calls
});

/// The value of an option of `call.proto`, if it is set.
pub(super) fn option(options: &DynamicMessage, name: &str) -> Option<Value> {
    let found = options.extensions().find(|(it, _)| it.name() == name);
    found.map(|(_, value)| value.clone())
}

impl Call {
    fn new(method: &MethodDescriptor, kind: Option<FieldDescriptor>) -> Option<Self> {
        let call = option(&method.options(), "call")?;
        let mut declared: Declaration = call.as_message()?.transcode_to().ok()?;
        if let Some(field) = &kind {
            let own = option(&field.options(), "kind")?;
            (declared.route, declared.http) = Default::default();
            declared.merge(&*own.as_message()?.encode_to_vec()).ok()?;
        }
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let mut call = Self {
            declared,
            path,
            method: method.clone(),
            kind,
            recorded: Vec::new(),
        };
        add_paths("", &call.body(), &mut call.recorded);
        Some(call)
    }

    pub(super) fn name(&self) -> &str {
        &self.declared.name
    }

    pub(super) fn class(&self) -> Class {
        match self.declared.class() {
            declaration::Class::Definition => Class::Definition,
            declaration::Class::Access => Class::Access,
            declaration::Class::Read => Class::Read,
        }
    }

    /// Returns the field of `Task` that the call's JSON route takes as its body, if any. Such a
    /// route waits for the task's report.
    pub(super) fn task(&self) -> Option<&FieldDescriptor> {
        self.kind
            .as_ref()
            .filter(|_| !self.declared.route.is_empty())
    }

    /// Returns the request type of the call's JSON route.
    pub(super) fn body(&self) -> MessageDescriptor {
        let task = self.task().and_then(|it| it.kind().as_message().cloned());
        task.unwrap_or_else(|| self.method.input())
    }

    /// Returns the response type of the call's JSON route.
    pub(super) fn reply(&self) -> MessageDescriptor {
        let pool = self.method.parent_pool();
        let report = self
            .task()
            .and(pool.get_message_by_name("holdfast.admin.Report"));
        report.unwrap_or_else(|| self.method.output())
    }

    pub(super) fn decode(&self, request: Encoded, now_ms: u64) -> Result<DynamicMessage, Failure> {
        let input = self.method.input();
        let mut body = match request {
            Encoded::Protobuf(bytes) => {
                return DynamicMessage::decode(input, bytes)
                    .map_err(|error| Failure::invalid(error.to_string()));
            }
            Encoded::Json(text) if text.is_empty() => json!({}),
            Encoded::Json(text) => serde_json::from_slice(&text)
                .map_err(|error| Failure::invalid(format!("the body is not JSON: {error}")))?,
        };
        if let Some(field) = self.task() {
            body = json!({ field.name(): body });
        }
        json::read(&input, body, now_ms).map_err(Failure::invalid)
    }

    /// The declaration that applies to a request of this call.
    pub(super) fn kind_of(&'static self, request: &DynamicMessage) -> &'static Self {
        let mut kinds = CALLS.iter().filter(|it| it.path == self.path);
        let found = kinds.find(|it| it.kind.iter().any(|field| request.has_field(field)));
        found.unwrap_or(self)
    }

    /// Extracts what the audit log records about a request. The recorded database and collection
    /// are those that the call changes.
    pub(super) fn names(&'static self, request: &DynamicMessage) -> Names {
        let all = serde_json::to_value(json::Shown(request)).unwrap_or_default();
        let body = self.task().map_or(&all, |field| &all[field.name()]);
        let mut subject = self.declared.subject.clone();
        let mut details = Vec::new();
        for path in &self.recorded {
            let mut text = match path.split('.').fold(body, |value, key| &value[key]) {
                Json::Null | Json::Bool(false) => String::new(),
                Json::Array(list) if list.is_empty() => String::new(),
                Json::String(text) => text.clone(),
                other => other.to_string(),
            };
            if text.split('"').any(|url| check_no_secret(url).is_err()) {
                text = "a URL that may have a secret".to_owned();
            }
            subject = subject.replace(&format!("{{{path}}}"), &text);
            if !text.is_empty() {
                details.push((path.as_str(), text));
            }
        }
        let first = |keys: [&str; 2]| {
            let find = |key: &str| details.iter().find(|it| it.0.ends_with(key));
            keys.into_iter().find_map(find).map(|it| it.1.clone())
        };
        Names {
            database: first(["to_database", "database"]).unwrap_or_default(),
            collection: first(["to_collection", "collection"]).unwrap_or_default(),
            subject,
            details,
        }
    }
}

fn add_paths(prefix: &str, message: &MessageDescriptor, paths: &mut Vec<String>) {
    for field in message.fields() {
        let path = format!("{prefix}{}", json::key(&field));
        match field.kind() {
            _ if field.options().has_field_by_name("debug_redact") => {}
            Kind::Message(inner) if !field.is_list() => add_paths(&(path + "."), &inner, paths),
            _ if json::is_timestamp(&field) => paths.push(path + json::UTC),
            _ => paths.push(path),
        }
    }
}
