//! What a plan is made of: calls of clients, commands of operators, and faults.

use std::{cell::RefCell, fmt::Display, ops::Deref, ops::Range, rc::Rc, time::Duration};

use anyhow::Context as _;
use futures::future::LocalBoxFuture;
use rand::{RngExt, SeedableRng, distr::uniform::SampleUniform, rngs::StdRng, seq::IteratorRandom};

use crate::{
    Client, Invariant, Layout, World, disasters,
    model::Table,
    operations,
    outages::{OutageId, Part, RECOVERY_TIME},
};

/// The result of an operation. An error only says that the operation did not succeed, which faults
/// may cause. What must never happen goes to [`Context::violation`].
pub type Done = anyhow::Result<()>;

/// The code of an operation or a scenario.
pub type Body = fn(Context) -> LocalBoxFuture<'static, Done>;

/// The kind of an operation. Each kind has its own share of the steps of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Reads and writes of rows: several a second.
    Rows,
    /// Other calls of applications: two a second.
    Definition,
    /// Commands of operators: about one in three seconds.
    Admin,
    /// Faults: a few in a run. A fault ends before its operation returns.
    Fault,
}

/// An operation that plans can draw as a step.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The operation's name in plans and reports.
    pub name: &'static str,
    /// The operation's kind.
    pub kind: Kind,
    /// How often the operation is drawn, relative to others of its kind. 10 is usual.
    pub weight: u32,
    /// Whether the operation makes sense in a layout.
    pub applies: fn(&Layout) -> bool,
    /// The API calls with which the operation changes something, such as `Insert`, or
    /// `Backups/Start` for the admin API.
    pub calls: &'static [&'static str],
    /// The events that the operation counts, and that a sweep must see.
    pub events: &'static [&'static str],
    /// The function that runs the operation.
    pub body: Body,
}

/// An [`Operation`] that is named after its `async fn(Context) -> Done`, such as
/// `operation!(Admin, 10, switchover, applies: Layout::has_regions, calls: &["Regions/Run"])`.
macro_rules! operation {
    ($kind:ident, $weight:expr, $body:ident $(, $field:ident: $value:expr)* $(,)?) => {
        $crate::Operation {
            $($field: $value,)*
            ..$crate::Operation::new(stringify!($body), $crate::Kind::$kind, $weight, |cx| Box::pin($body(cx)))
        }
    };
}

impl Operation {
    pub(crate) const fn new(name: &'static str, kind: Kind, weight: u32, body: Body) -> Self {
        Self {
            name,
            kind,
            weight,
            applies: |_| true,
            calls: &[],
            events: &[],
            body,
        }
    }

    /// Returns all operations.
    pub fn all() -> impl Iterator<Item = &'static Self> {
        let tables = operations::OPERATIONS.iter().chain(disasters::OPERATIONS);
        tables.copied().flatten()
    }
}

/// The world as one step sees it. Each step has its own random numbers, so that it does much the
/// same when other steps are dropped.
#[derive(Clone)]
pub struct Context {
    /// The sites, the model and the history.
    pub world: Rc<World>,
    label: Rc<str>,
    rng: Rc<RefCell<StdRng>>,
    /// The collection and the site that the step prefers, as long as they are in use.
    table: Option<Table>,
    site: Option<usize>,
    /// The outage that the running operation causes, if it is a fault.
    outage: Option<OutageId>,
}

impl Deref for Context {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl Context {
    pub(crate) fn new(world: &Rc<World>, label: &str, seed: u64) -> Self {
        Self {
            world: Rc::clone(world),
            label: label.into(),
            rng: Rc::new(RefCell::new(StdRng::seed_from_u64(seed))),
            table: None,
            site: None,
            outage: None,
        }
    }

    /// A context whose operations prefer this collection, so that they build on each other.
    pub(crate) fn on_table(&self, table: &Table) -> Self {
        Self {
            table: Some(Rc::clone(table)),
            ..self.clone()
        }
    }

    /// A context whose clients prefer this site.
    pub(crate) fn at_site(&self, site: usize) -> Self {
        Self {
            site: Some(site),
            ..self.clone()
        }
    }

    /// A random number.
    pub fn range<T: SampleUniform + PartialOrd>(&self, range: Range<T>) -> T {
        self.rng.borrow_mut().random_range(range)
    }

    /// True with this probability.
    pub fn chance(&self, probability: f64) -> bool {
        self.rng.borrow_mut().random_bool(probability)
    }

    /// One of the choices. Fails if there is none.
    pub fn pick<T>(&self, choices: impl IntoIterator<Item = T>) -> anyhow::Result<T> {
        let choices: Vec<T> = choices.into_iter().collect();
        let chosen = choices.into_iter().choose(&mut *self.rng.borrow_mut());
        chosen.context("there is nothing to choose from")
    }

    /// Waits for a random number of milliseconds.
    pub async fn sleep(&self, millis: Range<u64>) {
        tokio::time::sleep(Duration::from_millis(self.range(millis))).await;
    }

    /// Picks a collection that is in use. The oldest is chosen most often, so that operations
    /// overlap on it.
    pub fn table(&self) -> anyhow::Result<Table> {
        if let Some(table) = self.table.as_ref().filter(|it| !it.is_retired.get()) {
            return Ok(Rc::clone(table));
        }
        let among = if self.chance(0.4) { 1 } else { usize::MAX };
        self.pick(self.model.tables().into_iter().take(among))
    }

    /// A client of a running proxy at any site that takes clients.
    pub fn client(&self) -> anyhow::Result<Client> {
        if let Some(site) = self.site.filter(|it| self.site(*it).takes_clients.get()) {
            return self.client_at(site);
        }
        let open = self
            .sites()
            .into_iter()
            .filter(|site| site.takes_clients.get());
        let proxies = open.flat_map(|site| site.with_role("proxy"));
        let proxy = self.pick(proxies.filter(|node| node.is_running()))?;
        Ok(Client::new(self, &proxy))
    }

    /// A client of a running proxy of one site.
    pub fn client_at(&self, site: usize) -> anyhow::Result<Client> {
        let proxies = self.site(site).with_role("proxy").into_iter();
        let proxy = self.pick(proxies.filter(|node| node.is_running()))?;
        Ok(Client::new(self, &proxy))
    }

    /// Adds a line to the history.
    pub fn note(&self, text: impl Display) {
        self.history.note(&self.label, text);
    }

    /// Counts an event.
    pub fn count(&self, event: &str) {
        self.history.count(event);
    }

    /// Fails the run, and ends it.
    pub fn violation(&self, invariant: Invariant, text: impl Display) {
        self.history.violation(&self.label, invariant, text);
    }

    /// Fails the run if a check of the model has returned an error.
    pub fn verify(&self, invariant: Invariant, checked: Result<(), String>) {
        if let Err(text) = checked {
            self.violation(invariant, text);
        }
    }

    /// Runs the operation with this name.
    pub async fn run(&self, name: &str) -> Done {
        let operation = Operation::all().find(|operation| operation.name == name);
        let operation = operation.unwrap_or_else(|| panic!("there is no operation {name}"));
        self.history.begin(operation);
        let outage = (operation.kind == Kind::Fault).then(|| self.history.outages.begin());
        let cx = Self {
            outage,
            ..self.clone()
        };
        let done = (operation.body)(cx.clone()).await;
        cx.end_outage_within(RECOVERY_TIME);
        self.history.end(operation, done.is_ok());
        done
    }

    /// Names a part that the running fault disturbs. The fault then excuses nothing at other parts.
    pub(crate) fn disturbs(&self, part: Part) {
        if let Some(outage) = self.outage {
            self.history.outages.add_part(outage, part);
        }
    }

    /// Demands that what the running fault has disturbed works again within `time`.
    pub(crate) fn end_outage_within(&self, time: Duration) {
        if let Some(outage) = self.outage {
            self.history.outages.end_within(outage, time);
        }
    }

    /// Repeats `attempt` until it succeeds. After `limit` it returns the last error.
    pub async fn retry<T>(
        &self,
        limit: Duration,
        mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let deadline = crate::now() + limit;
        let mut pause = Duration::from_millis(100);
        loop {
            match attempt().await {
                Err(_) if crate::now() < deadline => tokio::time::sleep(pause).await,
                result => return result,
            }
            pause = (pause * 3 / 2).min(Duration::from_secs(2));
        }
    }
}
