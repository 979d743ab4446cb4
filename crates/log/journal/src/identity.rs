//! The identity of a disk, and its generation: a counter of starts that is also raised while the
//! node runs.
//!
//! The file has its final length from the beginning, so a start needs no free space. It contains
//! everything twice. The copies are written and synced one after the other, so that one is always
//! intact after a crash, and damage to one does no harm.

use std::{io, path::Path, sync::Arc};

use holdfast_disk::{Disk, DiskFile, write_all_at};
use holdfast_wal_protocol::{StorageId, messages::ClusterId};

use crate::{
    error::{JournalError, corrupt, failed},
    file::file_number,
    file_index,
    format::{BLOCK, BLOCK_LEN, COUNT_MAX, array_at, open_block, seal_block, u64_at},
};

const MAGIC: [u8; 8] = *b"HOLDFQLI";
const VERSION: u32 = 1;
pub(crate) const NAME: &str = "identity";
const DRAFT: &str = "identity.new";

/// What the opener of a journal expects of its identity.
#[derive(Clone, Copy, Debug)]
pub struct ExpectedIdentity {
    /// The cluster that the journal must belong to.
    pub cluster: ClusterId,
    /// The id that the disk must have, if it is known.
    pub storage: Option<StorageId>,
    /// Random ids for a new journal in an empty directory: of the storage, and of the journal.
    pub fresh: (StorageId, [u8; 16]),
}

impl ExpectedIdentity {
    /// Accepts any disk of `cluster`. An empty directory gets a new identity with random ids.
    #[must_use]
    pub fn new(cluster: ClusterId) -> Self {
        let random = || *uuid::Uuid::new_v4().as_bytes();
        Self {
            cluster,
            storage: None,
            fresh: (StorageId(random()), random()),
        }
    }
}

/// Identity of a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster that the journal belongs to.
    pub cluster: ClusterId,
    /// Id of the disk, created with its first journal and never reused.
    pub storage: StorageId,
    /// Id of the journal. It keeps bytes of another journal from being mistaken for its own.
    pub journal: [u8; 16],
    /// A counter that rises at each start, and periodically while the node runs. If a disk comes
    /// back with a lower generation than the cluster remembers, it is an old copy.
    pub generation: u64,
    /// Damage may have destroyed promises at some time. They cannot be restored, and soon nothing
    /// else shows the damage, so this stays set forever. The cluster does not rely on such a disk
    /// until it is emptied and gets a new identity.
    pub may_lack_promises: bool,
}

/// Reads the identity in `dir` without starting the journal; `None` if there is none yet. Call this
/// before [`crate::Journal::open`], which counts a start: otherwise an old copy that is started
/// often enough would look up to date.
///
/// # Errors
/// [`JournalError`].
pub fn stored_identity(disk: &dyn Disk, dir: &Path) -> Result<Option<Identity>, JournalError> {
    disk.create_dir(dir).map_err(failed("create", dir))?;
    let names = disk.list(dir).map_err(failed("list", dir))?;
    if names.iter().any(|name| name == NAME) {
        Ok(Some(IdentityFile::read(disk, dir)?.identity))
    } else {
        Ok(None)
    }
}

/// Progress of a journal's creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The first file may not exist yet.
    Creating,
    /// The first file exists.
    Created,
}

/// The open identity file.
#[derive(Debug)]
pub(crate) struct IdentityFile {
    file: Arc<dyn DiskFile>,
    pub(crate) identity: Identity,
    pub(crate) phase: Phase,
    /// Number of the newest file at the last start.
    pub(crate) newest: u64,
    /// Which of the identity's two copies to write first.
    first: u64,
}

impl IdentityFile {
    /// Opens the identity. Creates one if `names` shows that there never was a journal. The result
    /// still has the generation of the last start; [`Self::store`] begins the next one.
    pub(crate) fn open(
        disk: &dyn Disk,
        dir: &Path,
        names: &[String],
        expected_identity: &ExpectedIdentity,
    ) -> Result<Self, JournalError> {
        let path = dir.join(NAME);
        if !names.iter().any(|n| n == NAME) {
            let ours = |n: &&String| file_number(n).is_some() || file_index::number(n).is_some();
            if let Some(other) = names.iter().find(ours) {
                return Err(JournalError::Missing {
                    path: dir.to_owned(),
                    problem: format!("there is {other}, but no file {NAME:?}"),
                });
            }
            let draft_left = names.iter().any(|n| n == DRAFT);
            create(disk, dir, draft_left, expected_identity).map_err(failed("create", &path))?;
        }
        let opened = Self::read(disk, dir)?;
        let found = opened.identity;
        if found.cluster != expected_identity.cluster {
            return Err(JournalError::ForeignCluster {
                path: dir.to_owned(),
                found: found.cluster,
                expected: expected_identity.cluster,
            });
        }
        match expected_identity.storage {
            Some(expected) if expected != found.storage => Err(JournalError::ForeignStorage {
                path: dir.to_owned(),
                found: found.storage,
                expected,
            }),
            _ => Ok(opened),
        }
    }

    /// Opens an existing identity.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, JournalError> {
        let path = dir.join(NAME);
        let file = disk.open(&path).map_err(failed("open", &path))?;
        let copies = read_copies(&*file, &path)?;
        let newest = copies.iter().flatten().max_by_key(|c| c.0.generation);
        let Some(&(identity, phase, newest)) = newest else {
            return Err(corrupt(&path, 0, "neither copy of the identity is intact"));
        };
        if let Some(at) = copies.iter().position(Result::is_err) {
            // The cause is an interrupted start or damage. This start repairs both.
            tracing::warn!(
                path = %path.display(), copy = at,
                "one copy of the journal's identity is damaged: this start repairs it"
            );
        }
        // An interrupted write must leave one reliable copy, so the other copy is written first.
        // That is the damaged one, or else the newer one, which may be only in the page cache.
        let doubt = |copy: &IdentityCopy| copy.as_ref().map_or(u64::MAX, |c| c.0.generation);
        let first = u64::from(doubt(&copies[1]) > doubt(&copies[0]));
        Ok(Self {
            file,
            identity,
            phase,
            newest,
            first,
        })
    }

    /// What is wrong with each of the two copies.
    pub(crate) fn problems(&self, path: &Path) -> Result<[Option<String>; 2], JournalError> {
        Ok(read_copies(&*self.file, path)?.map(Result::err))
    }

    /// Stores a new state durably. A higher generation counts as a start.
    pub(crate) fn store(
        &mut self,
        generation: u64,
        phase: Phase,
        newest: u64,
    ) -> Result<(), io::Error> {
        let identity = Identity {
            generation,
            ..self.identity
        };
        for copy in [self.first, 1 - self.first] {
            write_all_at(&*self.file, &encode(&identity, phase, newest), copy * BLOCK)?;
            self.file.sync()?;
        }
        self.identity = identity;
        self.phase = phase;
        self.newest = newest;
        Ok(())
    }
}

type IdentityCopy = Result<(Identity, Phase, u64), String>;

fn read_copies(file: &dyn DiskFile, path: &Path) -> Result<[IdentityCopy; 2], JournalError> {
    if file.len().map_err(failed("measure", path))? < 2 * BLOCK {
        return Err(corrupt(path, 0, "cut short"));
    }
    let mut blocks = [[0; BLOCK_LEN]; 2];
    for (at, block) in (0..).zip(&mut blocks) {
        file.read_exact_at(block, at * BLOCK)
            .map_err(failed("read", path))?;
    }
    Ok(blocks.map(|block| decode(&block)))
}

fn create(
    disk: &dyn Disk,
    dir: &Path,
    draft_left: bool,
    expected_identity: &ExpectedIdentity,
) -> io::Result<()> {
    let draft = dir.join(DRAFT);
    if draft_left {
        disk.remove(&draft)?;
    }
    let (storage, journal) = expected_identity.fresh;
    let identity = Identity {
        cluster: expected_identity.cluster,
        storage,
        journal,
        generation: 0,
        may_lack_promises: false,
    };
    let file = disk.create(&draft)?;
    file.allocate(2 * BLOCK)?;
    for copy in 0..2 {
        write_all_at(&*file, &encode(&identity, Phase::Creating, 0), copy * BLOCK)?;
    }
    file.sync()?;
    disk.rename(&draft, &dir.join(NAME))?;
    disk.sync_dir(dir)
}

fn encode(identity: &Identity, phase: Phase, newest: u64) -> [u8; BLOCK_LEN] {
    let mut block = [0; BLOCK_LEN];
    block[..8].copy_from_slice(&MAGIC);
    block[8..12].copy_from_slice(&VERSION.to_le_bytes());
    block[12] = u8::from(phase == Phase::Created);
    block[13] = u8::from(identity.may_lack_promises);
    block[16..32].copy_from_slice(&identity.cluster.0);
    block[32..48].copy_from_slice(&identity.storage.0);
    block[48..64].copy_from_slice(&identity.journal);
    block[64..72].copy_from_slice(&identity.generation.to_le_bytes());
    block[72..80].copy_from_slice(&newest.to_le_bytes());
    seal_block(&mut block);
    block
}

fn decode(block: &[u8; BLOCK_LEN]) -> IdentityCopy {
    open_block(block, &MAGIC, VERSION)?;
    let identity = Identity {
        cluster: ClusterId(array_at(block, 16)),
        storage: StorageId(array_at(block, 32)),
        journal: array_at(block, 48),
        generation: u64_at(block, 64),
        may_lack_promises: block[13] != 0,
    };
    let phase = match block[12] {
        0 => Phase::Creating,
        _ => Phase::Created,
    };
    let newest = u64_at(block, 72);
    if identity.generation.max(newest) < COUNT_MAX {
        Ok((identity, phase, newest))
    } else {
        Err("a counter exceeds its maximum".to_owned())
    }
}
