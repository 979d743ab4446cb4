//! The record that describes a cluster member, and its encoding in the metadata store.

use std::sync::Arc;

use holdfast_meta::{MetaError, envelope, keys};
use holdfast_proto::persisted::member as pb;
use prost::Message;

use crate::connectivity::Connectivity;

/// Prefix of all members.
pub(crate) const PREFIX: &str = keys::MEMBERS;

/// What a process does in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum MemberRole {
    /// Serves the public API.
    Proxy,
    /// Executes DDL, and schedules background jobs.
    Coordinator,
    /// Owns channels.
    StreamNode,
    /// Serves flushed rows.
    QueryNode,
    /// Builds indexes and merges segments.
    Worker,
}

/// A process of the cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// The member's name: unique in the cluster, and stable across restarts.
    pub node: Arc<str>,
    /// Distinguishes one start of the process from the next.
    pub incarnation: u64,
    /// Failure domain: the rack, room or provider's zone that the process runs in.
    pub zone: Arc<str>,
    /// The roles that the process runs.
    pub roles: Vec<MemberRole>,
    /// `host:port` at which other processes call this member.
    pub address: Arc<str>,
    /// `host:port` of the public API; empty without [`MemberRole::Proxy`].
    pub public_address: Arc<str>,
    /// `host:port` of the health and metrics endpoints.
    pub http_address: Arc<str>,
    /// The member's share of the work, relative to other members with the same role. Greater than
    /// 0.
    pub weight: f64,
    /// Whether the member is about to stop. It then gets no new work, and other members take over
    /// its existing work.
    pub leaving: bool,
    /// Version of the server program.
    pub version: Arc<str>,
    /// The member's memory budget in bytes; 0 if unknown.
    pub memory_budget: u64,
    /// The highest format level that the member's release supports.
    pub format_level: u32,
    /// The results of its probes of other members. `None` if its release makes no probes.
    pub connectivity: Option<Connectivity>,
}

impl Member {
    /// Whether the member runs `role`.
    #[must_use]
    pub fn has(&self, role: MemberRole) -> bool {
        self.roles.contains(&role)
    }

    pub(crate) fn key(&self) -> String {
        format!("{PREFIX}{}", self.node)
    }

    pub(crate) fn encode(&self) -> bytes::Bytes {
        let role = |role: &MemberRole| match role {
            MemberRole::Proxy => pb::Role::Proxy,
            MemberRole::Coordinator => pb::Role::Coordinator,
            MemberRole::StreamNode => pb::Role::StreamNode,
            MemberRole::QueryNode => pb::Role::QueryNode,
            MemberRole::Worker => pb::Role::Worker,
        };
        let message = pb::Member {
            node: self.node.to_string(),
            incarnation: self.incarnation,
            zone: self.zone.to_string(),
            roles: self.roles.iter().map(|r| role(r).into()).collect(),
            address: self.address.to_string(),
            public_address: self.public_address.to_string(),
            http_address: self.http_address.to_string(),
            weight: self.weight,
            leaving: self.leaving,
            version: self.version.to_string(),
            // A process writes only its own entry.
            format_level: self.format_level,
            memory_budget: self.memory_budget,
            connectivity: self.connectivity.as_ref().map(Into::into),
        };
        envelope::seal(&self.key(), &message.encode_to_vec())
    }

    pub(crate) fn decode(key: &str, value: &bytes::Bytes) -> Result<Self, MetaError> {
        let damaged = |problem: String| MetaError::Damaged {
            what: key.to_owned(),
            problem,
        };
        let message = pb::Member::decode(envelope::open(key, value)?);
        let message = message.map_err(|e| damaged(e.to_string()))?;
        let known = message.roles().filter_map(|role| match role {
            // A role that only later versions know: this version never needs such a member.
            pb::Role::Unknown => None,
            pb::Role::Proxy => Some(MemberRole::Proxy),
            pb::Role::Coordinator => Some(MemberRole::Coordinator),
            pb::Role::StreamNode => Some(MemberRole::StreamNode),
            pb::Role::QueryNode => Some(MemberRole::QueryNode),
            pb::Role::Worker => Some(MemberRole::Worker),
        });
        let known = known.collect();
        let pb::Member {
            node,
            incarnation,
            zone,
            roles: _,
            address,
            public_address,
            http_address,
            weight,
            leaving,
            version,
            format_level,
            memory_budget,
            connectivity,
        } = message;
        if !(weight.is_finite() && weight > 0.0) {
            return Err(damaged(format!(
                "its weight is {weight}, and must be above 0"
            )));
        }
        Ok(Self {
            node: node.into(),
            incarnation,
            zone: zone.into(),
            roles: known,
            address: address.into(),
            public_address: public_address.into(),
            http_address: http_address.into(),
            weight,
            leaving,
            version: version.into(),
            memory_budget,
            format_level,
            connectivity: connectivity.map(Into::into),
        })
    }
}

#[cfg(test)]
pub(crate) fn example(node: &str, incarnation: u64) -> Member {
    Member {
        node: node.into(),
        incarnation,
        zone: "zone-1".into(),
        roles: vec![MemberRole::StreamNode, MemberRole::Worker],
        address: "127.0.0.1:19531".into(),
        public_address: "".into(),
        http_address: "127.0.0.1:9091".into(),
        weight: 1.5,
        leaving: false,
        connectivity: None,
        version: "0.0.0".into(),
        memory_budget: 0,
        format_level: holdfast_meta::FormatLevel::NEWEST.number(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_survives_its_bytes_and_damage_is_refused() {
        let member = example("a", 7);
        let bytes = member.encode();
        assert_eq!(Member::decode(&member.key(), &bytes).unwrap(), member);
        for at in 0..bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 1;
            let refused = Member::decode(&member.key(), &damaged.into());
            assert!(refused.is_err(), "byte {at}");
        }
        let weightless = Member {
            weight: 0.0,
            ..member
        };
        let refused = Member::decode(&weightless.key(), &weightless.encode()).unwrap_err();
        assert!(refused.to_string().contains("weight"), "{refused}");
    }

    #[test]
    fn roles_of_a_later_version_are_ignored() {
        let member = example("a", 7);
        let mut message =
            pb::Member::decode(envelope::open(&member.key(), &member.encode()).unwrap()).unwrap();
        message.roles.push(99);
        let bytes = envelope::seal(&member.key(), &message.encode_to_vec());
        assert_eq!(Member::decode(&member.key(), &bytes).unwrap(), member);
    }
}
