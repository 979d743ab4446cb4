//! How many nodes a resource group has.

/// The number of nodes that a client has configured for a resource group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResourceGroupSize {
    /// Nodes that the group should have. It gets them before any other group gets more than its own
    /// `requests`.
    pub requests: u32,
    /// Maximum number of nodes, at least `requests`.
    pub limits: u32,
    /// Groups from which the client prefers to take nodes. Stored for describing the group, but
    /// without effect: the assignment of nodes to groups is always recomputed, so nodes do not move
    /// from one group to another.
    pub transfer_from: Vec<String>,
    /// Groups to which the client prefers to give surplus nodes. Also without effect.
    pub transfer_to: Vec<String>,
}

impl ResourceGroupSize {
    /// A number of nodes, without preferred groups.
    #[must_use]
    pub fn new(requests: u32, limits: u32) -> Self {
        Self {
            requests,
            limits,
            ..Self::default()
        }
    }
}
