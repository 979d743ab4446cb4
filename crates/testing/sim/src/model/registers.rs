//! Decides which values a read may return, from the times at which calls began and ended.
//!
//! Everything that the model knows is a register: a row, a field of a schema, an alias, a grant. A
//! write that a read must see hides the writes that certainly came before it. Any other write that
//! had begun may be what the read returns. What a read did return narrows down later ones. No
//! timestamp of a server is used.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The end time of something that has not ended.
const NEVER: Duration = Duration::MAX;

/// The name of a register.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    /// The row with this key. Its value is the serial number of the write that produced the row.
    Row(i64),
    /// The field that partial upserts change, in the row with this key.
    Note(i64),
    /// An added field, by its number.
    Field(i64),
    /// A partition, by its number.
    Partition(i64),
    /// Any other definition.
    Named(String),
}

/// The value of a register. `None` means that the row or definition does not exist.
pub type Value = Option<i64>;

/// The values that each register may have. Registers that are not listed have no value.
pub type Contents = BTreeMap<Item, BTreeSet<Value>>;

/// How a call ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The call has taken effect.
    Acknowledged,
    /// The call never takes effect.
    Rejected,
    /// The call takes effect once at any time, or never.
    Unknown,
}

/// Identifies a call that changes registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId(usize);

/// Identifies a period whose writes may be lost.
#[derive(Clone, Copy, Debug)]
pub struct LossId(usize);

/// What a read has to see.
#[derive(Clone, Debug)]
pub struct View {
    /// The read sees all writes that had taken effect by this time.
    pub from: Duration,
    /// The read sees no write that began after this time.
    pub to: Duration,
    /// Further writes that the read must see.
    pub including: BTreeSet<WriteId>,
    /// Whether later Strong reads must see what this read saw.
    pub is_binding: bool,
    /// Whether the read may see a write without earlier ones that took effect after `from`.
    pub may_have_gap: bool,
}

impl View {
    /// The state at some moment between two times.
    pub fn between(from: Duration, to: Duration) -> Self {
        Self {
            from,
            to,
            including: BTreeSet::new(),
            is_binding: false,
            may_have_gap: false,
        }
    }

    /// A linearizable read.
    pub fn strong(began: Duration, ended: Duration) -> Self {
        Self {
            is_binding: true,
            ..Self::between(began, ended)
        }
    }
}

struct Write {
    began: Duration,
    ended: Duration,
    outcome: Outcome,
    was_seen: bool,
    /// Whether a salvage may apply the write again, over later writes.
    may_repeat: bool,
}

/// What one write does to one register.
#[derive(Clone)]
struct Version {
    write: WriteId,
    values: BTreeSet<Value>,
    /// When a read first returned this version.
    seen: Duration,
    /// Concurrent writes that reads have shown to be later.
    followed_by: BTreeSet<WriteId>,
}

impl Version {
    fn new(write: WriteId, values: BTreeSet<Value>) -> Self {
        Self {
            write,
            values,
            seen: NEVER,
            followed_by: BTreeSet::new(),
        }
    }
}

/// The registers of one collection, or those of no collection.
struct Scope {
    items: BTreeMap<Item, Vec<Version>>,
    /// The history of every register that no write has named.
    others: Vec<Version>,
}

impl Scope {
    fn versions(&self, item: &Item) -> &[Version] {
        self.items.get(item).unwrap_or(&self.others)
    }

    fn versions_mut(&mut self, item: Item) -> &mut Vec<Version> {
        self.items
            .entry(item)
            .or_insert_with(|| self.others.clone())
    }
}

/// All registers and the writes to them.
#[derive(Default)]
pub(super) struct Registers {
    writes: Vec<Write>,
    scopes: Vec<Scope>,
    losses: Vec<Option<(Duration, Duration)>>,
}

impl Registers {
    /// Adds a scope that has always had these contents.
    pub(super) fn add_scope(&mut self, contents: Contents) -> usize {
        let write = self.begin(Duration::ZERO);
        self.writes[write.0].ended = Duration::ZERO;
        self.writes[write.0].outcome = Outcome::Acknowledged;
        self.scopes.push(Scope {
            items: BTreeMap::new(),
            others: Vec::new(),
        });
        self.replace(write, self.scopes.len() - 1, contents);
        self.scopes.len() - 1
    }

    pub(super) fn begin(&mut self, now: Duration) -> WriteId {
        self.writes.push(Write {
            began: now,
            ended: NEVER,
            outcome: Outcome::Unknown,
            was_seen: false,
            may_repeat: false,
        });
        WriteId(self.writes.len() - 1)
    }

    pub(super) fn set(&mut self, write: WriteId, scope: usize, item: Item, value: Value) {
        self.scopes[scope]
            .versions_mut(item)
            .push(Version::new(write, [value].into()));
    }

    /// Sets all registers of a scope.
    pub(super) fn replace(&mut self, write: WriteId, scope: usize, mut contents: Contents) {
        let scope = &mut self.scopes[scope];
        for item in contents.keys() {
            scope.versions_mut(item.clone());
        }
        for (item, versions) in &mut scope.items {
            let values = contents.remove(item).unwrap_or_else(|| [None].into());
            versions.push(Version::new(write, values));
        }
        scope.others.push(Version::new(write, [None].into()));
    }

    /// Deletes all rows of a scope, also those that later calls write before it takes effect.
    pub(super) fn truncate(&mut self, write: WriteId, scope: usize) {
        let scope = &mut self.scopes[scope];
        let rows = scope
            .items
            .iter_mut()
            .filter(|(item, _)| matches!(item, Item::Row(_) | Item::Note(_)));
        for versions in rows
            .map(|(_, versions)| versions)
            .chain([&mut scope.others])
        {
            versions.push(Version::new(write, [None].into()));
        }
    }

    pub(super) fn end(
        &mut self,
        id: WriteId,
        outcome: Outcome,
        now: Duration,
    ) -> Result<(), String> {
        let write = &mut self.writes[id.0];
        write.outcome = outcome;
        if outcome == Outcome::Acknowledged {
            write.ended = now;
        }
        if outcome == Outcome::Rejected && write.was_seen {
            return Err(format!(
                "the write of {:.3?} was rejected after a read had seen it",
                write.began
            ));
        }
        Ok(())
    }

    pub(super) fn permit_loss(&mut self, since: Duration) -> LossId {
        self.losses.push(Some((since, NEVER)));
        LossId(self.losses.len() - 1)
    }

    pub(super) fn end_loss(&mut self, loss: LossId, now: Duration) {
        if let Some((_, until)) = &mut self.losses[loss.0] {
            *until = now;
        }
    }

    pub(super) fn revoke_loss(&mut self, loss: LossId) {
        self.losses[loss.0] = None;
    }

    pub(super) fn period_of(&mut self, loss: LossId) -> &mut Option<(Duration, Duration)> {
        &mut self.losses[loss.0]
    }

    pub(super) fn is_settled(&self, scope: usize, item: &Item, time: Duration) -> bool {
        let mut writes = self.scopes[scope]
            .versions(item)
            .iter()
            .map(|version| &self.writes[version.write.0]);
        writes.all(|write| write.outcome == Outcome::Rejected || write.ended <= time)
    }

    pub(super) fn permit_repeats(&mut self) {
        for at in 0..self.writes.len() {
            self.writes[at].may_repeat |= self.may_be_lost(WriteId(at));
        }
    }

    pub(super) fn began(&self, write: WriteId) -> Duration {
        self.writes[write.0].began
    }

    pub(super) fn may_be_lost(&self, write: WriteId) -> bool {
        let write = &self.writes[write.0];
        !write.ended.is_zero() && self.has_loss(write.began, write.ended)
    }

    /// Whether a salvage may have written a register, or the one that it began as a copy of.
    pub(super) fn may_be_salvaged(&self, scope: usize, item: &Item) -> bool {
        let versions = self.scopes[scope].versions(item);
        let is_copy = versions[0].values.iter().any(Option::is_some);
        is_copy || versions.iter().any(|it| self.may_be_lost(it.write))
    }

    pub(super) fn has_loss(&self, from: Duration, to: Duration) -> bool {
        self.losses
            .iter()
            .flatten()
            .any(|(since, until)| to >= *since && from <= *until)
    }

    pub(super) fn items(&self, scope: usize) -> impl Iterator<Item = &Item> {
        self.scopes[scope].items.keys()
    }

    pub(super) fn possible(&self, scope: usize, item: &Item, view: &View) -> BTreeSet<Value> {
        let candidates = self.candidates(self.scopes[scope].versions(item), view);
        candidates
            .into_iter()
            .flat_map(|version| &version.values)
            .copied()
            .collect()
    }

    /// Checks what a read has returned. Returns the write that it saw, if only one fits.
    pub(super) fn observe(
        &mut self,
        scope: usize,
        item: &Item,
        value: Value,
        view: &View,
    ) -> Result<Option<WriteId>, String> {
        let candidates = self.candidates(self.scopes[scope].versions(item), view);
        let mut fitting = candidates
            .iter()
            .filter(|version| version.values.contains(&value));
        let write = match (fitting.next(), fitting.next()) {
            (None, _) => return Err(self.explain(scope, item, value, view)),
            (Some(only), None) => only.write,
            _ => return Ok(None),
        };
        let earlier = candidates
            .iter()
            .filter(|version| self.is_required(version, view));
        let earlier: Vec<WriteId> = earlier.map(|version| version.write).collect();
        self.writes[write.0].was_seen = true;
        if view.is_binding {
            let is_final = !self.has_loss(Duration::ZERO, NEVER);
            for version in self.scopes[scope].versions_mut(item.clone()) {
                if version.write == write {
                    version.seen = version.seen.min(view.to);
                    version.values.retain(|other| *other == value || !is_final);
                } else if earlier.contains(&version.write) {
                    version.followed_by.insert(write);
                }
            }
        }
        Ok(Some(write))
    }

    fn candidates<'v>(&self, versions: &'v [Version], view: &View) -> Vec<&'v Version> {
        let required = || {
            versions
                .iter()
                .rev()
                .filter(|version| self.is_required(version, view))
        };
        // Versions are in the order in which their writes began.
        let last = required().next().map(|version| version.write);
        let is_hidden = |version: &Version| {
            last.is_some_and(|last| {
                last != version.write && self.applied_by(version) <= self.writes[last.0].began
            }) || (!version.followed_by.is_empty()
                && required().any(|later| version.followed_by.contains(&later.write)))
        };
        let is_candidate = |version: &&Version| {
            let write = &self.writes[version.write.0];
            write.outcome != Outcome::Rejected
                && write.began <= view.to
                && (write.may_repeat || !is_hidden(version))
        };
        versions.iter().filter(is_candidate).collect()
    }

    fn is_required(&self, version: &Version, view: &View) -> bool {
        (self.applied_by(version) <= view.from || view.including.contains(&version.write))
            && !self.may_be_lost(version.write)
    }

    fn applied_by(&self, version: &Version) -> Duration {
        version.seen.min(self.writes[version.write.0].ended)
    }

    fn explain(&self, scope: usize, item: &Item, value: Value, view: &View) -> String {
        let possible = self.possible(scope, item, view);
        let mut text = format!(
            "{item:?} is {value:?}, but between {:.3?} and {:.3?} it can only be {possible:?}",
            view.from, view.to
        );
        let versions = self.scopes[scope].versions(item);
        for (at, version) in versions.iter().enumerate() {
            if at + 5 < versions.len() && !(value.is_some() && version.values.contains(&value)) {
                continue;
            }
            let write = &self.writes[version.write.0];
            text += &format!(
                "\n  {:?}: sent at {:.3?}, {:?}",
                version.values, write.began, write.outcome
            );
            if self.applied_by(version) != NEVER {
                text += &format!(", in effect by {:.3?}", self.applied_by(version));
            }
            if self.may_be_lost(version.write) {
                text += ", may be lost";
            }
        }
        text
    }
}
