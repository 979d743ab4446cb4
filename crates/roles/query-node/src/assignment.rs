//! Which segments this node keeps open.

use std::sync::Arc;

use holdfast_members::{Member, Members, placement};
use holdfast_meta::{CollectionMeta, ResourceGroups};
use holdfast_node_api::placement::Placement;
use holdfast_types::SegmentId;

/// This node, and the other members among which segments are spread.
#[derive(Clone, Debug)]
pub struct Membership {
    /// All members.
    pub members: Members,
    /// This process as it registers itself. It counts as a member before it is in the list.
    pub me: Member,
}

/// The segments of a collection that are assigned to this node.
pub(crate) enum Assignment {
    /// All segments: there is no other node.
    All,
    Shared {
        placement: Placement,
        node: Arc<str>,
    },
}

impl Assignment {
    pub(crate) fn of(
        membership: Option<&Membership>,
        groups: &ResourceGroups,
        meta: &CollectionMeta,
    ) -> Self {
        let Some(Membership { members, me }) = membership else {
            return Self::All;
        };
        let mut all = members.now().to_vec();
        match all.iter_mut().find(|member| member.node == me.node) {
            // The member list shows the query-node role only once the node is ready.
            Some(listed) => listed.roles.clone_from(&me.roles),
            None => all.push(me.clone()),
        }
        Self::Shared {
            placement: placement(&all, groups, meta.load.as_ref()),
            node: Arc::clone(&me.node),
        }
    }

    /// Tells whether a segment is assigned to this node.
    pub(crate) fn predicate(&self) -> impl Fn(SegmentId) -> bool {
        let shared = match self {
            Self::All => None,
            Self::Shared { placement, node } => Some(placement.of_node(node)),
        };
        move |segment| shared.as_ref().is_none_or(|own| own.holds(segment))
    }
}
