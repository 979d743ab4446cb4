//! The settings of the generated code, by their names in the published crate.

use std::{io, path::Path};

use prost_types::FileDescriptorSet;
use tonic_build::CodeGenBuilder;

use crate::service::{Generator, SharedUnary};

/// What is generated, and how.
#[derive(Clone, Debug)]
pub struct Builder {
    clients: bool,
    servers: bool,
    transport: bool,
    codec: String,
    unary: Option<SharedUnary>,
    bytes: Vec<String>,
    extern_paths: Vec<(String, String)>,
}

/// Generates clients with `connect`, and servers.
#[must_use]
pub fn configure() -> Builder {
    Builder {
        clients: true,
        servers: true,
        transport: true,
        codec: "tonic_prost::ProstCodec".to_owned(),
        unary: None,
        bytes: Vec::new(),
        extern_paths: Vec::new(),
    }
}

impl Builder {
    /// Whether to generate clients.
    #[must_use]
    pub fn build_client(mut self, enable: bool) -> Self {
        self.clients = enable;
        self
    }

    /// Whether to generate servers.
    #[must_use]
    pub fn build_server(mut self, enable: bool) -> Self {
        self.servers = enable;
        self
    }

    /// Whether clients have `connect`.
    #[must_use]
    pub fn build_transport(mut self, enable: bool) -> Self {
        self.transport = enable;
        self
    }

    /// Sets the codec type, which is generic over the request and response types.
    #[must_use]
    pub fn codec_path(mut self, path: impl Into<String>) -> Self {
        self.codec = path.into();
        self
    }

    /// Makes unary calls go through `module`, which is `holdfast_proto::unary`, and decode their
    /// messages with the function `decode`. The published crate has no such setting.
    #[must_use]
    pub fn share_unary_code(mut self, module: &'static str, decode: &'static str) -> Self {
        self.unary = Some(SharedUnary { module, decode });
        self
    }

    /// Fields of type `bytes` at or below this path, such as `.` for all, become `Bytes` instead of `Vec<u8>`.
    #[must_use]
    pub fn bytes(mut self, path: impl Into<String>) -> Self {
        self.bytes.push(path.into());
        self
    }

    /// Uses an existing Rust type for a message, instead of generating one.
    #[must_use]
    pub fn extern_path(mut self, message: impl Into<String>, rust: impl Into<String>) -> Self {
        self.extern_paths.push((message.into(), rust.into()));
        self
    }

    /// Generates code for these files, and for what they import from `includes`.
    ///
    /// # Errors
    /// When a file is missing or invalid, or the code cannot be written.
    pub fn compile_protos(
        self,
        protos: &[impl AsRef<Path>],
        includes: &[impl AsRef<Path>],
    ) -> io::Result<()> {
        let files = protox::compile(protos, includes).map_err(io::Error::other)?;
        self.compile_fds(files)
    }

    /// Generates code for files that are parsed already.
    ///
    /// # Errors
    /// When the code cannot be written.
    pub fn compile_fds(self, files: FileDescriptorSet) -> io::Result<()> {
        let mut code = CodeGenBuilder::new();
        code.build_transport(self.transport);
        let mut config = prost_build::Config::new();
        for (message, rust) in self.extern_paths {
            config.extern_path(message, rust);
        }
        config
            .bytes(self.bytes)
            .service_generator(Box::new(Generator {
                clients: self.clients,
                servers: self.servers,
                codec: self.codec,
                unary: self.unary,
                code,
            }))
            .compile_fds(files)
    }
}
