//! Bulk imports.

use holdfast_proto::persisted::catalog as pb;
use holdfast_types::CollectionId;

use super::{InvalidField, Stored, positive};
use crate::{
    catalog::imports::{Import, ImportFile, ImportState},
    envelope::Version,
};

impl Stored for Import {
    type Wire = pb::Import;

    fn to_wire(&self) -> pb::Import {
        let Self {
            id,
            database,
            collection_name,
            partition,
            collection,
            files,
            state,
            percent,
            rows,
            keys,
            created_ms,
            ended_ms,
            deadline_ms,
            separator,
            null_key,
            starts,
        } = self;
        let (state, reason) = match state {
            ImportState::Pending => (pb::ImportState::Pending, ""),
            ImportState::Checking => (pb::ImportState::Checking, ""),
            ImportState::Writing => (pb::ImportState::Writing, ""),
            ImportState::Completed => (pb::ImportState::Completed, ""),
            ImportState::Failed(reason) => (pb::ImportState::Failed, reason.as_str()),
        };
        pb::Import {
            id: *id,
            database: database.clone(),
            collection_name: collection_name.clone(),
            partition: partition.clone(),
            collection: collection.0,
            files: files.iter().map(file_to_wire).collect(),
            state: state.into(),
            reason: reason.to_owned(),
            percent: *percent,
            rows: *rows,
            keys: keys.clone(),
            created_ms: *created_ms,
            ended_ms: ended_ms.unwrap_or(0),
            deadline_ms: deadline_ms.unwrap_or(0),
            separator: (*separator).into(),
            null_key: null_key.clone(),
            starts: *starts,
        }
    }

    fn version(&self) -> Version {
        match self.null_key.is_empty() {
            true => Version::V1,
            false => Version::V3,
        }
    }

    fn from_wire(wire: pb::Import) -> Result<Self, InvalidField> {
        let pb::Import {
            id,
            database,
            collection_name,
            partition,
            collection,
            files,
            state,
            reason,
            percent,
            rows,
            keys,
            created_ms,
            ended_ms,
            deadline_ms,
            separator,
            null_key,
            starts,
        } = wire;
        let state = match pb::ImportState::try_from(state) {
            Ok(pb::ImportState::Pending) => ImportState::Pending,
            Ok(pb::ImportState::Checking) => ImportState::Checking,
            Ok(pb::ImportState::Writing) => ImportState::Writing,
            Ok(pb::ImportState::Completed) => ImportState::Completed,
            Ok(pb::ImportState::Failed) => ImportState::Failed(reason),
            Ok(pb::ImportState::Unset) | Err(_) => {
                return Err(InvalidField::new(
                    "state",
                    format!("{state} is not a state"),
                ));
            }
        };
        Ok(Self {
            id: positive("id", id)?,
            database,
            collection_name,
            partition,
            collection: CollectionId(positive("collection", collection)?),
            files: files.into_iter().map(file_from_wire).collect(),
            state,
            percent,
            rows,
            keys,
            created_ms,
            ended_ms: (ended_ms > 0).then_some(ended_ms),
            deadline_ms: (deadline_ms > 0).then_some(deadline_ms),
            separator: u8::try_from(separator).map_err(|_| {
                InvalidField::new("separator", format!("{separator} is not a character"))
            })?,
            null_key,
            starts,
        })
    }
}

fn file_to_wire(file: &ImportFile) -> pb::ImportFile {
    let ImportFile {
        name,
        version,
        bytes,
        rows,
        has_keys,
    } = file;
    pb::ImportFile {
        name: name.clone(),
        version: version.clone(),
        bytes: *bytes,
        rows: *rows,
        has_keys: *has_keys,
    }
}

fn file_from_wire(file: pb::ImportFile) -> ImportFile {
    let pb::ImportFile {
        name,
        version,
        bytes,
        rows,
        has_keys,
    } = file;
    ImportFile {
        name,
        version,
        bytes,
        rows,
        has_keys,
    }
}
