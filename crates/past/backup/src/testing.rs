//! Local folders as backup locations, for tests.

use std::{path::Path, sync::Arc};

use holdfast_types::Failure;
use object_store::{ObjectStore, local::LocalFileSystem};

use crate::OpenLocation;

/// Opens any local folder as a backup location, by its path.
#[derive(Clone, Copy, Debug, Default)]
pub struct Folders;

impl OpenLocation for Folders {
    fn existing(&self, location: &str) -> Result<Arc<dyn ObjectStore>, Failure> {
        let files = LocalFileSystem::new_with_prefix(Path::new(location));
        let files = files.map_err(|e| Failure::invalid(e.to_string()))?;
        Ok(Arc::new(files.with_automatic_cleanup(true)))
    }

    fn for_backups(&self, location: &str) -> Result<Arc<dyn ObjectStore>, Failure> {
        std::fs::create_dir_all(location).map_err(|e| Failure::invalid(e.to_string()))?;
        self.existing(location)
    }
}
