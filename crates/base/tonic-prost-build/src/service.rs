//! Tells tonic about the services that prost has found.

use proc_macro2::TokenStream;
use tonic_build::CodeGenBuilder;

/// Writes the clients and servers of services.
pub(crate) struct Generator {
    pub(crate) clients: bool,
    pub(crate) servers: bool,
    /// The path of the codec's type.
    pub(crate) codec: String,
    pub(crate) unary: Option<SharedUnary>,
    pub(crate) code: CodeGenBuilder,
}

/// The paths of the code that all unary calls share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SharedUnary {
    pub(crate) module: &'static str,
    pub(crate) decode: &'static str,
}

impl Generator {
    fn codec_of(&self, call: &prost_build::Method) -> String {
        match self.unary {
            Some(unary) if !call.client_streaming && !call.server_streaming => {
                format!("{}::AnyCodec", unary.module)
            }
            _ => self.codec.clone(),
        }
    }

    /// Renders the code, and redirects unary calls to the shared module by text replacement,
    /// because tonic has no hook for it. If tonic changes the two replaced expressions, the
    /// generated code does not compile.
    fn text(&self, code: &TokenStream) -> String {
        let text = code.to_string();
        let Some(SharedUnary { module, decode }) = self.unary else {
            return text;
        };
        let request = format!("req.map({module}::Outgoing::new)");
        let call = format!("{module}::call(&mut self.inner, {request}, path, codec, {decode})");
        let serve = format!("grpc.unary({module}::Handler::new(method, {decode}), req)");
        text.replace("self . inner . unary (req , path , codec)", &call)
            .replace("grpc . unary (method , req)", &serve)
    }
}

impl prost_build::ServiceGenerator for Generator {
    fn generate(&mut self, mut service: prost_build::Service, module: &mut String) {
        let calls = std::mem::take(&mut service.methods);
        let calls = calls.into_iter().map(|call| Call {
            codec: self.codec_of(&call),
            call,
        });
        let service = Service {
            calls: calls.collect(),
            service,
        };
        // Both are written into modules of their own, next to the messages.
        if self.clients {
            *module += &self.text(&self.code.generate_client(&service, "super"));
        }
        if self.servers {
            *module += &self.text(&self.code.generate_server(&service, "super"));
        }
    }
}

/// A service whose calls are in `calls`.
struct Service {
    service: prost_build::Service,
    calls: Vec<Call>,
}

impl tonic_build::Service for Service {
    type Comment = String;
    type Method = Call;

    fn name(&self) -> &str {
        &self.service.name
    }

    fn package(&self) -> &str {
        &self.service.package
    }

    fn identifier(&self) -> &str {
        &self.service.proto_name
    }

    fn methods(&self) -> &[Call] {
        &self.calls
    }

    fn comment(&self) -> &[String] {
        &self.service.comments.leading
    }
}

struct Call {
    call: prost_build::Method,
    codec: String,
}

impl tonic_build::Method for Call {
    type Comment = String;

    fn name(&self) -> &str {
        &self.call.name
    }

    fn identifier(&self) -> &str {
        &self.call.proto_name
    }

    fn codec_path(&self) -> &str {
        &self.codec
    }

    fn client_streaming(&self) -> bool {
        self.call.client_streaming
    }

    fn server_streaming(&self) -> bool {
        self.call.server_streaming
    }

    fn comment(&self) -> &[String] {
        &self.call.comments.leading
    }

    fn deprecated(&self) -> bool {
        self.call.options.deprecated()
    }

    fn request_response_name(&self, messages: &str, _: bool) -> (TokenStream, TokenStream) {
        let call = &self.call;
        (
            path(messages, &call.input_type, &call.input_proto_type),
            path(messages, &call.output_type, &call.output_proto_type),
        )
    }
}

/// The path of a message, as seen from the module of a client or server.
///
/// prost writes it as seen from the module `messages`, and the types of `google.protobuf` so that they are valid anywhere.
fn path(messages: &str, rust_type: &str, proto_type: &str) -> TokenStream {
    let path = if proto_type.starts_with(".google.protobuf.") {
        rust_type.to_owned()
    } else {
        format!("{messages}::{rust_type}")
    };
    path.parse().expect("prost writes paths of Rust")
}
