//! Times of the past: what a collection may have had then, and whether a server must still have it.

use std::{
    cell::{Cell, RefCell},
    ops::Range,
    rc::Rc,
    time::{Duration, SystemTime},
};

use super::RECOVERY_TIME;
use crate::{
    Context, Invariant,
    model::{Table, View},
    now,
    rows::Row,
};

/// How far a write may be dated ahead after a restart or a take-over.
pub(super) const DATED_AHEAD_MAX: Duration = Duration::from_millis(2100);
/// A time includes its whole millisecond.
const ROUNDING: Duration = Duration::from_millis(2);

/// A past time to pass to commands, such as restores.
pub(super) struct Moment {
    pub(super) time: SystemTime,
    pub(super) view: View,
    /// The first answer for each collection, which all later ones must equal.
    answers: RefCell<Vec<(Table, Vec<Row>)>>,
}

impl Moment {
    /// Formats the time in RFC 3339.
    pub(super) fn text(&self) -> String {
        humantime::format_rfc3339_millis(self.time).to_string()
    }
}

/// Time ranges, each of which belongs to a collection.
#[derive(Default)]
pub(super) struct Periods(RefCell<Vec<(Table, Range<Duration>)>>);

impl Periods {
    /// Adds a period without an end, and returns its number.
    pub(super) fn open(&self, table: &Table, from: Duration) -> usize {
        self.0
            .borrow_mut()
            .push((Rc::clone(table), from..Duration::MAX));
        self.0.borrow().len() - 1
    }

    pub(super) fn close(&self, number: usize) {
        self.0.borrow_mut()[number].1.end = now() + DATED_AHEAD_MAX;
    }

    pub(super) fn overlap(&self, table: &Table, from: Duration, to: Duration) -> bool {
        let periods = self.0.borrow();
        periods.iter().any(|(other, period)| {
            Rc::ptr_eq(table, other) && period.start <= to && from <= period.end
        })
    }
}

/// What is known about the recovery window.
#[derive(Default)]
pub(super) struct Past {
    moments: RefCell<Vec<Rc<Moment>>>,
    /// Whether any clock has been wrong. If so, timestamps do not tell when something happened.
    pub(super) had_wrong_clock: Cell<bool>,
    /// Whether history may have been given up, or lost with a store.
    pub(super) is_shortened: Cell<bool>,
    /// The periods for which the history of single collections may have been given up.
    pub(super) purged: Periods,
    /// When collections were restored in place, or replaced by an import.
    pub(super) replaced: Periods,
    /// When rows were synced, or restored into collections that have or had added fields.
    pub(super) refilled: Periods,
}

impl Past {
    /// Forgets what a replaced synchronous primary has answered for the moments from `time` on. Only
    /// its Strong reads wait for the partner, so those answers may have writes that it never
    /// acknowledged, and that its successor lacks.
    pub(super) fn forget_answers_since(&self, time: Duration) {
        let moments = self.moments.borrow();
        for moment in moments.iter().filter(|moment| moment.view.to >= time) {
            moment.answers.borrow_mut().clear();
        }
    }
}

/// Periodically records a moment, for later reads and restores.
pub(super) async fn record(cx: Context) {
    let past = &cx.disasters.past;
    loop {
        for name in cx.history.running() {
            past.had_wrong_clock
                .set(past.had_wrong_clock.get() || name == "wrong_clock");
            past.is_shortened
                .set(past.is_shortened.get() || name.ends_with("full_disk"));
        }
        // Moments after the last step are all alike, and must not crowd out the others.
        let rate = if cx.disasters.have_steps_ended.get() {
            0.02
        } else {
            0.2
        };
        if !past.had_wrong_clock.get() && cx.chance(rate) {
            past.moments.borrow_mut().push(cx.this_moment());
        }
        cx.sleep(50..150).await;
    }
}

impl Context {
    /// Tells the checks that a script sets a clock, as the fault `wrong_clock` does.
    pub(crate) fn expect_wrong_clock(&self) {
        self.disasters.past.had_wrong_clock.set(true);
    }

    pub(super) fn this_moment(&self) -> Rc<Moment> {
        // A moment soon after a fault is known only roughly, even in the run's final checks.
        let calm_since = now().saturating_sub(RECOVERY_TIME);
        let is_exact = self.history.is_calm_since(calm_since) && now() > 2 * DATED_AHEAD_MAX;
        let from = now().saturating_sub(if is_exact { ROUNDING } else { DATED_AHEAD_MAX });
        Rc::new(Moment {
            time: SystemTime::now(),
            view: View::between(from, now() + ROUNDING),
            answers: RefCell::default(),
        })
    }

    /// Picks a moment at which a collection existed. Moments that were read before are chosen more
    /// often.
    pub(super) fn moment_of(&self, table: &Table) -> anyhow::Result<Rc<Moment>> {
        let mut moments = self.disasters.past.moments.borrow().clone();
        moments.retain(|moment| self.is_defined(table, moment) && moment.view.to < now());
        let mut preferred: Vec<_> = match self.range(0..4) {
            0 => Vec::new(),
            1 => moments
                .iter()
                .filter(|moment| !moment.answers.borrow().is_empty())
                .cloned()
                .collect(),
            _ => moments
                .iter()
                .filter(|moment| self.is_in_window(table, moment.view.from))
                .cloned()
                .collect(),
        };
        if self.chance(0.5) {
            // More has changed since an early moment.
            preferred.truncate(preferred.len().div_ceil(3));
        }
        self.pick(preferred).or_else(|_| self.pick(moments))
    }

    /// Whether a collection was known to exist at a moment.
    pub(super) fn is_defined(&self, table: &Table, moment: &Moment) -> bool {
        let published = table.published.get();
        published.is_some_and(|published| published < moment.view.from)
    }

    /// Whether every server must still have the history of a collection from this time on.
    pub(super) fn is_in_window(&self, table: &Table, time: Duration) -> bool {
        self.is_retained(table, time) && !self.model.has_loss(time, time + 2 * DATED_AHEAD_MAX)
    }

    /// Whether no server may have given up the history of a collection from this time on.
    pub(super) fn is_retained(&self, table: &Table, time: Duration) -> bool {
        let past = &self.disasters.past;
        now() + DATED_AHEAD_MAX < time + self.layout.settings.duration("recovery.window")
            && !past.had_wrong_clock.get()
            && !past.is_shortened.get()
            && !past.purged.overlap(table, time, now())
    }

    /// Checks the rows of a moment against the model, and against all other ways of reading them.
    pub(super) fn check_moment(&self, table: &Table, moment: &Moment, mut rows: Vec<Row>) {
        if !self.is_defined(table, moment) || table.is_retired.get() {
            return;
        }
        let dated = |text| format!("at {}: {text}", moment.text());
        self.verify(
            Invariant::Copies,
            self.model
                .check_rows(table, &rows, &moment.view)
                .map_err(dated),
        );
        if self.model.has_loss(Duration::ZERO, moment.view.to)
            || self.disasters.past.had_wrong_clock.get()
        {
            return;
        }
        rows.sort_by_key(|row| row.key);
        let mut answers = moment.answers.borrow_mut();
        let Some((_, first)) = answers.iter().find(|(other, _)| Rc::ptr_eq(table, other)) else {
            return answers.push((Rc::clone(table), rows));
        };
        self.count("a moment is read twice");
        if let Some(at) =
            (0..first.len().max(rows.len())).find(|at| first.get(*at) != rows.get(*at))
        {
            let text = format!(
                "{table} had {:?} in one answer, and {:?} in another",
                first.get(at),
                rows.get(at)
            );
            self.violation(Invariant::Copies, dated(text));
        }
    }
}

/// A collection that a command names. Clients may rename or drop it while the command runs.
pub(super) struct Target {
    pub(super) table: Table,
    /// The collection's name, qualified with its database.
    pub(super) name: String,
    pub(super) began: Duration,
    /// Whether the command goes to the primary, and not to any site.
    is_at_primary: bool,
}

impl Target {
    pub(super) fn new(table: &Table) -> Self {
        Self {
            table: Rc::clone(table),
            name: table.to_string(),
            began: now(),
            is_at_primary: false,
        }
    }

    /// The target of a command that goes to the primary.
    pub(super) fn at_primary(table: &Table) -> Self {
        Self {
            is_at_primary: true,
            ..Self::new(table)
        }
    }

    /// Whether the collection has kept its name since the target was chosen.
    pub(super) fn has_name(&self, cx: &Context) -> bool {
        let due = self.began.saturating_sub(Duration::from_secs(1));
        self.table.renamed.get() < Some(due)
            && cx.model.knows_name(&self.table)
            && !self.table.is_retired.get()
    }

    /// Whether the collection's current rows must be readable: no rename, fault or restore in place
    /// excuses a refusal.
    pub(super) fn is_available(&self, cx: &Context) -> bool {
        let must_serve = if self.is_at_primary {
            cx.must_primary_serve_since(self.began)
        } else {
            cx.must_serve_since(self.began)
        };
        self.has_name(cx)
            && must_serve
            && !cx
                .disasters
                .past
                .replaced
                .overlap(&self.table, self.began, now())
    }

    /// Whether the collection must be restorable to `moment`, because nothing excuses a refusal.
    pub(super) fn is_restorable(&self, cx: &Context, moment: &Moment) -> bool {
        self.is_available(cx)
            && cx.is_defined(&self.table, moment)
            && cx.is_in_window(&self.table, moment.view.from)
    }
}
