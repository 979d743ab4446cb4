//! A simulated disk in memory that fails on demand: short writes, a full disk, failed reads, writes
//! and syncs, misdirected and lost writes, damaged bytes. Its power can fail after any operation,
//! and any part of what was not synced is then lost, sector by sector. Everything is derived from a
//! seed; there is no clock and no thread.

mod inode;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::disk::{Disk, DiskFile, Space};
use inode::{BLOCK, Content, Inode};

/// Reported duration of an operation on a healthy disk.
const QUICK: Duration = Duration::from_micros(100);
/// Reported duration of an operation that stalls.
const SLOW: Duration = Duration::from_secs(5);

/// Probability of each fault, from 0 to 1.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// A write takes only a part of its bytes and reports that.
    pub short_write: f64,
    /// A write fails half way because the disk is full, as on copy-on-write file systems.
    pub full_write: f64,
    /// A write fails after writing a part.
    pub failed_write: f64,
    /// A sync fails after making a part durable. As on Linux, the next sync then succeeds without
    /// doing anything.
    pub failed_sync: f64,
    /// A read fails.
    pub failed_read: f64,
    /// A write lands at another offset of the same file and is reported as done.
    pub misdirected_write: f64,
    /// A write is reported as done but never happens.
    pub lost_write: f64,
    /// An operation stalls. [`SimDisk::elapsed`] shows it.
    pub slow: f64,
    /// The reported free space is wrong, so that only a failed allocation reveals a full disk.
    pub free_space_lies: bool,
}

/// The simulated disk. Clones share the same disk.
#[derive(Clone)]
pub struct SimDisk(Arc<Mutex<World>>);

struct World {
    rng: StdRng,
    faults: Faults,
    capacity: u64,
    inodes: BTreeMap<u64, Inode>,
    inodes_made: u64,
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    pending: Vec<NameOp>,
    syncs: u64,
    operations: u64,
    bytes_read: u64,
    power_until: Option<u64>,
    /// Writes left until one is misdirected.
    misdirect: Option<u64>,
    elapsed: Duration,
}

#[derive(Clone)]
enum NameOp {
    Create(PathBuf, u64),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

impl SimDisk {
    /// An empty disk without faults.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(World {
            rng: StdRng::seed_from_u64(seed),
            faults: Faults::default(),
            capacity: u64::MAX / 2,
            inodes: BTreeMap::new(),
            inodes_made: 0,
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            pending: Vec::new(),
            syncs: 0,
            operations: 0,
            bytes_read: 0,
            power_until: None,
            misdirect: None,
            elapsed: Duration::ZERO,
        })))
    }

    /// Replaces the faults.
    pub fn set_faults(&self, faults: Faults) {
        self.world().faults = faults;
    }

    /// Leaves this much free space; `None` means practically unlimited.
    pub fn set_free(&self, free: Option<u64>) {
        let mut world = self.world();
        world.capacity = free.map_or(u64::MAX / 2, |free| world.used() + free);
    }

    /// Number of file syncs so far.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.world().syncs
    }

    /// Number of operations so far that changed the disk.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.world().operations
    }

    /// Number of bytes read so far.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.world().bytes_read
    }

    /// How long all operations so far would have taken.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.world().elapsed
    }

    /// After this many more writes, one lands at another offset of the same file and is reported as
    /// done.
    pub fn misdirect_write_after(&self, writes: u64) {
        self.world().misdirect = Some(writes);
    }

    /// The power fails after this many more operations that change the disk. From then on
    /// everything fails until [`Self::cut_power`] has decided what survives.
    pub fn fail_power_after(&self, operations: u64) {
        let mut world = self.world();
        world.power_until = Some(world.operations + operations);
    }

    /// Simulates a power cut, which loses all, some or none of the unsynced changes. Afterwards the
    /// power is back.
    pub fn cut_power(&self) {
        let kept = [0.0, 0.5, 1.0][self.world().rng.random_range(0..3)];
        self.cut_power_keeping(kept);
    }

    /// Simulates a power cut in which each unsynced sector survives with probability `kept`. A
    /// random prefix of the unsynced directory changes survives.
    pub fn cut_power_keeping(&self, kept: f64) {
        let world = &mut *self.world();
        world.power_until = None;
        for inode in world.inodes.values_mut() {
            if inode.durable.len() != inode.cached.len() && world.rng.random_bool(kept) {
                inode.durable.grow(inode.cached.len());
            }
            inode.sync_sectors(|| world.rng.random_bool(kept));
            inode.cached.clone_from(&inode.durable);
        }
        let ops = std::mem::take(&mut world.pending);
        let survive = world.rng.random_range(0..=ops.len());
        for op in ops.into_iter().take(survive) {
            apply(&mut world.durable_names, op);
        }
        world.names = world.durable_names.clone();
        let named: BTreeSet<u64> = world.names.values().copied().collect();
        world.inodes.retain(|id, _| named.contains(id));
    }

    /// Simulates a process crash on a machine that keeps running, so no data is lost. Cancels a
    /// planned power failure.
    pub fn restart_process(&self) {
        self.world().power_until = None;
    }

    /// Changes stored bytes silently.
    ///
    /// # Panics
    /// If there is no file of that name.
    pub fn damage(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        let mut world = self.world();
        let id = world.names[path];
        let inode = world.inodes.get_mut(&id).expect("named");
        let mut bytes = inode.cached.to_vec();
        change(&mut bytes);
        inode.cached = Content::new(&bytes);
        inode.durable.clone_from(&inode.cached);
    }

    /// The bytes of a file as a reader sees them.
    ///
    /// # Panics
    /// If there is no file of that name.
    #[must_use]
    pub fn bytes(&self, path: &Path) -> Vec<u8> {
        let world = self.world();
        world.inodes[&world.names[path]].cached.to_vec()
    }

    /// Creates or replaces a file, durably.
    pub fn put(&self, path: &Path, bytes: &[u8]) {
        self.world().put(path, Content::new(bytes));
    }

    /// Every file with the bytes that would survive a power cut.
    #[must_use]
    pub fn durable_files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let world = self.world();
        let files = world.durable_files();
        files.map(|(path, c)| (path.clone(), c.to_vec())).collect()
    }

    /// Another disk with the same durable bytes, like a disk image. It lacks everything that was
    /// not synced.
    #[must_use]
    pub fn image(&self, seed: u64) -> Self {
        let copy = Self::new(seed);
        for (path, content) in self.world().durable_files() {
            copy.world().put(path, content);
        }
        copy
    }

    fn world(&self) -> MutexGuard<'_, World> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimDisk")
    }
}

impl World {
    fn used(&self) -> u64 {
        let len = |id: &u64| self.inodes[id].cached.len() as u64;
        self.names.values().map(len).sum()
    }

    fn add(&mut self, inode: Inode) -> u64 {
        self.inodes_made += 1;
        self.inodes.insert(self.inodes_made, inode);
        self.inodes_made
    }

    fn put(&mut self, path: &Path, content: Content) {
        let id = self.add(Inode::synced(content));
        self.names.insert(path.to_owned(), id);
        self.durable_names.insert(path.to_owned(), id);
    }

    /// Files whose names would survive a power cut, with the bytes that would survive. A deleted
    /// file has lost its bytes.
    fn durable_files(&self) -> impl Iterator<Item = (&PathBuf, Content)> {
        let files = self.durable_names.iter();
        files.map(|(path, id)| {
            let inode = self.inodes.get(id);
            (
                path,
                inode.map_or_else(Content::default, |i| i.durable.clone()),
            )
        })
    }

    fn hit(&mut self, probability: f64) -> bool {
        probability > 0.0 && self.rng.random_bool(probability)
    }

    /// Called before every operation that changes the disk.
    fn change(&mut self) -> io::Result<()> {
        self.powered()?;
        self.operations += 1;
        let slow = self.hit(self.faults.slow);
        self.elapsed += if slow { SLOW } else { QUICK };
        Ok(())
    }

    fn powered(&self) -> io::Result<()> {
        if self.power_until.is_some_and(|end| self.operations >= end) {
            Err(io::Error::other("the power is off"))
        } else {
            Ok(())
        }
    }

    fn name_op(&mut self, op: NameOp) {
        apply(&mut self.names, op.clone());
        self.pending.push(op);
    }

    fn find(&self, path: &Path) -> io::Result<u64> {
        self.powered()?;
        let id = self.names.get(path).copied();
        id.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn inode(&mut self, id: u64) -> io::Result<&mut Inode> {
        // A file that was opened before a power cut may not exist after it.
        self.inodes
            .get_mut(&id)
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

fn apply(names: &mut BTreeMap<PathBuf, u64>, op: NameOp) {
    match op {
        NameOp::Create(path, id) => drop(names.insert(path, id)),
        NameOp::Rename(from, to) => {
            if let Some(id) = names.remove(&from) {
                names.insert(to, id);
            }
        }
        NameOp::Remove(path) => drop(names.remove(&path)),
    }
}

fn broken() -> io::Error {
    io::Error::other("input/output error")
}

impl Disk for SimDisk {
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let world = self.world();
        world.powered()?;
        let inside = world.names.keys().filter(|p| p.parent() == Some(dir));
        let names = inside.filter_map(|p| p.file_name()?.to_str().map(str::to_owned));
        Ok(names.collect())
    }

    fn create_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let id = self.world().find(path)?;
        let disk = self.clone();
        Ok(Arc::new(SimFile { disk, id }))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut world = self.world();
        world.change()?;
        if world.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let id = world.add(Inode::default());
        world.name_op(NameOp::Create(path.to_owned(), id));
        let disk = self.clone();
        Ok(Arc::new(SimFile { disk, id }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut world = self.world();
        world.find(from)?;
        world.change()?;
        world.name_op(NameOp::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut world = self.world();
        world.find(path)?;
        world.change()?;
        world.name_op(NameOp::Remove(path.to_owned()));
        Ok(())
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        let world = &mut *self.world();
        world.change()?;
        if world.hit(world.faults.failed_sync) {
            return Err(broken());
        }
        for op in world.pending.drain(..) {
            apply(&mut world.durable_names, op);
        }
        Ok(())
    }

    fn space(&self, _dir: &Path) -> io::Result<Space> {
        let world = self.world();
        Ok(Space {
            free: if world.faults.free_space_lies {
                u64::MAX
            } else {
                world.capacity.saturating_sub(world.used())
            },
            total: world.capacity,
        })
    }
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    id: u64,
}

impl DiskFile for SimFile {
    fn len(&self) -> io::Result<u64> {
        let mut world = self.disk.world();
        world.powered()?;
        Ok(world.inode(self.id)?.cached.len() as u64)
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let world = &mut *self.disk.world();
        world.powered()?;
        if world.hit(world.faults.failed_read) {
            return Err(broken());
        }
        let offset = usize::try_from(offset).map_err(|_| io::ErrorKind::UnexpectedEof)?;
        let read = world.inode(self.id)?.cached.read(buf, offset);
        read.ok_or(io::ErrorKind::UnexpectedEof)?;
        world.bytes_read += buf.len() as u64;
        Ok(())
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<usize> {
        let world = &mut *self.disk.world();
        world.change()?;
        let part = world.rng.random_range(0..=buf.len());
        let faults = world.faults;
        let (len, result) = if world.hit(faults.failed_write) {
            (part, Err(broken()))
        } else if world.hit(faults.full_write) {
            (part, Err(io::ErrorKind::StorageFull.into()))
        } else if world.hit(faults.short_write) {
            (part.max(1), Ok(part.max(1)))
        } else if world.hit(faults.lost_write) {
            (0, Ok(buf.len()))
        } else {
            (buf.len(), Ok(buf.len()))
        };
        let mut at = usize::try_from(offset).map_err(|_| io::ErrorKind::InvalidInput)?;
        let chosen = world.misdirect == Some(0);
        world.misdirect = world.misdirect.and_then(|writes| writes.checked_sub(1));
        if chosen || world.hit(faults.misdirected_write) {
            let blocks = world.inode(self.id)?.cached.len() / BLOCK;
            at = world.rng.random_range(0..blocks.max(1)) * BLOCK;
        }
        world.inode(self.id)?.write(&buf[..len], at);
        result
    }

    fn allocate(&self, bytes: u64) -> io::Result<bool> {
        let world = &mut *self.disk.world();
        world.change()?;
        let held = world.inode(self.id)?.cached.len() as u64;
        if world.used() + bytes.saturating_sub(held) > world.capacity {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let len = usize::try_from(bytes.max(held)).map_err(|_| io::ErrorKind::StorageFull)?;
        world.inode(self.id)?.cached.grow(len);
        Ok(true)
    }

    fn sync(&self) -> io::Result<()> {
        let world = &mut *self.disk.world();
        world.change()?;
        world.syncs += 1;
        let failed = world.hit(world.faults.failed_sync);
        let inode = world.inodes.get_mut(&self.id);
        let inode = inode.ok_or(io::ErrorKind::NotFound)?;
        inode.durable.grow(inode.cached.len());
        // As on Linux: after a failed sync the pages count as clean, whether or not they reached
        // the disk, and the next sync succeeds without writing them.
        inode.sync_sectors(|| !failed || world.rng.random_bool(0.5));
        if failed { Err(broken()) } else { Ok(()) }
    }
}
