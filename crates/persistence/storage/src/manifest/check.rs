//! What every manifest must satisfy. Checked before one is written and after one is read.

use std::collections::{BTreeSet, HashSet};

use holdfast_types::{CollectionId, FileRole};

use crate::{
    DeleteLogEntry, FileEntry, IndexEntry, Manifest, ObjectPath, SegmentEntry, paths::ObjectName,
};

impl Manifest {
    /// Checks that the manifest is consistent and names only objects of its own collection. Files
    /// and indexes of segments may also be those of the same shard of an ancestor.
    ///
    /// # Errors
    /// A message that says what is wrong, and where.
    pub fn check(&self) -> Result<(), String> {
        let before = match &self.previous {
            Some(previous) => {
                self.own(&previous.object.path)?;
                let name = previous.object.path.name();
                if !matches!(name, ObjectName::Manifest { version, .. } if version == previous.version)
                {
                    return Err(format!(
                        "previous: {} is not a manifest of version {}",
                        previous.object.path, previous.version
                    ));
                }
                previous.version.0
            }
            None => 0,
        };
        if before.checked_add(1) != Some(self.version.0) {
            return Err(format!("version {} follows {before}", self.version));
        }
        let mut ids = HashSet::new();
        for segment in &self.segments {
            if !ids.insert(segment.id) {
                return Err(format!("segment {} is named twice", segment.id));
            }
            self.check_segment(segment)
                .map_err(|problem| format!("segment {}: {problem}", segment.id))?;
        }
        let mut reached = self.covers_lsn;
        for entry in &self.parked {
            entry.objects().try_for_each(|it| self.own(&it.path))?;
            if std::mem::replace(&mut reached, entry.last_lsn) >= entry.last_lsn {
                return Err(format!(
                    "parked records {} are out of order",
                    entry.object.path
                ));
            }
        }
        self.check_delete_logs()
    }

    fn check_segment(&self, segment: &SegmentEntry) -> Result<(), String> {
        if segment.rows == 0 || segment.rows > u64::from(u32::MAX) {
            return Err(format!("{} rows are not in 1..=2^32-1", segment.rows));
        }
        if segment.deleted_rows > segment.rows {
            return Err(format!(
                "{} of {} rows are deleted",
                segment.deleted_rows, segment.rows
            ));
        }
        if segment.min_ts > segment.max_ts {
            return Err(format!(
                "its timestamps go from {} down to {}",
                segment.min_ts, segment.max_ts
            ));
        }
        segment.check_bounds()?;
        if segment.is_mixed() {
            let mixed = &segment.mixed;
            let rows = mixed.iter().map(|(_, rows)| u128::from(*rows));
            if mixed.len() < 2
                || !mixed.is_sorted_by(|a, b| a.0 < b.0)
                || !segment.has_any_of(&[segment.partition])
            {
                return Err("its partitions are not ascending, or lack its own".to_owned());
            }
            if rows.sum::<u128>() > u128::from(segment.rows) {
                return Err(format!(
                    "its partitions have more than {} rows",
                    segment.rows
                ));
            }
        }
        let mut roles = HashSet::new();
        for FileEntry {
            role: expected,
            object,
        } in &segment.files
        {
            let is_shared = self.is_shared(&object.path)?;
            if !roles.insert(expected) {
                return Err(format!("file {expected:?} is named twice"));
            }
            let may_have_former_id = is_shared
                || segment.retired_at.is_some()
                || matches!(expected, FileRole::Vector(_) | FileRole::Centroids);
            match object.path.name() {
                ObjectName::SegmentFile {
                    segment: id, role, ..
                } if (id == segment.id || may_have_former_id) && role == *expected => {}
                _ => return Err(format!("{} is not its file {expected:?}", object.path)),
            }
        }
        if roles.contains(&FileRole::Updates) != segment.updates.is_some() {
            return Err("it has only one of an Updates file and its summary".to_owned());
        }
        let mut builds = HashSet::new();
        for entry in &segment.indexes {
            let IndexEntry {
                index: expected,
                build: by,
                object,
                field: _,
                kind: _,
            } = entry;
            let is_shared = self.is_shared(&object.path)?;
            if !builds.insert((expected, by)) {
                return Err(format!("build {by} of index {expected} is named twice"));
            }
            match object.path.name() {
                ObjectName::Index { index, build, .. }
                    if is_shared || (index == *expected && build == *by) => {}
                _ => return Err(format!("{} is not its index {expected}", object.path)),
            }
        }
        Ok(())
    }

    fn check_delete_logs(&self) -> Result<(), String> {
        let mut covered = None;
        for entry in &self.delete_logs {
            let DeleteLogEntry {
                object,
                first_lsn,
                last_lsn,
                min_ts,
                max_ts,
                count,
                updates,
            } = entry;
            let at = &object.path;
            self.own(at)?;
            match at.name() {
                ObjectName::DeleteLog { first, last, .. }
                    if first == *first_lsn && last == *last_lsn => {}
                _ => return Err(format!("{at} is not the delete log {first_lsn}-{last_lsn}")),
            }
            if first_lsn > last_lsn || covered.is_some_and(|c| c >= *first_lsn) {
                return Err(format!("delete log {at} is out of order"));
            }
            if *last_lsn > self.covers_lsn {
                return Err(format!("delete log {at} is past {}", self.covers_lsn));
            }
            if min_ts > max_ts || (*count, *updates) == (0, 0) {
                return Err(format!(
                    "delete log {at} is empty, or its timestamps are reversed"
                ));
            }
            covered = Some(*last_lsn);
        }
        Ok(())
    }

    /// Refuses a manifest that has other ancestors than these.
    pub(crate) fn check_ancestors(&self, allowed: &BTreeSet<CollectionId>) -> Result<(), String> {
        let mut others = self.paths();
        others.try_for_each(|path| {
            if allowed.contains(&path.name().collection()) {
                Ok(())
            } else {
                self.own(path)
            }
        })
    }

    /// Whether an object is an ancestor's. Its name then has the ids that it was written under.
    fn is_shared(&self, path: &ObjectPath) -> Result<bool, String> {
        match path.name().shard() {
            Some(of) if of.collection != self.shard.collection && of.index == self.shard.index => {
                Ok(true)
            }
            _ => self.own(path).map(|()| false),
        }
    }

    /// Refuses an object of another collection.
    fn own(&self, path: &ObjectPath) -> Result<(), String> {
        if path.name().collection() == self.shard.collection {
            return Ok(());
        }
        Err(format!(
            "{path} does not belong to collection {}",
            self.shard.collection
        ))
    }
}
