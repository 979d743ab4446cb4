//! Imports that both sites have worked on. The new primary resumes a job by itself, and if the keys of
//! the old one had not arrived, it generates others for the same rows.

use std::collections::{HashMap, HashSet};

use holdfast_meta::{Job, JobState, KEY_BLOCK_ROWS, Work};
use holdfast_proto::persisted::salvage as pb;
use holdfast_types::{CollectionId, CollectionSchema, Failure, Namespace, Pk};

/// The imports into one collection. A job is known by the client id of its writes.
#[derive(Debug, Default)]
pub(super) struct Imports {
    /// Row ranges that the primary stored under other keys: first key at the former primary, row
    /// count, and first key here.
    moved: Vec<(i64, u64, i64)>,
    /// The jobs of the former primary, and whether the primary still lists each.
    shared: HashMap<u64, bool>,
    /// The jobs of which the primary has all rows.
    completed: HashSet<u64>,
    /// The jobs that no site has finished, or will.
    pub(super) abandoned: Vec<i64>,
}

impl Imports {
    /// Compares the imports of a salvage with the jobs of the primary.
    ///
    /// # Errors
    /// `InvalidArgument` while one of the imports is running at the primary with other keys.
    pub(super) fn of(
        id: CollectionId,
        saved: &[pb::Import],
        jobs: &[Job],
    ) -> Result<Self, Failure> {
        let mut imports = Self::default();
        let saved = || saved.iter().filter(|it| it.collection == id.0);
        for old in saved() {
            let is_listed = jobs.iter().any(|job| job.id == old.job);
            imports.shared.insert(old.job.unsigned_abs(), is_listed);
            if !is_listed && !old.has_ended {
                imports.abandoned.push(old.job);
            }
        }
        for job in jobs {
            let Work::Import(now) = &job.work else {
                continue;
            };
            if job.state == JobState::Completed {
                imports.completed.insert(job.id.unsigned_abs());
            }
            let old = saved().find(|old| old.job == job.id);
            let Some(old) = old.filter(|old| !old.keys.is_empty() && old.keys != now.keys) else {
                continue;
            };
            if !job.has_ended() {
                return Err(Failure::invalid(format!(
                    "import {} is running again, and stores some of the same rows: apply the salvage when it has ended",
                    job.id
                )));
            }
            let mut left = now.rows.min(old.rows);
            for (from, to) in old.keys.iter().zip(&now.keys) {
                let count = left.min(KEY_BLOCK_ROWS);
                imports.moved.push((*from, count, *to));
                left -= count;
            }
        }
        Ok(imports)
    }

    /// The key that a row of the former primary has here. The row stays in its namespace.
    pub(super) fn key_here(&self, schema: &CollectionSchema, key: Pk) -> Pk {
        if self.moved.is_empty() {
            return key;
        }
        if schema.has_namespaces()
            && let Some(namespace) = Namespace::of_key(&key)
            && let Ok(generated) = schema.client_key(&key)
        {
            return namespace.stored_key(&self.generated_here(generated));
        }
        self.generated_here(key)
    }

    /// The key that this site has generated in place of one of the former primary.
    fn generated_here(&self, key: Pk) -> Pk {
        let moved = |number: i64| {
            self.moved.iter().find_map(|(from, count, to)| {
                let offset = number.checked_sub(*from)?;
                (u64::try_from(offset).ok()? < *count).then(|| to + offset)
            })
        };
        let found = match &key {
            Pk::Int(number) => moved(*number).map(Pk::Int),
            Pk::Str(text) => text
                .parse()
                .ok()
                .and_then(moved)
                .map(|it| Pk::Str(it.to_string().into())),
        };
        found.unwrap_or(key)
    }

    /// Notes a write of the primary since the fork. Returns whether it is that of a shared import.
    pub(super) fn note_write(&mut self, client: u64) -> bool {
        let is_listed = self.shared.get(&client).copied();
        if is_listed == Some(false) {
            // The job was resumed here, and ended so long ago that it is no longer listed.
            self.completed.insert(client);
            self.abandoned.retain(|job| job.unsigned_abs() != client);
        }
        is_listed.is_some()
    }

    /// Whether the writes of this client are rows that the primary has imported too.
    pub(super) fn is_completed(&self, client: u64) -> bool {
        self.completed.contains(&client)
    }
}
