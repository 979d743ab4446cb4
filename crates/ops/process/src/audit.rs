//! Opens and closes the audit log of this process.

use std::sync::Arc;

use anyhow::Context;
use holdfast_admission::audit::{
    AuditLog, Sink,
    file::{AuditFile, Options},
};
use holdfast_runtime::SystemClock;

/// The audit log, if the settings name a file for it.
pub struct Audit(Option<Arc<AuditFile>>);

impl Audit {
    /// Opens the file. `node` is the name of this process.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn open(options: &Options, node: &str) -> anyhow::Result<Self> {
        let opened = AuditFile::open(options, node, Arc::new(SystemClock::new()));
        let opened = opened.with_context(|| format!("audit: file: {}", options.file.display()));
        opened.map(Self)
    }

    /// Where calls are recorded.
    pub fn log(&self) -> AuditLog {
        self.0.as_ref().map_or_else(AuditLog::default, |file| {
            AuditLog::to(Arc::clone(file) as Arc<dyn Sink>)
        })
    }

    /// Writes the last lines. Later calls are not recorded.
    pub async fn close(&self) {
        if let Some(file) = &self.0 {
            file.close().await;
        }
    }
}
