//! What applications do, and the faults that must lose nothing.

mod access;
mod collections;
pub(crate) mod faults;
mod jobs;
mod loading;
mod namespaces;
mod reads;
mod schemas;
mod searches;
mod writes;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{
    CallError, Client, Context, Invariant, Operation,
    model::{Item, Outcome, Table, View, WriteId},
    now,
};

pub(crate) const OPERATIONS: &[&[Operation]] = &[
    writes::OPERATIONS,
    reads::OPERATIONS,
    searches::OPERATIONS,
    namespaces::OPERATIONS,
    collections::OPERATIONS,
    schemas::OPERATIONS,
    loading::OPERATIONS,
    jobs::OPERATIONS,
    access::OPERATIONS,
    faults::OPERATIONS,
];

/// The system counts as healthy this long after a fault.
const RECOVERY_TIME: Duration = Duration::from_secs(10);
/// Milvus's code for a collection that does not exist.
const NOT_FOUND: i32 = 100;

/// What clients remember during a run.
#[derive(Default)]
pub(crate) struct State {
    /// The writes of rows that each process has acknowledged.
    acknowledged: RefCell<BTreeMap<(String, usize), BTreeSet<WriteId>>>,
    /// Whether a resource group may hold a node. A second group could take the last node.
    has_resource_group: Cell<bool>,
    /// The last write to each collection, with its timestamp.
    sessions: RefCell<BTreeMap<usize, (WriteId, u64)>>,
}

impl Context {
    /// Whether a single site has been healthy since `time`, so that its time limits apply.
    fn is_healthy_since(&self, time: Duration) -> bool {
        !self.layout.has_regions()
            && self
                .history
                .is_calm_since(time.saturating_sub(RECOVERY_TIME))
    }

    /// What a read of definitions must see. Another proxy has a change within a second.
    fn definition_view(&self, began: Duration) -> View {
        if !self.layout.has_regions() && !self.layout.has_cluster() {
            View::strong(began, now())
        } else if self.is_healthy_since(began) {
            View::between(began.saturating_sub(Duration::from_secs(1)), now())
        } else {
            View::between(Duration::ZERO, now())
        }
    }

    /// The numbers of the added fields that a collection certainly has.
    fn fields(&self, table: &Table) -> Vec<i64> {
        self.existing(table, |item| {
            if let Item::Field(number) = item {
                Some(*number)
            } else {
                None
            }
        })
    }

    /// The numbers of the partitions that a collection certainly has.
    fn partitions(&self, table: &Table) -> Vec<i64> {
        self.existing(table, |item| {
            if let Item::Partition(number) = item {
                Some(*number)
            } else {
                None
            }
        })
    }

    fn existing(&self, table: &Table, number: fn(&Item) -> Option<i64>) -> Vec<i64> {
        let view = View::between(now(), now());
        let exists = |item: &Item| {
            !self
                .model
                .possible(Some(table), item, &view)
                .contains(&None)
        };
        let items = self.model.items(Some(table));
        items
            .iter()
            .filter_map(|item| number(item).filter(|_| exists(item)))
            .collect()
    }
}

impl Client {
    /// Tells the model how a change has ended.
    fn end<T>(&self, write: WriteId, result: Result<T, CallError>) -> Result<T, CallError> {
        let ended = self.cx.model.end(write, Outcome::of(&result));
        self.cx.verify(Invariant::Durability, ended);
        result
    }

    fn note(&self, what: impl std::fmt::Display) {
        self.cx.note(format_args!("{what} at {}", self.node.name));
    }
}
