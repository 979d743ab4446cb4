//! What the collections may contain, judged only by what clients have sent and received.

mod registers;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::{Range, RangeInclusive},
    rc::Rc,
    time::Duration,
};

use registers::Registers;
pub use registers::{Contents, Item, LossId, Outcome, Value, View, WriteId};

use crate::{
    now,
    rows::{NAMESPACES, Row, field_name, namespace_of, partition_name},
};

/// The scope of the definitions that belong to no collection.
const GLOBAL: usize = 0;

/// What never changes about a collection.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// The number of shards.
    pub shards: i32,
    /// Whether the server generates primary keys. Each `key` is then written only once, so a write
    /// that takes effect twice leaves two rows.
    pub auto_id: bool,
    /// Whether `key` is a partition key.
    pub partition_key: bool,
    /// Whether rows belong to namespaces.
    pub namespaces: Namespaces,
}

/// Whether a collection has namespaces, and how they are assigned to shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Namespaces {
    /// The collection has no namespaces.
    Off,
    /// All rows of a namespace are in one shard.
    InOneShard,
    /// The rows of a namespace are spread over the shards by key.
    Spread,
}

impl Spec {
    /// A collection with one shard, in which clients choose primary keys and partitions.
    pub const PLAIN: Self = Self {
        shards: 1,
        auto_id: false,
        partition_key: false,
        namespaces: Namespaces::Off,
    };

    pub(crate) fn has_namespaces(self) -> bool {
        self.namespaces != Namespaces::Off
    }

    /// The numbers of the namespaces. Without namespaces, all rows have number 0.
    pub(crate) fn namespace_numbers(self) -> Range<i64> {
        if self.has_namespaces() {
            NAMESPACES
        } else {
            0..1
        }
    }
}

/// A collection, tracked through its renames and restores in place. No other collection ever gets
/// one of its names.
pub type Table = Rc<TableState>;

/// See [`Table`].
#[derive(Debug)]
pub struct TableState {
    pub(crate) scope: usize,
    /// The collection's database.
    pub database: String,
    /// The collection's immutable properties.
    pub spec: Spec,
    /// When the collection was added to the model.
    pub created: Duration,
    /// When the collection became known to exist.
    pub(crate) published: Cell<Option<Duration>>,
    /// All names that the collection may have, with the most likely one last.
    pub names: RefCell<Vec<String>>,
    /// When the collection was last renamed. `Duration::MAX` while a rename is in doubt.
    pub(crate) renamed: Cell<Option<Duration>>,
    /// Whether the collection may be gone. It is then neither used nor checked.
    pub is_retired: Cell<bool>,
    /// Partitions that may not be loaded.
    pub(crate) released: RefCell<Vec<Range<i64>>>,
}

impl TableState {
    /// The collection's name, as far as clients know.
    pub fn name(&self) -> String {
        self.names.borrow().last().cloned().unwrap_or_default()
    }

    /// All names that the collection may have, each as `database.name`.
    pub(crate) fn qualified_names(&self) -> Vec<String> {
        let names = self.names.borrow();
        names
            .iter()
            .map(|name| format!("{}.{name}", self.database))
            .collect()
    }

    /// Marks the collection as existing: operations use it from here on, and it must be there at
    /// the end.
    pub fn publish(&self) {
        self.published.set(Some(now()));
    }
}

/// `database.name`, as commands take it.
impl fmt::Display for TableState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.database, self.name())
    }
}

/// The model of what clients may see. A change is announced before its call is sent, and ended with
/// the call's outcome.
pub struct Model {
    clock: fn() -> Duration,
    registers: RefCell<Registers>,
    tables: RefCell<Vec<Table>>,
    /// The added fields that the rows of each serial number have a value for.
    fields: RefCell<BTreeMap<i64, Vec<i64>>>,
    /// The names of the fields, partitions and collections whose drop was sent.
    dropped: RefCell<BTreeSet<String>>,
    /// The dropped fields for which a salvage has reported rows without a value.
    emptied: RefCell<BTreeSet<i64>>,
    is_salvaging: Cell<bool>,
    /// Writes of which a reader sees all rows in a shard, or none.
    atomic: RefCell<BTreeSet<WriteId>>,
    serial: Cell<i64>,
}

impl Model {
    /// An empty model that takes the time from `clock`.
    pub fn new(clock: fn() -> Duration) -> Self {
        let mut registers = Registers::default();
        registers.add_scope(Contents::new());
        Self {
            clock,
            registers: registers.into(),
            tables: RefCell::default(),
            fields: RefCell::default(),
            dropped: RefCell::default(),
            emptied: RefCell::default(),
            is_salvaging: Cell::new(false),
            atomic: RefCell::default(),
            serial: Cell::new(0),
        }
    }

    /// A number that was not used before, for a write or a name.
    pub fn serial(&self) -> i64 {
        self.serial.set(self.serial.get() + 1);
        self.serial.get()
    }

    /// Adds an empty collection, or a branch or restored one. See [`TableState::publish`].
    pub fn add_table(&self, database: &str, name: &str, spec: Spec, contents: Contents) -> Table {
        let table = Rc::new(TableState {
            scope: self.registers.borrow_mut().add_scope(contents),
            database: database.to_owned(),
            spec,
            created: (self.clock)(),
            published: Cell::new(None),
            names: vec![name.to_owned()].into(),
            renamed: Cell::new(None),
            is_retired: Cell::new(false),
            released: RefCell::default(),
        });
        self.tables.borrow_mut().push(Rc::clone(&table));
        table
    }

    /// The collections in use, oldest first.
    pub fn tables(&self) -> Vec<Table> {
        let mut tables = self.all_tables();
        tables.retain(|table| table.published.get().is_some() && !table.is_retired.get());
        tables
    }

    /// Returns all collections, including those that were dropped or may never have existed.
    pub fn all_tables(&self) -> Vec<Table> {
        self.tables.borrow().clone()
    }

    /// The rows, fields and partitions that a collection may have had.
    pub fn contents(&self, table: &Table, view: &View) -> Contents {
        let registers = self.registers.borrow();
        let possible = |item: &Item| (item.clone(), registers.possible(table.scope, item, view));
        registers.items(table.scope).map(possible).collect()
    }

    /// Returns the registers of `table` that any write has named. With `None`, returns those that
    /// belong to no collection.
    pub fn items(&self, table: Option<&Table>) -> Vec<Item> {
        self.registers
            .borrow()
            .items(scope(table))
            .cloned()
            .collect()
    }

    /// The values that a register may have had.
    pub fn possible(&self, table: Option<&Table>, item: &Item, view: &View) -> BTreeSet<Value> {
        self.registers.borrow().possible(scope(table), item, view)
    }

    /// Announces a change of some registers. A register that is listed with several values gets one of
    /// them.
    pub fn begin(
        &self,
        table: Option<&Table>,
        changes: impl IntoIterator<Item = (Item, Value)>,
    ) -> WriteId {
        let mut registers = self.registers.borrow_mut();
        let write = registers.begin((self.clock)());
        for (item, value) in changes {
            match (&item, value) {
                (Item::Field(number), None) => self.note_drop(field_name(*number)),
                (Item::Partition(number), None) => self.note_drop(partition_name(*number)),
                _ => {}
            }
            registers.set(write, scope(table), item, value);
        }
        write
    }

    /// Records that the drop of a field, a partition or a `database.collection` is sent.
    pub(crate) fn note_drop(&self, name: String) {
        self.dropped.borrow_mut().insert(name);
    }

    /// Whether [`Self::note_drop`] was called with this name.
    pub(crate) fn may_be_dropped(&self, name: &str) -> bool {
        self.dropped.borrow().contains(name)
    }

    /// Announces a write of whole rows with this serial number, or their deletion if `serial` is
    /// `None`.
    pub fn begin_rows(
        &self,
        table: &Table,
        keys: &[i64],
        serial: Value,
        fields: &[i64],
    ) -> WriteId {
        self.fields
            .borrow_mut()
            .extend(serial.map(|serial| (serial, fields.to_vec())));
        let items = keys
            .iter()
            .flat_map(|key| [Item::Row(*key), Item::Note(*key)]);
        self.begin(Some(table), items.map(|item| (item, serial)))
    }

    /// Demands that readers see all rows of a write in a shard, or none.
    pub fn expect_atomic(&self, write: WriteId) {
        self.atomic.borrow_mut().insert(write);
    }

    /// Announces a restore in place.
    pub fn begin_replace(&self, table: &Table, contents: Contents) -> WriteId {
        let write = self.begin(None, []);
        self.registers
            .borrow_mut()
            .replace(write, table.scope, contents);
        write
    }

    /// Announces the deletion of all rows.
    pub fn begin_truncate(&self, table: &Table) -> WriteId {
        let write = self.begin(None, []);
        self.registers.borrow_mut().truncate(write, table.scope);
        write
    }

    /// Records the outcome of a change. A change that is never ended has an unknown outcome. Fails
    /// if the change was rejected although a read has seen it.
    pub fn end(&self, write: WriteId, outcome: Outcome) -> Result<(), String> {
        self.registers
            .borrow_mut()
            .end(write, outcome, (self.clock)())
    }

    /// Permits the loss of all changes that had not ended before `since`, up to [`Self::end_loss`].
    /// They may also come back, unless a later write has replaced them.
    pub fn permit_loss(&self, since: Duration) -> LossId {
        self.registers.borrow_mut().permit_loss(since)
    }

    /// Ends the period of a permitted loss: changes that begin from here on must survive.
    pub fn end_loss(&self, loss: LossId) {
        self.registers.borrow_mut().end_loss(loss, (self.clock)());
    }

    /// Revokes a permitted loss, because nothing was lost or everything has been recovered.
    pub fn revoke_loss(&self, loss: LossId) {
        self.registers.borrow_mut().revoke_loss(loss);
    }

    /// Answers a question as if this loss were not permitted.
    pub fn without_loss<T>(&self, loss: LossId, question: impl FnOnce() -> T) -> T {
        let period = self.registers.borrow_mut().period_of(loss).take();
        let answer = question();
        *self.registers.borrow_mut().period_of(loss) = period;
        answer
    }

    /// Whether all changes of a register so far were answered by this time.
    pub fn is_settled(&self, table: &Table, item: &Item, time: Duration) -> bool {
        self.registers.borrow().is_settled(table.scope, item, time)
    }

    /// Lets the changes that may be lost come back even over later ones.
    pub fn permit_repeats(&self) {
        self.registers.borrow_mut().permit_repeats();
    }

    /// Lets salvaged rows lack the values of dropped fields, because the drop may be lost.
    pub fn begin_salvage(&self) {
        self.is_salvaging.set(true);
    }

    /// Ends what [`Self::begin_salvage`] allowed, except for the dropped fields whose missing
    /// values the salvage has reported.
    pub fn end_salvage(&self, is_reported: impl Fn(i64) -> bool) {
        self.is_salvaging.set(false);
        let written: BTreeSet<i64> = self.fields.borrow().values().flatten().copied().collect();
        let reported = written
            .into_iter()
            .filter(|field| self.may_be_dropped(&field_name(*field)) && is_reported(*field));
        self.emptied.borrow_mut().extend(reported);
    }

    /// Whether a change between these times may be lost.
    pub fn has_loss(&self, from: Duration, to: Duration) -> bool {
        self.registers.borrow().has_loss(from, to)
    }

    /// Whether the last rename of a collection, if any, was acknowledged and can't be lost.
    pub(crate) fn knows_name(&self, table: &Table) -> bool {
        let is_certain = |at| at != Duration::MAX && !self.has_loss(at, at);
        table.renamed.get().is_none_or(is_certain)
    }

    /// Checks the value that a read has returned for a register.
    pub fn check(
        &self,
        table: Option<&Table>,
        item: &Item,
        value: Value,
        view: &View,
    ) -> Result<(), String> {
        self.registers
            .borrow_mut()
            .observe(scope(table), item, value, view)
            .map(drop)
    }

    /// Checks that these are all rows of a collection, with every field.
    pub fn check_rows(&self, table: &Table, rows: &[Row], view: &View) -> Result<(), String> {
        self.check_rows_among(table, rows, view, &|_| true)
    }

    /// Like [`Self::check_rows`], for rows that were read one namespace after the other while the
    /// collection could change.
    pub fn check_each_namespace(
        &self,
        table: &Table,
        rows: &[Row],
        view: &View,
    ) -> Result<(), String> {
        let mut numbers: BTreeSet<i64> = table.spec.namespace_numbers().collect();
        numbers.extend(rows.iter().map(|row| namespace_of(row.key)));
        numbers.into_iter().try_for_each(|number| {
            let is_asked = |key| namespace_of(key) == number;
            let own: Vec<Row> = rows
                .iter()
                .filter(|row| is_asked(row.key))
                .cloned()
                .collect();
            self.check_rows_among(table, &own, view, &is_asked)
        })
    }

    /// Like [`Self::check_rows`], for a read that asked only for some keys.
    pub fn check_rows_among(
        &self,
        table: &Table,
        rows: &[Row],
        view: &View,
        is_asked: &dyn Fn(i64) -> bool,
    ) -> Result<(), String> {
        let named = |text| format!("{table}: {text}");
        let mut found = BTreeMap::new();
        for row in rows {
            self.check_fields(table, row).map_err(named)?;
            if found.insert(row.key, Some(row)).is_some() || !is_asked(row.key) {
                return Err(named(format!(
                    "{row:?} is there twice, or was not asked for"
                )));
            }
        }
        for key in self.keys(table) {
            if is_asked(key) && !may_be_released(table, key) {
                found.entry(key).or_insert(None);
            }
        }
        let mut registers = self.registers.borrow_mut();
        let mut shards = vec![view.clone(); table.spec.shards as usize];
        let shard = |key| crate::rows::shard(table.spec, key);
        // The first pass finds the writes that the read saw. The second demands that the read saw
        // each of them completely, and all earlier writes of the same shard.
        for (key, row) in &found {
            let seen = registers.observe(
                table.scope,
                &Item::Row(*key),
                row.map(|row| row.serial),
                view,
            );
            if let (Some(write), Some(shard)) = (seen.map_err(named)?, shard(*key))
                && !registers.may_be_lost(write)
            {
                let view = &mut shards[shard];
                if !view.may_have_gap {
                    view.from = view.from.max(registers.began(write));
                } else if row.is_some_and(|row| row.note != row.serial) {
                    // An update may log the whole row, whose write may be in the gap.
                    continue;
                }
                view.including.extend(self.atomic.borrow().get(&write));
            }
        }
        for (key, row) in &found {
            let view = shard(*key).map_or(view, |shard| &shards[shard]);
            registers
                .observe(
                    table.scope,
                    &Item::Note(*key),
                    row.map(|row| row.note),
                    view,
                )
                .map_err(named)?;
        }
        Ok(())
    }

    /// Checks the number of rows of a namespace, or with number 0 of a collection that has none.
    pub fn check_count(
        &self,
        table: &Table,
        namespace: i64,
        count: usize,
        view: &View,
    ) -> Result<(), String> {
        let counts = self.counts(table, namespace, view);
        if counts.contains(&count) {
            return Ok(());
        }
        Err(format!(
            "{table}: the count is {count}, but there are {counts:?} rows"
        ))
    }

    /// The numbers of rows that a namespace may have had.
    pub fn counts(&self, table: &Table, namespace: i64, view: &View) -> RangeInclusive<usize> {
        let mut least = 0;
        let mut most = 0;
        let keys = self.keys(table).into_iter();
        for key in keys.filter(|key| namespace_of(*key) == namespace) {
            let possible = self.possible(Some(table), &Item::Row(key), view);
            least += usize::from(!possible.contains(&None) && !may_be_released(table, key));
            most += usize::from(possible.iter().any(Option::is_some));
        }
        least..=most
    }

    /// All keys that were ever sent to a collection.
    pub fn keys(&self, table: &Table) -> Vec<i64> {
        let key = |item: &Item| match item {
            Item::Row(key) => Some(*key),
            _ => None,
        };
        self.registers
            .borrow()
            .items(table.scope)
            .filter_map(key)
            .collect()
    }

    /// Whether a collection may have or may have had added fields.
    pub fn had_added_fields(&self, table: &Table) -> bool {
        self.items(Some(table))
            .iter()
            .any(|item| matches!(item, Item::Field(_)))
    }

    /// Whether a row of the past lacks a field that it was written with, and that the collection may
    /// have now: one that was dropped before that moment, and has come back with a restore in place.
    pub fn lacks_restored_field(&self, table: &Table, row: &Row) -> bool {
        let view = View::between((self.clock)(), (self.clock)());
        let may_exist = |field: i64| {
            let possible = self.possible(Some(table), &Item::Field(field), &view);
            possible.iter().any(Option::is_some)
        };
        let fields = self.fields.borrow();
        let mut written = fields.get(&row.serial).into_iter().flatten();
        written.any(|field| !row.added.contains_key(field) && may_exist(*field))
    }

    fn check_fields(&self, table: &Table, row: &Row) -> Result<(), String> {
        let fields = self.fields.borrow();
        let written = fields
            .get(&row.serial)
            .ok_or_else(|| format!("nobody wrote {row:?}"))?;
        let mut expected = Row::new(row.key, row.serial, written);
        // A note comes from an update, unless its serial number belongs to a write of whole
        // rows.
        if !fields.contains_key(&row.note) {
            expected.note = row.note;
        }
        let may_be_empty = |field: i64| {
            let is_reported = self.is_salvaging.get() || self.emptied.borrow().contains(&field);
            is_reported
                && self.may_be_dropped(&field_name(field))
                && self
                    .registers
                    .borrow()
                    .may_be_salvaged(table.scope, &Item::Note(row.key))
        };
        expected
            .added
            .retain(|field, _| row.added.get(field) != Some(&None) || !may_be_empty(*field));
        let value = |field: &i64| (*field, expected.added.get(field).copied().flatten());
        expected.added = row.added.keys().map(value).collect();
        if *row == expected {
            return Ok(());
        }
        Err(format!("{row:?} was written as {expected:?}"))
    }
}

fn scope(table: Option<&Table>) -> usize {
    table.map_or(GLOBAL, |table| table.scope)
}

fn may_be_released(table: &Table, key: i64) -> bool {
    let partition = crate::rows::partition_of(key);
    table
        .released
        .borrow()
        .iter()
        .any(|released| released.contains(&partition))
}
