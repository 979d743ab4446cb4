//! Runs cases in child processes, and shrinks those that fail.

use std::{
    collections::VecDeque,
    fs, io,
    path::Path,
    process::{Command, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use anyhow::Context;

use crate::{
    Invariant, Kind, Plan, Violation,
    run::{Case, Report},
};

/// The CPU time after which a child counts as hung. The watchdog counts CPU time, so that a busy
/// machine fails no run.
const CPU_TIME_MAX: Duration = Duration::from_secs(600);
/// A child that uses no CPU for this long is blocked outside the simulation.
const IDLE_MAX: Duration = Duration::from_secs(120);

/// Runs a case in a child process of `program`. A child that dies or hangs is a violation too.
pub fn run_child(program: &Path, case: &Case) -> anyhow::Result<Report> {
    let mut child = Command::new(program)
        .args(["--child", &serde_json::to_string(case)?])
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot start {}", program.display()))?;
    let stdout = child.stdout.take().context("the child has no output")?;
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(io::read_to_string(stdout)));
    let mut cpu = Duration::ZERO;
    let output = loop {
        let received = receiver.recv_timeout(IDLE_MAX);
        let before = std::mem::replace(&mut cpu, cpu_time(child.id())?);
        match received {
            Err(RecvTimeoutError::Timeout) if before < cpu && cpu < CPU_TIME_MAX => {}
            Err(_) => break child.kill().map(|()| None)?,
            Ok(output) => break Some(output?),
        }
    };
    let status = child.wait()?;
    let failed = |invariant, text| {
        let mut report = Report::default();
        report.record.violation = Some(Violation { invariant, text });
        report
    };
    let report = match output {
        None => failed(
            Invariant::Liveness,
            format!("the run hangs after {cpu:?} of CPU time"),
        ),
        Some(output) if status.success() => {
            serde_json::from_str(output.lines().last().unwrap_or_default())?
        }
        Some(_) => failed(Invariant::NoPanic, format!("the run ended with {status}")),
    };
    Ok(Report { cpu, ..report })
}

fn cpu_time(process: u32) -> anyhow::Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    // User and system time in hundredths of a second, counted from the end of the name.
    let fields = stat
        .rsplit(')')
        .next()
        .unwrap_or_default()
        .split_whitespace();
    let ticks: Result<u64, _> = fields.skip(11).take(2).map(str::parse::<u64>).sum();
    Ok(Duration::from_millis(ticks? * 10))
}

/// Drops steps of a failed case while it breaks the same invariant, in at most `runs` runs.
pub fn shrink(
    program: &Path,
    mut case: Case,
    mut report: Report,
    runs: usize,
) -> anyhow::Result<(Case, Report)> {
    let plan = Plan::draw(case.seed);
    let invariant = |report: &Report| {
        report
            .record
            .violation
            .as_ref()
            .map(|violation| violation.invariant)
    };
    let mut kept = case
        .steps
        .clone()
        .unwrap_or_else(|| (0..plan.steps.len()).collect());
    let of_kind = |kind| {
        kept.iter()
            .copied()
            .filter(|step| plan.steps[*step].operation.kind == kind)
            .collect()
    };
    // First try to drop all steps of one kind. A group that the failure needs is tried again in
    // halves.
    let mut groups: VecDeque<Vec<usize>> = [Kind::Admin, Kind::Definition, Kind::Fault, Kind::Rows]
        .map(of_kind)
        .into();
    groups.retain(|group| !group.is_empty());
    for _ in 0..runs {
        let Some(mut group) = groups.pop_front() else {
            break;
        };
        let rest: Vec<usize> = kept
            .iter()
            .copied()
            .filter(|step| !group.contains(step))
            .collect();
        let smaller = Case {
            steps: Some(rest.clone()),
            verbose: false,
            ..case.clone()
        };
        let tried = run_child(program, &smaller)?;
        if invariant(&tried) == invariant(&report) {
            kept = rest;
            case = smaller;
            report = tried;
        } else if group.len() > 1 {
            groups.extend([group.split_off(group.len() / 2), group]);
        }
    }
    Ok((case, report))
}

/// The end of a failed run's history, its violation, and the command that repeats it.
pub fn describe_failure(case: &Case, report: &Report, lines_max: usize) -> Option<String> {
    let Violation { invariant, text } = report.record.violation.as_ref()?;
    let lines = &report.record.lines;
    let history = lines[lines.len().saturating_sub(lines_max)..].join("\n");
    let mut command = format!("scripts/simulate --verbose --seed {}", case.seed);
    if let Some(scenario) = &case.scenario {
        command += &format!(" --scenario {scenario}");
    }
    if case.refutes {
        command += " --refute";
    }
    if let Some(steps) = &case.steps {
        let steps: Vec<String> = steps.iter().map(usize::to_string).collect();
        command += &format!(" --steps {}", steps.join(","));
    }
    Some(format!(
        "{history}\nseed {} violates {invariant:?}: {text}\nto repeat it: {command}",
        case.seed
    ))
}
