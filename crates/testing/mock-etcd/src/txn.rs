//! Reads, writes and transactions, with etcd's default limits.

use etcd_client::{
    CompareOp,
    proto::{
        PbCompare, PbDeleteRequest, PbDeleteResponse, PbKeyValue, PbPutRequest, PbPutResponse,
        PbRangeRequest, PbRangeResponse, PbResponseOp, PbTargetUnion as Target,
        PbTxnOpRequest as Op, PbTxnOpResponse as Answer, PbTxnRequest, PbTxnRequestOp,
        PbTxnResponse,
    },
};
use tonic::Status;

use crate::{keys::contains, state::State};

/// The default of etcd's `--max-txn-ops`.
const OPERATIONS_MAX: usize = 128;

impl State {
    pub(crate) fn range(&self, request: &PbRangeRequest) -> Result<PbRangeResponse, Status> {
        self.check_range(request)?;
        let or_max = |number: i64| if number > 0 { number } else { i64::MAX };
        let mut response = PbRangeResponse {
            header: self.header(),
            ..PbRangeResponse::default()
        };
        for kv in self
            .data
            .keys
            .at(&request.key, &request.range_end, or_max(request.revision))
        {
            response.count += 1;
            if request.count_only {
                continue;
            }
            response.more = response.count > or_max(request.limit);
            if !response.more {
                let mut kv = kv.clone();
                if request.keys_only {
                    kv.value.clear();
                }
                response.kvs.push(kv);
            }
        }
        Ok(response)
    }

    pub(crate) fn put(&mut self, request: PbPutRequest) -> Result<PbPutResponse, Status> {
        self.check_put(&request)?;
        let mut response = self.apply_put(request);
        self.commit();
        response.header = self.header();
        Ok(response)
    }

    pub(crate) fn delete(&mut self, request: &PbDeleteRequest) -> Result<PbDeleteResponse, Status> {
        check_key(&request.key)?;
        let mut response = self.apply_delete(request);
        self.commit();
        response.header = self.header();
        Ok(response)
    }

    pub(crate) fn txn(&mut self, request: PbTxnRequest) -> Result<PbTxnResponse, Status> {
        let PbTxnRequest {
            compare,
            success,
            failure,
        } = request;
        if compare.len().max(success.len()).max(failure.len()) > OPERATIONS_MAX {
            return Err(Status::invalid_argument(
                "etcdserver: too many operations in txn request",
            ));
        }
        let success = operations(success)?;
        let failure = operations(failure)?;
        let succeeded = compare.iter().all(|condition| self.holds(condition));
        let chosen = if succeeded { success } else { failure };
        // Nothing may fail once the first operation is applied.
        for op in &chosen {
            match op {
                Op::RequestRange(range) => self.check_range(range)?,
                Op::RequestPut(put) => self.check_put(put)?,
                Op::RequestDeleteRange(delete) => check_key(&delete.key)?,
                Op::RequestTxn(_) => return Err(Status::unimplemented("nested transactions")),
            }
        }
        let mut responses = Vec::new();
        for op in chosen {
            let response = Some(match op {
                Op::RequestRange(range) => Answer::ResponseRange(self.range(&range)?),
                Op::RequestPut(put) => Answer::ResponsePut(self.apply_put(put)),
                Op::RequestDeleteRange(delete) => {
                    Answer::ResponseDeleteRange(self.apply_delete(&delete))
                }
                Op::RequestTxn(_) => unreachable!("refused above"),
            });
            responses.push(PbResponseOp { response });
        }
        self.commit();
        Ok(PbTxnResponse {
            header: self.header(),
            succeeded,
            responses,
        })
    }

    fn check_range(&self, request: &PbRangeRequest) -> Result<(), Status> {
        check_key(&request.key)?;
        let filters = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        if filters != [0; 4] || request.sort_order != 0 || request.sort_target != 0 {
            return Err(Status::unimplemented("sorted or filtered ranges"));
        }
        match request.revision {
            ..=0 => Ok(()),
            revision => self.data.keys.check_revision(revision),
        }
    }

    fn check_put(&self, request: &PbPutRequest) -> Result<(), Status> {
        check_key(&request.key)?;
        if request.ignore_value || request.ignore_lease {
            return Err(Status::unimplemented(
                "puts that keep the value or the lease",
            ));
        }
        match request.lease {
            0 => Ok(()),
            id => self.check_lease(id),
        }
    }

    fn apply_put(&mut self, request: PbPutRequest) -> PbPutResponse {
        let keys = &mut self.data.keys;
        let prev_kv = keys
            .current(&request.key, &[])
            .find(|_| request.prev_kv)
            .cloned();
        keys.put(request.key, request.value, request.lease);
        PbPutResponse {
            header: None,
            prev_kv,
        }
    }

    fn apply_delete(&mut self, request: &PbDeleteRequest) -> PbDeleteResponse {
        let keys = &mut self.data.keys;
        let found: Vec<_> = keys
            .current(&request.key, &request.range_end)
            .cloned()
            .collect();
        for kv in &found {
            keys.delete(kv.key.clone());
        }
        PbDeleteResponse {
            header: None,
            deleted: found.len() as i64,
            prev_kvs: if request.prev_kv { found } else { Vec::new() },
        }
    }

    /// Evaluates a condition. On a range, it must hold for each key. An absent key has version and
    /// revisions of zero, and no value.
    fn holds(&self, condition: &PbCompare) -> bool {
        let holds_for = |kv: &PbKeyValue| {
            let order = match &condition.target_union {
                Some(Target::Version(version)) => kv.version.cmp(version),
                Some(Target::CreateRevision(revision)) => kv.create_revision.cmp(revision),
                Some(Target::ModRevision(revision)) => kv.mod_revision.cmp(revision),
                Some(Target::Lease(lease)) => kv.lease.cmp(lease),
                Some(Target::Value(value)) if kv.version > 0 => kv.value.cmp(value),
                Some(Target::Value(_)) | None => return false,
            };
            match condition.result() {
                CompareOp::Equal => order.is_eq(),
                CompareOp::NotEqual => order.is_ne(),
                CompareOp::Greater => order.is_gt(),
                CompareOp::Less => order.is_lt(),
            }
        };
        let mut found = self.data.keys.current(&condition.key, &condition.range_end);
        holds_for(found.next().unwrap_or(&PbKeyValue::default())) && found.all(holds_for)
    }
}

fn check_key(key: &[u8]) -> Result<(), Status> {
    match key {
        [] => Err(Status::invalid_argument("etcdserver: key is not provided")),
        _ => Ok(()),
    }
}

/// The operations of one branch. A key that it puts must not be put again or deleted.
fn operations(branch: Vec<PbTxnRequestOp>) -> Result<Vec<Op>, Status> {
    let all: Vec<Op> = branch.into_iter().filter_map(|op| op.request).collect();
    for op in &all {
        let Op::RequestPut(put) = op else { continue };
        let writes = all.iter().filter(|other| match other {
            Op::RequestPut(other) => other.key == put.key,
            Op::RequestDeleteRange(other) => contains(&other.key, &other.range_end, &put.key),
            Op::RequestRange(_) | Op::RequestTxn(_) => false,
        });
        if writes.count() > 1 {
            return Err(Status::invalid_argument(
                "etcdserver: duplicate key given in txn request",
            ));
        }
    }
    Ok(all)
}
