//! The timestamps that a recorder gives to changes.

use super::*;
use crate::{ChangeRecorder, DefinitionChange};

struct Recorder {
    has_history: bool,
}

#[async_trait::async_trait]
impl ChangeRecorder for Recorder {
    async fn record(&self, changes: &[DefinitionChange]) -> Result<Option<Timestamp>, Failure> {
        Ok(self.has_history.then(|| self.date(changes)))
    }

    fn date(&self, _: &[DefinitionChange]) -> Timestamp {
        at(9)
    }
}

#[tokio::test]
async fn a_move_is_dated_by_the_recorder_and_not_by_its_request() {
    for has_history in [true, false] {
        let catalog = fresh().await;

        catalog.create_database("d", vec![], at(2)).await.unwrap();
        let before = catalog
            .create_collection(DB, &new("c"), at(2))
            .await
            .unwrap();
        let recorder: Arc<dyn ChangeRecorder> = Arc::new(Recorder { has_history });
        catalog.set_recorder(Arc::downgrade(&recorder));
        catalog
            .rename_collection(DB, "c", "d", "c", at(3))
            .await
            .unwrap();
        let snapshot = catalog.snapshot();
        let moved = snapshot.resolve("d", "c").unwrap();
        assert_eq!((moved.updated, moved.redefined), (at(9), before.redefined));
    }
}
