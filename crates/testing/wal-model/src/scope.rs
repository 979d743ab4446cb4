//! How large a system is explored, and with which faults.

use crate::state::{NODES, SEGMENTS};

/// The kinds of losses in a scope.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// A node is lost for good.
    pub node: bool,
    /// All nodes of one zone are lost for good, at the same time.
    pub zone: bool,
    /// A disk is wiped and comes back empty.
    pub wiped: bool,
    /// A disk is restored to an older state.
    pub restored: bool,
    /// A durable record becomes unreadable.
    pub rot: bool,
}

impl Losses {
    /// No losses.
    pub const NONE: Losses = Losses {
        node: false,
        zone: false,
        wiped: false,
        restored: false,
        rot: false,
    };
    /// Every kind that affects one node at a time.
    pub const ONE_NODE: Losses = Losses {
        node: true,
        zone: false,
        wiped: true,
        restored: true,
        rot: true,
    };
}

/// The size of one exploration.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    /// The scope's name in the table of results.
    pub name: &'static str,
    /// The zone of each node. The length is the number of nodes.
    pub zones: &'static [u8],
    /// The node-sets, as bits, that a segment may be opened with. The first segment uses the first
    /// one.
    pub node_sets: &'static [u8],
    /// Groups `(start, length)` of nodes that no rule can distinguish.
    pub symmetric: &'static [(usize, usize)],
    /// Appends that the client makes.
    pub appends: u8,
    /// Number of writers that may try to take over.
    pub recoverers: u8,
    /// Number of rolls by live writers.
    pub rolls: u8,
    /// Number of node restarts.
    pub restarts: u8,
    /// The kinds of losses that may happen.
    pub losses: Losses,
    /// Number of losses. A second one happens only after a failover that began after the first one
    /// has finished: until then, the log does not promise a second copy.
    pub loss_count: u8,
    /// Whether accepting and syncing an entry are separate steps. They can be one step, because for
    /// other processes an entry that is only in a node's memory is the same as a message that is
    /// still in flight.
    pub sync_is_a_step: bool,
    /// Writers crash in a separate step. Otherwise a crash means that a writer never takes a step
    /// again, which every exploration contains anyway.
    pub crash_is_a_step: bool,
    /// Finish messages reach nodes.
    pub finish_messages: bool,
    /// A reader follows the log.
    pub reader: bool,
    /// What must be observed at least once, to prove that the exploration covers it.
    pub seen: &'static [&'static str],
}

impl Scope {
    /// Three nodes in three zones, without faults or optional steps.
    pub const BASE: Scope = Scope {
        name: "base",
        zones: &[0, 1, 2],
        node_sets: &[0b111],
        symmetric: &[(0, 3)],
        appends: 2,
        recoverers: 2,
        rolls: 0,
        restarts: 0,
        losses: Losses::NONE,
        loss_count: 0,
        sync_is_a_step: false,
        crash_is_a_step: false,
        finish_messages: false,
        reader: false,
        seen: &[],
    };

    /// Number of nodes.
    #[must_use]
    pub fn nodes(&self) -> usize {
        self.zones.len()
    }

    /// Number of writers: that of the first segment, and all recoverers.
    #[must_use]
    pub fn writers(&self) -> usize {
        1 + usize::from(self.recoverers)
    }

    /// Maximum number of segments.
    #[must_use]
    pub fn segments(&self) -> usize {
        1 + usize::from(self.recoverers) + usize::from(self.rolls)
    }

    /// Whether the nodes in `set` are at least `copies`, and in two zones if `span` is set.
    #[must_use]
    pub fn is_quorum(&self, set: u8, copies: u8, span: bool) -> bool {
        let mut count = 0;
        let mut zones = 0_u8;
        for (node, zone) in self.zones.iter().enumerate() {
            if set & (1 << node) != 0 {
                count += 1;
                zones |= 1 << zone;
            }
        }
        count >= copies && (!span || zones.count_ones() >= 2)
    }

    /// Checks that the scope fits into [`crate::state::State`].
    ///
    /// # Panics
    /// If it does not, which is a mistake in the catalog.
    pub fn assert_fits(&self) {
        assert!(self.nodes() <= NODES, "{}: too many nodes", self.name);
        assert!(
            self.writers() <= crate::state::WRITERS,
            "{}: too many recoverers",
            self.name
        );
        assert!(
            self.segments() <= SEGMENTS,
            "{}: too many segments",
            self.name
        );
        assert!(
            usize::from(self.appends) < crate::state::LSNS,
            "{}: too many appends",
            self.name
        );
    }
}
