//! The state of the member: its data, its leases and its watches.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use etcd_client::proto::{
    PbLeaseGrantRequest, PbLeaseGrantResponse, PbLeaseKeepAliveResponse, PbMember,
    PbMemberListResponse, PbResponseHeader, PbStatusResponse,
};
use tokio::{sync::Notify, time::Instant};
use tonic::Status;

use crate::{
    Faults,
    keys::{Keys, NO_END},
    watch::WatchStream,
};

const CLUSTER_ID: u64 = 0xc1;
const MEMBER_ID: u64 = 1;
/// The minimum time to live of a lease, in seconds. etcd derives it from its election timeout.
const TTL_MIN: i64 = 2;

/// All that etcd keeps on its disk.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub(crate) keys: Keys,
    /// The time to live of each lease, in seconds.
    leases: BTreeMap<i64, i64>,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) data: Snapshot,
    pub(crate) faults: Faults,
    pub(crate) streams: BTreeMap<i64, WatchStream>,
    /// Counts restarts. No connection or request outlives a restart.
    pub(crate) starts: u64,
    /// Tells the server to look at `starts` and the leases.
    pub(crate) changed: Arc<Notify>,
    /// When each lease expires. Only the server sets deadlines, since the holder of a handle may
    /// have another clock.
    deadlines: BTreeMap<i64, Instant>,
    last_id: i64,
}

pub(crate) fn no_leader() -> Status {
    Status::unavailable("etcdserver: no leader")
}

fn deadline(ttl: i64) -> Instant {
    Instant::now() + Duration::from_secs(ttl.unsigned_abs())
}

impl State {
    pub(crate) fn header(&self) -> Option<PbResponseHeader> {
        Some(PbResponseHeader {
            cluster_id: CLUSTER_ID,
            member_id: MEMBER_ID,
            revision: self.data.keys.revision(),
            raft_term: self.starts,
        })
    }

    pub(crate) fn status(&self) -> PbStatusResponse {
        let size = self.data.keys.size() as i64;
        PbStatusResponse {
            header: self.header(),
            version: "3.5.0".to_owned(),
            db_size: size,
            db_size_in_use: size,
            leader: MEMBER_ID,
            ..PbStatusResponse::default()
        }
    }

    /// The only member. It advertises no address.
    pub(crate) fn members(&self) -> PbMemberListResponse {
        let member = PbMember {
            id: MEMBER_ID,
            name: "mock".to_owned(),
            ..PbMember::default()
        };
        PbMemberListResponse {
            header: self.header(),
            members: vec![member],
        }
    }

    pub(crate) fn next_id(&mut self) -> i64 {
        self.last_id += 1;
        self.last_id
    }

    pub(crate) fn restart(&mut self) {
        self.starts += 1;
        self.last_id = self
            .data
            .leases
            .keys()
            .copied()
            .fold(self.last_id, i64::max);
        self.streams.clear();
        self.deadlines.clear();
        self.changed.notify_one();
    }

    pub(crate) fn set_faults(&mut self, faults: Faults) {
        self.faults = faults;
        if faults.unavailable {
            self.deadlines.clear();
            while let Some((_, stream)) = self.streams.pop_first() {
                stream.fail(no_leader());
            }
        }
        self.changed.notify_one();
    }

    /// Ends a transaction, and tells the watches.
    pub(crate) fn commit(&mut self) {
        let changes = self.data.keys.commit();
        if !changes.is_empty() {
            for stream in self.streams.values() {
                stream.publish(self, &changes);
            }
        }
    }

    pub(crate) fn check_lease(&self, id: i64) -> Result<(), Status> {
        if self.data.leases.contains_key(&id) {
            Ok(())
        } else {
            Err(Status::not_found("etcdserver: requested lease not found"))
        }
    }

    pub(crate) fn grant(
        &mut self,
        request: PbLeaseGrantRequest,
    ) -> Result<PbLeaseGrantResponse, Status> {
        let id = match request.id {
            0 => self.next_id(),
            id => id,
        };
        if self.data.leases.contains_key(&id) {
            return Err(Status::failed_precondition(
                "etcdserver: lease already exists",
            ));
        }
        let ttl = request.ttl.max(TTL_MIN);
        self.data.leases.insert(id, ttl);
        self.changed.notify_one();
        Ok(PbLeaseGrantResponse {
            header: self.header(),
            id,
            ttl,
            error: String::new(),
        })
    }

    pub(crate) fn keep_alive(&mut self, id: i64) -> PbLeaseKeepAliveResponse {
        let ttl = self.data.leases.get(&id).copied();
        self.deadlines.extend(ttl.map(|ttl| (id, deadline(ttl))));
        PbLeaseKeepAliveResponse {
            header: self.header(),
            id,
            ttl: ttl.unwrap_or(0),
        }
    }

    pub(crate) fn revoke(&mut self, id: i64) {
        self.data.leases.remove(&id);
        self.deadlines.remove(&id);
        let attached = self
            .data
            .keys
            .current(&[], NO_END)
            .filter(|kv| kv.lease == id);
        let attached: Vec<_> = attached.map(|kv| kv.key.clone()).collect();
        for key in attached {
            self.data.keys.delete(key);
        }
        self.commit();
    }

    pub(crate) fn revoke_all(&mut self) {
        while let Some((id, _)) = self.data.leases.pop_first() {
            self.revoke(id);
        }
    }

    /// Revokes the leases that have expired, and returns when the next one will.
    pub(crate) fn expire(&mut self) -> Option<Instant> {
        if self.faults.unavailable {
            return None;
        }
        for (id, ttl) in self.data.leases.clone() {
            if *self.deadlines.entry(id).or_insert_with(|| deadline(ttl)) <= Instant::now() {
                self.revoke(id);
            }
        }
        self.deadlines.values().copied().min()
    }
}
