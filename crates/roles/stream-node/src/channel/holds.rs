//! Keeps new rows out of a namespace while it is being dropped, so that the keys that are found are
//! those that it has at the position of the drop in the log. Other namespaces are not delayed.

use holdfast_types::{CollectionId, Namespace, PkList};
use tokio::sync::watch;

use super::{Channel, preparing::PreparedRecord};

/// Delays the writes of rows to one namespace for as long as this value lives.
pub(crate) struct Hold {
    _ends: watch::Sender<()>,
}

/// Waits for the end of a [`Hold`].
#[derive(Clone)]
pub(super) struct HoldEnd(watch::Receiver<()>);

impl HoldEnd {
    pub(super) async fn wait(mut self) {
        // Nothing is ever sent, so this returns when the sender is gone.
        drop(self.0.changed().await);
    }
}

/// The namespaces of a channel that are held.
#[derive(Default)]
pub(super) struct Holds(Vec<(CollectionId, Namespace, HoldEnd)>);

impl Holds {
    /// Whether any namespace is held.
    pub(super) fn is_any(&mut self) -> bool {
        self.0.retain(|(_, _, end)| end.0.has_changed().is_ok());
        !self.0.is_empty()
    }

    /// The hold that a record has to wait for, if any.
    pub(super) fn delaying(&mut self, prepared: &PreparedRecord) -> Option<HoldEnd> {
        if !self.is_any() {
            return None;
        }
        let collection = prepared.record.collection();
        let found = self.0.iter().find(|(held, namespace, _)| {
            let mut keys = prepared.keys.iter().flatten().flat_map(PkList::iter);
            *held == collection && keys.any(|key| namespace.contains(&key))
        });
        found.map(|(_, _, end)| end.clone())
    }
}

impl Channel {
    /// Holds a namespace, and waits until all earlier writes are applied or refused.
    pub(crate) async fn hold(&self, collection: CollectionId, namespace: &Namespace) -> Hold {
        let (ends, end) = watch::channel(());
        let issued = {
            let mut sequencer = self.lock_sequencer();
            let held = (collection, namespace.clone(), HoldEnd(end));
            sequencer.holds.0.push(held);
            sequencer.issued
        };
        let mut applied = self.applied.subscribe();
        // This can't fail: `self` holds the sender.
        drop(applied.wait_for(|applied| applied.sequence >= issued).await);
        Hold { _ends: ends }
    }
}
