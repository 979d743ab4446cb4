//! What a failover may lose, and the check that all of it is salvaged or reported.

use std::{cell::Cell, time::Duration};

use anyhow::ensure;

use super::{
    PATIENCE, RECOVERY_TIME, elements,
    moments::Target,
    restores::load_and_read,
    salvage_report::{Problems, table_named},
};
use crate::{
    Context, Done, Invariant,
    model::{Contents, Item, LossId, Table, View},
    now,
    rows::{field_name, partition_of},
};

/// The minimum time from the start of a fault until the witness lets another site take over.
const TAKE_OVER_MIN: Duration = Duration::from_secs(4);

/// A failover that may lose acknowledged changes.
pub(super) struct Fork {
    loss: LossId,
    /// The new primary has all changes from before this time.
    since: Duration,
    /// Until this time only the former primary has taken changes.
    at: Duration,
    /// Writes with higher serial numbers went to the new primary.
    serial: i64,
    /// The sum of the terms of all groups when the fork began.
    terms_before: u64,
    /// The collections whose creation may be lost.
    orphans: Vec<Table>,
}

impl Fork {
    /// Tells the model that unreplicated changes may be lost. Must be called before another site
    /// can take over.
    pub(super) fn begin(cx: &Context) -> Self {
        let since = cx.replicated_until();
        cx.note(format_args!("changes since {since:.3?} may be lost"));
        Self {
            loss: cx.model.permit_loss(since),
            since,
            at: now(),
            serial: i64::MAX,
            terms_before: sum_of_terms(cx),
            orphans: Vec::new(),
        }
    }

    /// Ends the period whose changes may be lost. Must be called once the former primary
    /// acknowledges nothing any more.
    pub(super) fn end(mut self, cx: &Context) -> Self {
        cx.model.end_loss(self.loss);
        self.serial = cx.model.serial();
        for table in cx.model.all_tables() {
            let is_new = table
                .published
                .get()
                .is_none_or(|published| published >= self.since);
            if is_new && !table.is_retired.replace(true) && table.published.get().is_some() {
                self.orphans.push(table);
            } else if cx
                .disasters
                .past
                .replaced
                .overlap(&table, self.since, now())
            {
                cx.disasters.past.purged.open(&table, Duration::ZERO);
            }
        }
        self
    }
}

fn sum_of_terms(cx: &Context) -> u64 {
    cx.terms().values().map(|(term, _)| term).sum()
}

/// Any fault may make the witness replace an asynchronous primary. This permits the loss of changes
/// during each fault, and revokes that if no term has changed afterwards.
pub(super) async fn watch_witness(cx: Context) {
    let is_asynchronous = cx.layout.settings.text("region.synchronous") == "off";
    loop {
        let faults = cx.history.faults();
        let terms = cx.terms();
        cx.sleep(200..300).await;
        if faults == cx.history.faults() && cx.history.is_calm_since(now()) {
            continue;
        }
        cx.disasters.may_have_forked.set(true);
        let fork = is_asynchronous.then(|| Fork {
            at: now() + TAKE_OVER_MIN,
            ..Fork::begin(&cx)
        });
        while !cx
            .history
            .is_calm_since(now().saturating_sub(TAKE_OVER_MIN))
            || cx.check_sites().await.is_err()
        {
            cx.sleep(500..1000).await;
        }
        match fork {
            Some(fork) if terms == cx.terms() => cx.model.revoke_loss(fork.loss),
            Some(fork) => cx.disasters.forks.borrow_mut().push(fork.end(&cx)),
            None => {}
        }
        cx.disasters.may_have_forked.set(false);
    }
}

/// Waits until all sites follow, then applies, checks and discards their salvages.
pub(super) async fn recover(cx: &Context) -> Done {
    let are_roles_final = async || {
        cx.check_sites().await?;
        ensure!(
            !cx.disasters.may_have_forked.get(),
            "the roles of the sites keep changing"
        );
        Ok(())
    };
    Box::pin(cx.retry(PATIENCE, are_roles_final)).await?;
    let forks = cx.disasters.forks.take();
    let began = now();
    let mut expected = Vec::new();
    // After several failovers, the order of a key's changes does not tell which one stays.
    if let [fork] = &forks[..] {
        for table in cx.model.tables().iter().chain(&fork.orphans) {
            let contents = cx.model.without_loss(fork.loss, || {
                cx.model.contents(table, &View::between(began, began))
            });
            expected.push((fork, Target::new(table), contents));
        }
    }
    cx.model.permit_repeats();
    cx.model.begin_salvage();
    let since = match &forks[..] {
        [fork] if sum_of_terms(cx) <= fork.terms_before + 1 => Some(fork.since),
        _ => None,
    };
    let attempts = Cell::new(0);
    let mut printed = String::new();
    // The command can be repeated, so a problem that a fault or a race has caused must go away.
    let apply = async || {
        attempts.set(attempts.get() + 1);
        // Without `--allow-deleted`, a collection whose log is gone would be reported as a problem,
        // and so not be checked.
        let done = cx
            .admin(
                cx.primary(),
                &["region", "salvage", "apply", "--allow-deleted", "--json"],
            )
            .await?;
        let report = done.report();
        ensure!(report.is_array(), "{}", done.stderr);
        cx.note(&report);
        printed.push_str(&done.stdout);
        if elements(&report).iter().any(|line| line["rows"] != 0) {
            cx.count("rows are salvaged");
        }
        let problems = Problems::judge(cx, &report, since)?;
        Ok((done, problems))
    };
    let (done, problems) = cx.require(Invariant::Failover, cx.retry(PATIENCE, apply).await)?;
    let report = done.report();
    let is_clean = elements(&report).iter().all(|line| line["problem"] == "");
    cx.model.end_salvage(|field| {
        let note = format!("no value for field {}\"", field_name(field));
        // The notes of an attempt that broke off are repeated, unless their collection is refused.
        let is_refused = |table: &Table| {
            problems.is_refused(table)
                && !cx
                    .model
                    .is_settled(table, &Item::Field(field), Duration::ZERO)
        };
        printed.contains(&note)
            || (attempts.get() > 1 && cx.model.all_tables().iter().any(is_refused))
    });
    if is_clean != (done.code == 0) {
        cx.violation(
            Invariant::Failover,
            format_args!("exit code {} does not fit the report {report}", done.code),
        );
    }
    for (fork, target, contents) in expected {
        if !problems.is_refused(&target.table) {
            Box::pin(check(cx, fork, &target, &contents, &problems)).await;
        }
    }
    Box::pin(cx.retry(PATIENCE, async || finish(cx, &problems, is_clean).await)).await
}

/// Checks that lost changes of a collection are back, and that newer rows were left alone.
async fn check(
    cx: &Context,
    fork: &Fork,
    target: &Target,
    expected: &Contents,
    problems: &Problems,
) {
    let table = &target.table;
    let began = target.began;
    // Until the operator has acted, the name may lead to either collection of a restore in place.
    if problems.names(table) && cx.disasters.past.replaced.overlap(table, fork.since, now()) {
        return;
    }
    let read = async || {
        load_and_read(
            &cx.client_at(cx.home_of(&table.database))?,
            &table.database,
            &table.name(),
        )
        .await
    };
    let rows = cx.retry(RECOVERY_TIME, read).await;
    let is_orphan = fork
        .orphans
        .iter()
        .any(|orphan| std::rc::Rc::ptr_eq(orphan, table));
    let has_rows = expected
        .iter()
        .any(|(item, values)| matches!(item, Item::Row(_)) && !values.contains(&None));
    let is_due = is_orphan
        && has_rows
        && !cx.model.may_be_dropped(&target.name)
        && table.renamed.get().is_none()
        && cx.history.is_only_fault_since(began);
    let Ok(rows) = cx.require_if(is_due, Invariant::Failover, rows) else {
        return;
    };
    for (item, values) in expected {
        let Item::Row(key) = item else { continue };
        if problems.lacks_partition(table, partition_of(*key))
            || table
                .released
                .borrow()
                .iter()
                .any(|it| it.contains(&partition_of(*key)))
        {
            continue;
        }
        let is_settled = |time| {
            [item, &Item::Note(*key)]
                .iter()
                .all(|item| cx.model.is_settled(table, item, time))
        };
        let is_newer = values.iter().all(|value| *value > Some(fork.serial));
        let found = rows
            .iter()
            .find(|row| row.key == *key)
            .map(|row| row.serial);
        if is_settled(if is_newer { began } else { fork.at }) && !values.contains(&found) {
            let text = format!(
                "{table}: after the salvage, row {key} is {found:?} instead of {values:?}, and that was not reported"
            );
            return cx.violation(Invariant::Failover, text);
        }
    }
    cx.count("a salvage is checked");
}

/// Accepts the loss of what the salvage report names as missing.
async fn finish(cx: &Context, problems: &Problems, is_clean: bool) -> Done {
    for site in cx.sites() {
        let groups = cx
            .groups_at(site.index)
            .await?
            .into_iter()
            .filter(|group| group.role == "primary");
        for name in groups.flat_map(|group| group.incomplete) {
            let table = table_named(cx, &name);
            if is_clean || table.as_ref().is_some_and(|it| !problems.names(it)) {
                cx.violation(
                    Invariant::Failover,
                    format_args!("{name} is incomplete after a salvage that has not reported it"),
                );
            }
            if let Some(table) = table {
                table.is_retired.set(true);
            }
            cx.admin(site.index, &["region", "accept-loss", &name])
                .await?
                .success()?;
        }
    }
    let listed = cx
        .admin(cx.primary(), &["region", "salvage", "--json"])
        .await?
        .json()?;
    for id in elements(&listed["salvages"])
        .iter()
        .filter_map(|salvage| salvage["id"].as_str())
    {
        cx.admin(cx.primary(), &["region", "salvage", "discard", id])
            .await?
            .success()?;
    }
    Ok(())
}
