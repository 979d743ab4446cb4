//! The files that may be imported, by the settings.

use std::{fmt, sync::Arc};

use holdfast_types::{Code, Failure};

use crate::{Options, Place, Source, place::failure};

/// Opens the place that the settings name. It may block.
type OpenPlace = dyn Fn() -> Result<Place, Failure> + Send + Sync;

/// The files that may be imported.
#[derive(Clone)]
pub struct Files {
    options: Options,
    open: Arc<OpenPlace>,
}

impl fmt::Debug for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.options.fmt(f)
    }
}

/// By default, no files may be imported.
impl Default for Files {
    fn default() -> Self {
        let nowhere = || Err(Failure::internal("no place was set"));
        Self::new(Options::default(), nowhere)
    }
}

impl Files {
    /// Allows imports from the location that `open` returns. `open` is called for each file, and
    /// never if no location is configured.
    pub fn new(
        options: Options,
        open: impl Fn() -> Result<Place, Failure> + Send + Sync + 'static,
    ) -> Self {
        Self {
            options,
            open: Arc::new(open),
        }
    }

    /// The settings.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Opens a file by the name that a client gave, for a collection of this database. It may block.
    ///
    /// # Errors
    /// `Unsupported` if the settings name no place, `InvalidArgument` for a file that is elsewhere,
    /// missing or too large, `Unavailable` if the place can't be reached.
    pub fn open(&self, database: &str, name: &str) -> Result<Source, Failure> {
        if self.options.location.is_empty() {
            return Err(Failure::new(
                Code::Unsupported,
                "this server imports no files: its operator has to name their place in import.location",
            ));
        }
        let within = self.options.by_database.then_some(database);
        let source = (self.open)()?.open(name, within)?;
        let bytes_max = self.options.file_bytes_max;
        if source.bytes() > bytes_max {
            return Err(Failure::invalid(format!(
                "file {name}: it has {} bytes, more than the {bytes_max} of import.file_bytes_max: divide it",
                source.bytes()
            )));
        }
        Ok(source.unpacking_to(bytes_max))
    }

    /// Reads a small text file from anywhere in the import location, regardless of database. May
    /// block.
    ///
    /// # Errors
    /// As [`Self::open`]; and the file is not UTF-8, or has more than `bytes_max`.
    pub fn read_text(&self, name: &str, bytes_max: u64) -> Result<String, Failure> {
        if self.options.location.is_empty() {
            return Err(Failure::new(
                Code::Unsupported,
                "this server reads no files: its operator has to name their place in import.location",
            ));
        }
        let source = (self.open)()?.open(name, None)?;
        let bytes = source.bytes();
        if bytes > bytes_max {
            return Err(Failure::invalid(format!(
                "file {name}: it has {bytes} bytes, and at most {bytes_max} are allowed"
            )));
        }
        let content = source.read_at(0, bytes as usize);
        let content = content.map_err(|error| failure(name, &error))?;
        String::from_utf8(content.into())
            .map_err(|error| Failure::invalid(format!("file {name}: it is not UTF-8: {error}")))
    }
}
