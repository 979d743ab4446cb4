//! Reads of segments whose files are in a bucket, and of which the cache has only some blocks.
//!
//! Such a read runs in rounds. It computes on the CPU pool until it lacks a block, and then lists
//! all blocks that it expects to need. Those are fetched together and pinned, without blocking a
//! thread. Then the read restarts, and gets further.

mod open;
mod search;

use std::{any::Any, sync::Arc};

use arrow_array::RecordBatch;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_index::{Cancel, FileBlock, MissingBlocks, RangedFile};
use holdfast_runtime::CpuPool;
use holdfast_segment::{CancelOnDrop, Input, SealedSegment, SegmentError, merge_fetched};
use holdfast_storage::{Block, PinnedBlocks, RangedObject};
use holdfast_types::{Failure, FieldId, RowIdx, Timestamp};

pub use self::open::{open_by_ranges, whole_file_bytes};
pub(crate) use self::search::search;
use crate::{Readable, memory::within_budget, readable::read_files_of};

/// Work that can be divided is done in parts that need about this many bytes of the cache.
const PART_BYTES: usize = 16 << 20;
/// Number of parts of a read that may wait for blocks at the same time.
const AT_ONCE: usize = 256;

/// Adapts a bucket object to the segment crate's interface for reading by ranges.
#[derive(Debug)]
struct BucketFile(RangedObject);

impl RangedFile for BucketFile {
    fn name(&self) -> &str {
        self.0.info().path.as_str()
    }

    fn size(&self) -> usize {
        usize::try_from(self.0.info().plain_size()).unwrap_or(usize::MAX)
    }

    fn read(&self, block: FileBlock, at: usize, out: &mut [u8]) -> bool {
        self.0.read(block_of(block), at, out)
    }
}

fn block_of(block: FileBlock) -> Block {
    Block {
        offset: block.offset,
        len: block.len,
        crc32c: block.crc32c,
    }
}

/// The segments, if they are sealed and any of them is read by ranges.
pub(crate) fn if_any<'a, S: Readable>(
    segments: impl Iterator<Item = &'a Arc<S>> + Clone,
) -> Option<Vec<Arc<SealedSegment>>> {
    let is_ranged = |s: &Arc<S>| s.sealed().is_some_and(SealedSegment::is_read_by_ranges);
    if !segments.clone().any(is_ranged) {
        return None;
    }
    let sealed = |s: &Arc<S>| {
        (Arc::clone(s) as Arc<dyn Any + Send + Sync>)
            .downcast::<SealedSegment>()
            .ok()
    };
    segments.map(sealed).collect()
}

/// Runs `read` on the pool, fetching missing blocks and retrying until it completes. `segments` are
/// the segments that it reads.
pub(crate) async fn in_rounds<T: Send + 'static>(
    pool: &CpuPool,
    segments: Vec<Arc<SealedSegment>>,
    read: impl Fn(&Cancel) -> Result<T, SegmentError> + Send + Sync + 'static,
) -> Result<T, Failure> {
    let cancel = CancelOnDrop::new();
    let mut pinned = PinnedBlocks::default();
    let shared = Arc::new((segments, read));
    loop {
        let shared = Arc::clone(&shared);
        let cancel = within_budget(pool, cancel.flag());
        let round = pool.run(move || {
            let (segments, read) = &*shared;
            let segments: Vec<&SealedSegment> = segments.iter().map(|s| &**s).collect();
            read_files_of(&segments, || match read(&cancel) {
                Err(SegmentError::Missing(missing)) => Ok(Err(missing)),
                other => other.map(Ok),
            })
        });
        let missing = match round.await?? {
            Ok(done) => return Ok(done),
            Err(missing) => blocks_of(missing)?,
        };
        pinned.fetch(missing).await?;
    }
}

fn blocks_of(missing: MissingBlocks) -> Result<Vec<(RangedObject, Block)>, Failure> {
    let blocks = missing.0.into_iter().map(|(file, block)| {
        let file = (&*file as &dyn Any).downcast_ref::<BucketFile>()?;
        Some((file.0.clone(), block_of(block)))
    });
    let blocks: Option<Vec<_>> = blocks.collect();
    blocks.ok_or_else(|| Failure::internal("a read lacks blocks of a file that is in no bucket"))
}

/// Runs `reads` concurrently, and returns their results in order.
pub(crate) async fn together<T>(
    reads: Vec<impl Future<Output = Result<T, Failure>>>,
) -> Result<Vec<T>, Failure> {
    stream::iter(reads).buffered(AT_ONCE).try_collect().await
}

/// The result of `read` for each segment.
pub(crate) async fn read_each<T: Send + 'static>(
    pool: &CpuPool,
    segments: Vec<Arc<SealedSegment>>,
    read: impl Fn(&SealedSegment, &Cancel) -> Result<T, SegmentError> + Send + Sync + 'static,
) -> Result<Vec<T>, Failure> {
    let read = Arc::new(read);
    let mut reads = Vec::with_capacity(segments.len());
    for segment in segments {
        let read = Arc::clone(&read);
        let own = vec![Arc::clone(&segment)];
        reads.push(in_rounds(pool, own, move |cancel| read(&segment, cancel)));
    }
    together(reads).await
}

/// Fetches the values of `columns` and the IVF indexes over `indexes` into the cache, which
/// evicts them like other blocks. Does nothing for a segment that was opened as a whole.
///
/// # Errors
/// A file is missing, damaged or unreachable.
pub async fn prewarm(
    pool: &CpuPool,
    segment: &Arc<SealedSegment>,
    columns: &[FieldId],
    indexes: &[FieldId],
) -> Result<(), Failure> {
    let segment = Arc::clone(segment);
    let columns = columns.to_vec();
    let indexes = indexes.to_vec();
    let listed = pool.run(move || blocks_of(segment.blocks_of_fields(&columns, &indexes)));
    let mut part = Vec::new();
    let mut bytes = 0;
    let mut blocks = listed.await??.into_iter().peekable();
    // One part at a time, so that reads get their turn.
    while let Some((object, block)) = blocks.next() {
        bytes += block.len;
        part.push((object, block));
        if bytes >= PART_BYTES || blocks.peek().is_none() {
            let mut pinned = PinnedBlocks::default();
            pinned.fetch(std::mem::take(&mut part)).await?;
            bytes = 0;
        }
    }
    Ok(())
}

/// Returns the fields of a segment's `rows` at `at`, in that order. If blocks must be fetched, those of the
/// rows `next` may be prefetched too.
pub(crate) async fn fetch(
    pool: &CpuPool,
    segment: Arc<SealedSegment>,
    rows: Vec<RowIdx>,
    next: Vec<RowIdx>,
    fields: Vec<FieldId>,
    at: Timestamp,
) -> Result<RecordBatch, Failure> {
    fetch_for(pool, segment, rows, next, fields, Vec::new(), at).await
}

/// Like [`fetch`], by [`SealedSegment::fetch_for`].
pub(crate) async fn fetch_for(
    pool: &CpuPool,
    segment: Arc<SealedSegment>,
    rows: Vec<RowIdx>,
    next: Vec<RowIdx>,
    fields: Vec<FieldId>,
    inputs: Vec<Input>,
    at: Timestamp,
) -> Result<RecordBatch, Failure> {
    let mut parts = Vec::new();
    let mut left = Vec::from([(0, rows.len())]);
    let shared = Arc::new((segment, rows, next, fields, inputs));
    while let Some((start, end)) = left.pop() {
        let own = vec![Arc::clone(&shared.0)];
        let shared = Arc::clone(&shared);
        let read = in_rounds(pool, own, move |_| {
            let (segment, rows, next, fields, inputs) = &*shared;
            match segment.fetch_for(&rows[start..end], fields, inputs, at) {
                Err(SegmentError::Missing(missing)) => {
                    if end - start > 1 && missing.bytes() > PART_BYTES {
                        return Ok(None);
                    }
                    let mut with_next = segment.blocks_of_rows(next, fields);
                    with_next.add(missing.clone());
                    let fits = with_next.bytes() <= PART_BYTES;
                    Err(if fits { with_next } else { missing }.into())
                }
                other => other.map(Some),
            }
        });
        match read.await? {
            Some(batch) => parts.push(((start..end).collect(), batch)),
            None => left.extend([(start.midpoint(end), end), (start, start.midpoint(end))]),
        }
    }
    if let [(_, batch)] = &parts[..] {
        return Ok(RecordBatch::clone(batch));
    }
    Ok(pool.run(move || merge_fetched(&parts)).await??)
}
