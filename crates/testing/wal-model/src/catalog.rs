//! The scopes and the broken variants that are explored.

use crate::properties as p;
use crate::rules::Rules;
use crate::scope::{Losses, Scope};

/// A broken variant of the protocol, and the property that it must violate.
#[derive(Clone, Copy, Debug)]
pub struct Mutant {
    /// The variant's name in the table of results.
    pub name: &'static str,
    /// The rules, with one of them broken.
    pub rules: Rules,
    /// The scope in which the variant is caught.
    pub scope: Scope,
    /// The property that the variant violates.
    pub breaks: &'static str,
}

const KEPT: Rules = Rules::KEPT;

/// Two recoverers race, without faults.
pub const RACE: Scope = Scope {
    name: "two recoverers race",
    seen: &[
        p::SEEN_ACK,
        p::SEEN_FAILOVER,
        p::SEEN_RACE,
        p::SEEN_UNACKED_KEPT,
        p::SEEN_UNACKED_DROPPED,
        p::SEEN_REUSED,
    ],
    ..Scope::BASE
};

/// One recoverer, and any single loss of a node or disk, at any time.
pub const ONE_LOSS: Scope = Scope {
    name: "one loss",
    recoverers: 1,
    losses: Losses::ONE_NODE,
    loss_count: 1,
    seen: &[
        p::SEEN_ACK,
        p::SEEN_FAILOVER,
        p::SEEN_UNACKED_KEPT,
        p::SEEN_UNACKED_DROPPED,
        p::SEEN_REUSED,
        p::SEEN_FAILOVER_AFTER_LOSS,
        p::SEEN_UNDECIDED,
    ],
    ..Scope::BASE
};

/// Two recoverers race, and one loss at any time.
pub const RACE_ONE_LOSS: Scope = Scope {
    name: "two recoverers race, one loss",
    appends: 1,
    recoverers: 2,
    losses: Losses::ONE_NODE,
    loss_count: 1,
    seen: &[
        p::SEEN_ACK,
        p::SEEN_RACE,
        p::SEEN_UNACKED_KEPT,
        p::SEEN_FAILOVER_AFTER_LOSS,
        p::SEEN_UNDECIDED,
    ],
    ..Scope::BASE
};

/// A loss, a failover, another loss.
pub const TWO_LOSSES: Scope = Scope {
    name: "a loss, a failover, a loss",
    appends: 1,
    losses: Losses {
        node: true,
        wiped: true,
        ..Losses::NONE
    },
    loss_count: 2,
    seen: &[p::SEEN_TWO_LOSSES, p::SEEN_FAILOVER_AFTER_LOSS],
    ..Scope::BASE
};

/// Memory and disk are separate, nodes restart, and writers crash.
pub const RESTARTS: Scope = Scope {
    name: "memory, sync and restarts",
    appends: 2,
    recoverers: 1,
    restarts: 2,
    sync_is_a_step: true,
    crash_is_a_step: true,
    seen: &[p::SEEN_ACK, p::SEEN_FAILOVER, p::SEEN_UNACKED_DROPPED],
    ..Scope::BASE
};

/// A live writer rolls to another node-set and carries entries over, while a recoverer races it.
pub const ROLL: Scope = Scope {
    name: "roll to another node-set",
    zones: &[0, 1, 2, 2],
    node_sets: &[0b0111, 0b1011],
    symmetric: &[(0, 2), (2, 2)],
    recoverers: 1,
    rolls: 1,
    seen: &[
        p::SEEN_CARRIED,
        p::SEEN_NODE_SET_CHANGE,
        p::SEEN_UNACKED_KEPT,
        p::SEEN_UNACKED_DROPPED,
    ],
    ..Scope::BASE
};

/// Like [`ROLL`], with a loss at any time.
pub const ROLL_ONE_LOSS: Scope = Scope {
    name: "roll to another node-set, one loss",
    appends: 1,
    losses: Losses::ONE_NODE,
    loss_count: 1,
    seen: &[
        p::SEEN_CARRIED,
        p::SEEN_NODE_SET_CHANGE,
        p::SEEN_FAILOVER_AFTER_LOSS,
    ],
    ..ROLL
};

/// Only two zones, and the one with two nodes is lost.
pub const TWO_ZONES: Scope = Scope {
    name: "two zones, one is lost",
    recoverers: 1,
    zones: &[0, 0, 1],
    symmetric: &[(0, 2)],
    losses: Losses {
        zone: true,
        ..Losses::NONE
    },
    loss_count: 1,
    seen: &[p::SEEN_ACK, p::SEEN_FAILOVER],
    ..Scope::BASE
};

/// Finish messages cut off dead tails, and a reader follows the log.
pub const FINISH_AND_READ: Scope = Scope {
    name: "Finish messages and a reader",
    recoverers: 1,
    finish_messages: true,
    reader: true,
    crash_is_a_step: true,
    seen: &[p::SEEN_TAIL_CUT, p::SEEN_READ, p::SEEN_FAILOVER],
    ..Scope::BASE
};

/// The scopes that the tests explore completely.
pub const SMALL: &[Scope] = &[
    RACE,
    RACE_ONE_LOSS,
    ONE_LOSS,
    TWO_LOSSES,
    RESTARTS,
    ROLL,
    ROLL_ONE_LOSS,
    TWO_ZONES,
    FINISH_AND_READ,
];

/// The scopes that are too large for the tests, and are explored by a separate command.
pub const LARGE: &[Scope] = &[
    Scope {
        name: "large: roll, one loss, two appends",
        appends: 2,
        ..ROLL_ONE_LOSS
    },
    Scope {
        name: "large: three recoverers",
        appends: 1,
        recoverers: 3,
        ..RACE_ONE_LOSS
    },
    Scope {
        name: "large: three appends, one loss",
        appends: 3,
        ..ONE_LOSS
    },
    Scope {
        name: "large: two appends, two recoverers, one loss",
        appends: 2,
        ..RACE_ONE_LOSS
    },
    Scope {
        name: "large: two recoverers, sync, restarts",
        recoverers: 2,
        ..RESTARTS
    },
    Scope {
        name: "large: five nodes, roll and two recoverers",
        zones: &[0, 0, 1, 1, 2],
        node_sets: &[0b10101, 0b10110, 0b11001, 0b11010],
        symmetric: &[(0, 2), (2, 2)],
        appends: 1,
        recoverers: 2,
        ..ROLL
    },
    Scope {
        name: "large: Finish, reader, one loss",
        losses: Losses::ONE_NODE,
        loss_count: 1,
        ..FINISH_AND_READ
    },
];

/// Every broken variant.
pub const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "the writer's rule: second longest tail",
        rules: Rules {
            longest_tail: false,
            ..KEPT
        },
        scope: Scope::BASE,
        breaks: p::ACKED_WITHIN_END,
    },
    Mutant {
        name: "one answer to a Seal is enough",
        rules: Rules {
            seal_answers: 1,
            ..KEPT
        },
        scope: Scope::BASE,
        breaks: p::ACKED_WITHIN_END,
    },
    Mutant {
        name: "promise in memory",
        rules: Rules {
            promise_is_durable: false,
            ..KEPT
        },
        scope: RESTARTS,
        breaks: p::ACKED_WITHIN_END,
    },
    Mutant {
        name: "no storage-id guard",
        rules: Rules {
            storage_id_guard: false,
            ..KEPT
        },
        scope: ONE_LOSS,
        breaks: p::ACKED_WITHIN_END,
    },
    Mutant {
        name: "no generation guard",
        rules: Rules {
            generation_guard: false,
            ..KEPT
        },
        scope: ONE_LOSS,
        breaks: p::ACKED_WITHIN_END,
    },
    Mutant {
        name: "an unreadable record counts as absent",
        rules: Rules {
            corrupt_is_unknown: false,
            ..KEPT
        },
        scope: ONE_LOSS,
        breaks: p::ACKED_WITHIN_END,
    },
    Mutant {
        name: "no repair before the seal",
        rules: Rules {
            repair_before_finish: false,
            ..KEPT
        },
        scope: TWO_LOSSES,
        breaks: p::ACKED_HAS_COPY,
    },
    Mutant {
        name: "acknowledgement before sync",
        rules: Rules {
            ack_after_sync: false,
            ..KEPT
        },
        scope: RESTARTS,
        breaks: p::ACKED_HAS_COPY,
    },
    Mutant {
        name: "acknowledgement at one copy",
        rules: Rules {
            ack_copies: 1,
            ack_spans_zones: false,
            ..KEPT
        },
        scope: Scope::BASE,
        breaks: p::ACKED_WITHIN_END,
    },
    Mutant {
        name: "acknowledgement at two copies in one zone",
        rules: Rules {
            ack_spans_zones: false,
            ..KEPT
        },
        scope: TWO_ZONES,
        breaks: p::ACKED_HAS_COPY,
    },
    Mutant {
        name: "finish without compare-and-set",
        rules: Rules {
            finish_by_cas: false,
            ..KEPT
        },
        scope: Scope::BASE,
        breaks: p::CHAIN_IS_DENSE,
    },
    Mutant {
        name: "roll without compare-and-set",
        rules: Rules {
            roll_by_cas: false,
            ..KEPT
        },
        scope: ROLL,
        breaks: p::CHAIN_IS_DENSE,
    },
    Mutant {
        name: "Finish before the end is final",
        rules: Rules {
            finish_after_cas: false,
            ..KEPT
        },
        scope: Scope::BASE,
        breaks: p::CAN_OPEN,
    },
    Mutant {
        name: "carried entries count old acknowledgements",
        rules: Rules {
            acks_are_of_the_segment: false,
            ..KEPT
        },
        scope: ROLL,
        breaks: p::ALONE_KEEPS_ACKED,
    },
    Mutant {
        name: "readers see what is only durable",
        rules: Rules {
            readers_wait_for_commit: false,
            ..KEPT
        },
        scope: FINISH_AND_READ,
        breaks: p::READERS_SEE_COMMITTED,
    },
];
