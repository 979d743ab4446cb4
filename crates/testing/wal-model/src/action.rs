//! The steps that a system can take, and their descriptions in counterexamples.

use crate::model::QuorumLog;
use crate::scope::Scope;
use crate::state::{Append, Lsn, Phase, State};
use crate::{fault, node, recoverer, writer};

/// One step. Nodes, writers and segments are identified by number, from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are named for what they are")]
pub enum Action {
    /// A client's append reaches a writer.
    Write { writer: usize, append: Append },
    /// The next entry of a segment reaches a node.
    Append { node: usize, segment: u8 },
    /// A node's sync returns.
    Sync { node: usize },
    /// A writer commits its next entry and answers the client.
    Commit { writer: usize },
    /// A writer continues in a new segment.
    Roll { writer: usize, node_set: u8 },
    /// A writer claims the next epoch.
    Claim { writer: usize },
    /// A Seal reaches a node, and its answer the recoverer.
    Seal { writer: usize, node: usize },
    /// A recoverer decides on an end.
    Decide { writer: usize },
    /// Copies of the tail reach a node, and its answer the recoverer.
    Repair { writer: usize, node: usize },
    /// A recoverer's compare-and-set makes the end final and opens the next segment.
    FinishCas { writer: usize, node_set: u8 },
    /// Finish reaches a node.
    Finish { node: usize, segment: u8 },
    /// Only in the variant that finishes too early: a Finish with an end that is not final reaches
    /// a node.
    FinishEarly { writer: usize, node: usize },
    /// The reader reads its next position at a node.
    Read { node: usize },
    /// A writer crashes.
    Crash { writer: usize },
    /// A node restarts.
    Restart { node: usize },
    /// A node is lost for good.
    LoseNode { node: usize },
    /// A zone is lost for good.
    LoseZone { zone: u8 },
    /// A disk is wiped.
    Wipe { node: usize },
    /// A disk is restored from an older state.
    Restore { node: usize },
    /// A record becomes unreadable.
    Rot { node: usize, segment: u8, lsn: Lsn },
}

/// All steps that may be possible in `state`, in a fixed order. [`apply`] decides which of them
/// are.
pub fn candidates(scope: &Scope, state: &State, into: &mut Vec<Action>) {
    let segments: u8 = state.head.segment + 1;
    for writer in 0..scope.writers() {
        writer_candidates(scope, state, writer, into);
    }
    for (node, stored) in state.nodes[..scope.nodes()].iter().enumerate() {
        into.push(Action::Sync { node });
        into.push(Action::Restart { node });
        if scope.reader {
            into.push(Action::Read { node });
        }
        for segment in 0..segments {
            into.push(Action::Append { node, segment });
            if scope.finish_messages {
                into.push(Action::Finish { node, segment });
            }
        }
        if scope.loss_count > 0 {
            into.push(Action::LoseNode { node });
            into.push(Action::Wipe { node });
            into.push(Action::Restore { node });
            for segment in 0..segments {
                let durable = stored.copies[usize::from(segment)].durable;
                for lsn in 1..=durable {
                    into.push(Action::Rot { node, segment, lsn });
                }
            }
        }
    }
    if scope.losses.zone {
        let last = scope.zones.iter().copied().max().unwrap_or(0);
        into.extend((0..=last).map(|zone| Action::LoseZone { zone }));
    }
}

fn writer_candidates(scope: &Scope, state: &State, writer: usize, into: &mut Vec<Action>) {
    match state.writers[writer].phase {
        Phase::Crashed => return,
        Phase::Idle => into.push(Action::Claim { writer }),
        Phase::Sealing => {
            into.extend((0..scope.nodes()).map(|node| Action::Seal { writer, node }));
            into.push(Action::Decide { writer });
        }
        Phase::Repairing { .. } => {
            into.extend((0..scope.nodes()).map(|node| Action::Repair { writer, node }));
            into.extend((0..scope.nodes()).map(|node| Action::FinishEarly { writer, node }));
            for &node_set in scope.node_sets {
                into.push(Action::FinishCas { writer, node_set });
            }
        }
        Phase::Writing => {
            into.extend((1..=scope.appends).map(|append| Action::Write { writer, append }));
            into.push(Action::Commit { writer });
            for &node_set in scope.node_sets {
                into.push(Action::Roll { writer, node_set });
            }
        }
    }
    into.push(Action::Crash { writer });
}

/// The state after the step, or `None` if the step is not possible.
#[must_use]
pub fn apply(log: &QuorumLog, s: &State, action: Action) -> Option<State> {
    match action {
        Action::Write { writer, append } => writer::write(s, writer, append),
        Action::Append { node, segment } => node::append(log, s, node, segment),
        Action::Sync { node } => node::sync(log, s, node),
        Action::Commit { writer } => writer::commit(log, s, writer),
        Action::Roll { writer, node_set } => writer::roll(log, s, writer, node_set),
        Action::Claim { writer } => recoverer::claim(s, writer),
        Action::Seal { writer, node } => recoverer::seal(log, s, writer, node),
        Action::Decide { writer } => recoverer::decide(log, s, writer),
        Action::Repair { writer, node } => recoverer::repair(log, s, writer, node),
        Action::FinishCas { writer, node_set } => recoverer::finish(log, s, writer, node_set),
        Action::Finish { node, segment } => {
            let last = s.segments[usize::from(segment)].last?;
            node::finish(s, node, segment, last)
        }
        Action::FinishEarly { writer, node } => match s.writers[writer].phase {
            Phase::Repairing { end } if !log.rules.finish_after_cas => {
                node::finish(s, node, s.writers[writer].segment, end)
            }
            _ => None,
        },
        Action::Read { node } => read(log, s, node),
        Action::Crash { writer } => recoverer::crash(log, s, writer),
        Action::Restart { node } => node::restart(log, s, node),
        Action::LoseNode { node } => fault::lose_node(log, s, node),
        Action::LoseZone { zone } => fault::lose_zone(log, s, zone),
        Action::Wipe { node } => fault::wipe(log, s, node),
        Action::Restore { node } => fault::restore(log, s, node),
        Action::Rot { node, segment, lsn } => fault::rot(log, s, node, segment, lsn),
    }
}

/// The reader reads its next position at node `n`. In a sealed segment, it may read everything; in
/// the open segment, only what the writer has committed and told the node.
fn read(log: &QuorumLog, before: &State, n: usize) -> Option<State> {
    let lsn = before.history.reader + 1;
    let at = before.segment_of(lsn)?;
    let segment = &before.segments[at];
    let node = &before.nodes[n];
    let is_held = node.can_answer(u8::try_from(at).ok()?) && node.copies[at].can_read(lsn);
    let is_committed = segment.last.is_some()
        || before
            .writers
            .iter()
            .any(|p| p.epoch == segment.epoch && p.committed >= lsn);
    if !is_held || (log.rules.readers_wait_for_commit && !is_committed) {
        return None;
    }
    let mut after = *before;
    after.history.reader = lsn;
    Some(after)
}

/// A description of the step and its result.
#[must_use]
pub fn describe(scope: &Scope, before: &State, action: Action, after: &State) -> String {
    let who = |p: usize| match after.writers[p].epoch {
        0 => format!("writer {p}"),
        epoch => format!("writer {p} (epoch {epoch})"),
    };
    let set = |bits: u8| {
        let members: Vec<String> = (0..scope.nodes())
            .filter(|n| bits & (1 << n) != 0)
            .map(|n| n.to_string())
            .collect();
        format!("{{{}}}", members.join(", "))
    };
    match action {
        Action::Write { writer, append } => {
            let segment = before.writers[writer].segment;
            let lsn = after.segments[usize::from(segment)].written;
            let again = if before.history.sent >= append {
                " (retry)"
            } else {
                ""
            };
            let writer = who(writer);
            format!("{writer}: write append {append}{again} at lsn {lsn} of segment {segment}")
        }
        Action::Append { node, segment } => {
            let copy = after.nodes[node].copies[usize::from(segment)];
            let state = if copy.durable == copy.len {
                "durable"
            } else {
                "in memory"
            };
            let len = copy.len;
            format!("node {node}: Append to segment {segment}, len {len}, {state}")
        }
        Action::Sync { node } => format!("node {node}: sync returns; acknowledges"),
        Action::Commit { writer } => {
            let p = &after.writers[writer];
            let lsn = p.committed;
            let segment = p.segment;
            let append = after.segments[usize::from(segment)].entry(lsn);
            let writer = who(writer);
            format!(
                "{writer}: commit lsn {lsn} of segment {segment}; append {append} is acknowledged"
            )
        }
        Action::Roll { writer, node_set } => {
            let opened = &after.segments[usize::from(after.writers[writer].segment)];
            let last = opened.first - 1;
            let carried = opened.written + 1 - opened.first;
            let writer = who(writer);
            let nodes = set(node_set);
            format!(
                "{writer}: roll, sealed at {last}, {carried} carried over, now on nodes {nodes}"
            )
        }
        Action::Claim { writer } => {
            let segment = after.writers[writer].segment;
            format!("{}: claims; segment {segment} is open", who(writer))
        }
        Action::Seal { writer, node } => {
            let r = after.nodes[node].replies[writer];
            let certain = r.len_certain;
            let possible = r.len_possible;
            let caller = who(writer);
            format!("node {node}: Seal of {caller}: len_certain {certain}, len_possible {possible}")
        }
        Action::Decide { writer } => match after.writers[writer].phase {
            Phase::Repairing { end } => format!("{}: decides on end {end}", who(writer)),
            _ => String::new(),
        },
        Action::Repair { writer, node } => {
            let end = after.nodes[node].replies[writer].len_certain;
            format!(
                "node {node}: Repair of {} up to {end}, durable",
                who(writer)
            )
        }
        Action::FinishCas { writer, node_set } => {
            let at = usize::from(before.writers[writer].segment);
            let end = after.segments[at].last.unwrap_or(0);
            let writer = who(writer);
            let nodes = set(node_set);
            format!("{writer}: segment {at} SEALED at {end}, the next is OPEN on nodes {nodes}")
        }
        Action::Finish { node, segment } => format!("node {node}: Finish of segment {segment}"),
        Action::FinishEarly { writer, node } => {
            format!(
                "node {node}: Finish of {}, whose end is not final",
                who(writer)
            )
        }
        Action::Read { node } => {
            format!("reader: reads lsn {} at node {node}", after.history.reader)
        }
        Action::Crash { writer } => format!("{}: crashes", who(writer)),
        Action::Restart { node } => format!("node {node}: restarts"),
        Action::LoseNode { node } => format!("node {node}: lost for good"),
        Action::LoseZone { zone } => format!("zone {zone}: lost for good"),
        Action::Wipe { node } => format!("node {node}: comes back with a wiped disk"),
        Action::Restore { node } => format!("node {node}: comes back with an older disk"),
        Action::Rot { node, segment, lsn } => {
            format!("node {node}: lsn {lsn} of segment {segment} becomes unreadable")
        }
    }
}
