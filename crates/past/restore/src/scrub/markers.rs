//! Verifies the objects by which a process knows its store. Only a start reads them, so without this
//! their loss would show when the server does not come back.

use holdfast_storage::StorageError;
use holdfast_types::{Code, Coded, Failure};

use super::{Pass, pass::Target};

/// How a process knows a store that is separate from its metadata.
#[derive(Clone)]
pub struct Markers {
    /// The name of the object that must exist.
    pub object: String,
    /// The id of the cluster that must own the store.
    pub cluster: String,
}

impl Pass<'_> {
    /// Must run after the other parts, because it repairs only a store that they have found intact.
    pub(super) async fn scrub_markers(&self, target: &Target) -> Result<(), Failure> {
        let markers = self.parts.as_deref().and_then(|it| it.markers.as_ref());
        let Some(Markers { object, cluster }) = markers else {
            return Ok(());
        };
        if !target.store.has_marker(object).await? {
            // An empty mount point lacks the marker too, and must not get one.
            let is_intact = !self.known.has_other_than(object);
            let repairs = self.request.repairs && !self.request.only_live && is_intact;
            if repairs {
                target.store.put_marker(object).await?;
            }
            let problem = format!("object {object} is missing, and no process starts without it");
            let repair = repairs.then(|| "written again".to_owned());
            self.note_other(target, object.clone(), problem, repair)
                .await;
            return Ok(());
        }
        match target.store.claim(cluster).await {
            Err(error) if is_refusal(&error) => {
                let problem = format!(
                    "no process starts on this store: {error}. Unless another cluster uses it, delete the object `cluster`, and scrub again"
                );
                self.note_other(target, "cluster".to_owned(), problem, None)
                    .await;
                Ok(())
            }
            claimed => Ok(claimed?),
        }
    }
}

fn is_refusal(error: &StorageError) -> bool {
    matches!(error, StorageError::WrongCluster { .. }) || error.code() == Code::Corrupt
}
