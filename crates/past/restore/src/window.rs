//! The recovery window: any moment of it can be restored.
//!
//! The state of a collection at a moment is its definition then, the manifests of a base before it,
//! and the archive from there on: a restart from an old state that stops at that moment.
//!
//! | module      | what it knows                                                   |
//! |-------------|-----------------------------------------------------------------|
//! | `options`   | the settings, and the windows that they allow                   |
//! | `recording` | when bases and changes are written, and their timestamps        |
//! | `retention` | what garbage collection has to keep, and what it may forget     |
//! | `trimmed`   | the moments that were given up early                            |
//! | `pending`   | the changes whose outcome is not known yet                      |
//! | `moments`   | the changes of a collection, and which moments are refused      |
//! | `times`     | which times name no single position of the log                  |
//! | `names`     | the catalog at a moment, and what a name means then             |
//! | `states`    | the rows of one collection, or of many, at a moment             |
//! | `replay`    | from a base through the archive to exported manifests           |
//! | `records`   | reads the archive of a channel up to a timestamp                |
//! | `dropped`   | dropped collections and databases                               |
//! | `partitions` | dropped partitions                                             |
//! | `newer_writes` | the keys that a restore of rows has to leave alone           |
//! | `lineage`   | the collections that had a name before a restore                |
//! | `followed`  | the history that a standby site has written                     |
//! | `restorable` | the first moment whose files and records are all there         |
//! | `events`    | what happened to a collection, and when                         |
//! | `deletes`   | the keys of one delete, and what became of them                 |
//! | `definitions` | the definitions that a collection had, for the change stream  |
//! | `updated_rows` | the whole rows after updates, for the change stream          |
//! | `channel_rows` | the rows of a channel, kept up to date from its log          |

mod channel_rows;
mod definitions;
mod deletes;
mod dropped;
mod events;
mod followed;
mod lineage;
mod moments;
mod names;
mod newer_writes;
mod options;
mod partitions;
mod pending;
mod recording;
mod records;
mod replay;
mod restorable;
mod retention;
mod states;
mod times;
mod trimmed;
mod updated_rows;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use holdfast_index::GraphBuilder;
use holdfast_meta::{Catalog, Channels, CollectionMeta};
use holdfast_node_api::StreamNode;
use holdfast_runtime::{Clock, Hlc, MemoryBudget};
use holdfast_storage::{
    Store,
    history::{Entry, History},
};
use holdfast_types::{CollectionId, Timestamp};
use holdfast_wal::Wal;
use parking_lot::Mutex;

use self::{moments::Past, recording::Written, times::Watch};
use crate::{Components, Options, components::Shared, exports::Exports, pinning::Pinning};

pub(crate) use holdfast_meta::property::WINDOW;

pub(crate) use self::options::NO_WINDOW;
pub(crate) use self::states::{concerns_one, left_out_because};
pub(crate) use self::{
    dropped::last_write,
    newer_writes::{NewerWrites, Start},
    partitions::has_partition,
    retention::{Retained, Retention},
};
pub use self::{
    options::RecoveryOptions,
    trimmed::{DEAD_ROWS_MARGIN, Trimmed},
};
pub(crate) use holdfast_meta::are_related;

/// Number of history objects that are read concurrently.
const READS: usize = 16;

/// Writes the history, and reads collections as they were at a moment of it.
pub struct Window {
    recovery: RecoveryOptions,
    /// How long merges keep dead rows, and so how far back a collection can show its own past.
    dead_rows_retention: Duration,
    catalog: Arc<Catalog>,
    store: Arc<Store>,
    wal: Arc<dyn Wal>,
    streams: Arc<dyn StreamNode>,
    budget: Arc<MemoryBudget>,
    graph_builder: GraphBuilder,
    hlc: Arc<Hlc>,
    clock: Arc<dyn Clock>,
    channels: Channels,
    pinning: Arc<Pinning>,
    exports: Arc<Exports>,
    pub(crate) history: History,

    /// Held while a base is read and gets its timestamp, and while a change is recorded.
    written: tokio::sync::Mutex<Written>,
    /// See [`Self::pending_changes`].
    changing: Mutex<Vec<(CollectionId, Timestamp)>>,
    /// The dropped collections in the history.
    dropped: Mutex<HashMap<CollectionId, Retained>>,
    /// The last listing for a change stream, whose readers ask often.
    listed: Mutex<Option<Arc<Past>>>,
    /// The first bases of the restored collections that need no more completing, because no later
    /// base lacks them.
    completed: tokio::sync::Mutex<BTreeSet<Entry>>,
    watch: Mutex<Watch>,
    followers: updated_rows::Followers,
    trimmed: Mutex<Trimmed>,
    was_trimmed: tokio::sync::Notify,
}

impl Window {
    pub(crate) fn new(options: &Options, parts: &Components, shared: &Shared) -> Self {
        Self {
            recovery: parts.recovery.clone(),
            dead_rows_retention: options.dead_rows_retention,
            catalog: Arc::clone(&parts.catalog),
            store: Arc::clone(&parts.store),
            wal: Arc::clone(&parts.wal),
            streams: Arc::clone(&parts.streams),
            budget: Arc::clone(&parts.budget),
            graph_builder: parts.graph_builder,
            hlc: Arc::clone(&parts.hlc),
            clock: Arc::clone(&parts.clock),
            channels: parts.channels.clone(),
            pinning: Arc::clone(&shared.pinning),
            exports: Arc::clone(&shared.exports),
            followers: updated_rows::Followers::default(),
            history: History::new(Arc::clone(&parts.manifests)),
            written: tokio::sync::Mutex::default(),
            changing: Mutex::default(),
            dropped: Mutex::default(),
            listed: Mutex::default(),
            completed: tokio::sync::Mutex::default(),
            watch: Mutex::default(),
            trimmed: Mutex::default(),
            was_trimmed: tokio::sync::Notify::new(),
        }
    }

    /// The window of a collection.
    pub(crate) fn window_of(&self, meta: &CollectionMeta) -> Duration {
        let own = meta.properties.get(WINDOW);
        self.recovery.window_for(own.map(String::as_str))
    }

    /// Where a window of this length begins now.
    pub fn start_of_window(&self, window: Duration) -> Timestamp {
        Timestamp::from_unix_ms(self.clock.unix_ms_ago(window))
    }
}
