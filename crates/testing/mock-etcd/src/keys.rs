//! Keys with their history.

use std::{collections::BTreeMap, mem, ops::Bound, sync::Arc};

use etcd_client::proto::PbKeyValue;
use tonic::Status;

/// The end of a range that includes all later keys.
pub(crate) const NO_END: &[u8] = &[0];

/// A key at one revision. Version 0 is a tombstone.
pub(crate) type Version = Arc<PbKeyValue>;

/// Whether a key is in a range. A range with an empty end is a single key.
pub(crate) fn contains(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    match end {
        [] => key == start,
        NO_END => key >= start,
        _ => key >= start && key < end,
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Keys {
    /// The versions of each key, oldest first.
    versions: BTreeMap<Vec<u8>, Vec<Version>>,
    /// The changes since the last compaction, in order.
    history: Vec<Version>,
    /// The changes of the running transaction.
    uncommitted: Vec<Version>,
    commits: i64,
    compacted: i64,
}

impl Keys {
    pub(crate) fn revision(&self) -> i64 {
        // An empty etcd is at revision 1.
        self.commits + 1
    }

    pub(crate) fn compacted(&self) -> i64 {
        self.compacted
    }

    /// The total size of all versions, in bytes.
    pub(crate) fn size(&self) -> usize {
        let all = self.versions.values().flatten();
        all.map(|kv| kv.key.len() + kv.value.len()).sum()
    }

    pub(crate) fn check_revision(&self, revision: i64) -> Result<(), Status> {
        if revision > self.revision() {
            Err(Status::out_of_range(
                "etcdserver: mvcc: required revision is a future revision",
            ))
        } else if revision < self.compacted {
            Err(compacted())
        } else {
            Ok(())
        }
    }

    pub(crate) fn at(
        &self,
        start: &[u8],
        end: &[u8],
        revision: i64,
    ) -> impl Iterator<Item = &PbKeyValue> {
        self.versions
            .range::<[u8], _>((Bound::Included(start), Bound::Unbounded))
            .take_while(move |(key, _)| contains(start, end, key))
            .filter_map(move |(_, all)| all.iter().rfind(|kv| kv.mod_revision <= revision))
            .filter(|kv| kv.version > 0)
            .map(|kv| &**kv)
    }

    /// Returns the live keys in a range, including the changes of the running transaction.
    pub(crate) fn current(&self, start: &[u8], end: &[u8]) -> impl Iterator<Item = &PbKeyValue> {
        self.at(start, end, i64::MAX)
    }

    /// The changes of this revision and all later ones.
    pub(crate) fn since(&self, revision: i64) -> &[Version] {
        &self.history[self
            .history
            .partition_point(|kv| kv.mod_revision < revision)..]
    }

    pub(crate) fn put(&mut self, key: Vec<u8>, value: Vec<u8>, lease: i64) {
        let mod_revision = self.revision() + 1;
        let before = self.current(&key, &[]).next();
        let (create_revision, version) =
            before.map_or((mod_revision, 1), |kv| (kv.create_revision, kv.version + 1));
        self.push(PbKeyValue {
            key,
            create_revision,
            mod_revision,
            version,
            value,
            lease,
        });
    }

    pub(crate) fn delete(&mut self, key: Vec<u8>) {
        self.push(PbKeyValue {
            key,
            mod_revision: self.revision() + 1,
            ..PbKeyValue::default()
        });
    }

    fn push(&mut self, kv: PbKeyValue) {
        let kv = Arc::new(kv);
        self.uncommitted.push(Arc::clone(&kv));
        self.versions.entry(kv.key.clone()).or_default().push(kv);
    }

    /// Ends a transaction and returns its changes. It takes a revision only if there are any.
    pub(crate) fn commit(&mut self) -> Vec<Version> {
        self.commits += i64::from(!self.uncommitted.is_empty());
        self.history.extend_from_slice(&self.uncommitted);
        mem::take(&mut self.uncommitted)
    }

    pub(crate) fn compact(&mut self, revision: i64) -> Result<(), Status> {
        self.check_revision(revision)?;
        if revision == self.compacted {
            return Err(compacted());
        }
        self.compacted = revision;
        // Like etcd before 3.5.16, this forgets the deletes of the revision itself.
        let is_kept = |kv: &Version| kv.mod_revision > revision || kv.version > 0;
        self.history
            .retain(|kv| kv.mod_revision >= revision && is_kept(kv));
        self.versions.retain(|_, all| {
            let older = all.partition_point(|kv| kv.mod_revision <= revision);
            all.drain(..older.saturating_sub(1));
            all.retain(is_kept);
            !all.is_empty()
        });
        Ok(())
    }
}

fn compacted() -> Status {
    Status::out_of_range("etcdserver: mvcc: required revision has been compacted")
}
