//! Accounts for space in the local cache, and closes segments to free some.
//!
//! The cache can't evict the files of an open segment, so the node keeps two sums within the cache's
//! size. Shards *claim* room for what they load in advance; one that gets none loads on demand. Open
//! segments *pin* their files; before another is opened, the least recently read are closed.

use std::time::Duration;

use holdfast_types::{Code, Failure};
use metrics::counter;
use tokio::{sync::watch, time::timeout};

use crate::{node::Node, opening::Purpose};

/// How long closed segments get to finish their reads before more are closed.
const RELEASE_WAIT: Duration = Duration::from_millis(100);

/// The part of the cache that open segments may use.
#[derive(Debug)]
pub(crate) struct CacheBudget {
    /// Nine tenths of the cache. The rest is for flushes, merges and blocks.
    bytes_max: u64,
    claimed: watch::Sender<u64>,
    pinned: watch::Sender<u64>,
    /// Held while room is made, so that small segments do not keep a large one waiting.
    queue: tokio::sync::Mutex<()>,
}

/// Claimed or pinned cache bytes, which are released when this is dropped.
#[derive(Debug)]
pub(crate) struct Share {
    sum: watch::Sender<u64>,
    bytes: u64,
}

/// The cache space available to open segments. Without a cache, files are mapped in place, and
/// everything fits.
pub(crate) fn room_bytes(cache_bytes_max: Option<u64>) -> u64 {
    cache_bytes_max.map_or(u64::MAX, |bytes| bytes / 10 * 9)
}

impl CacheBudget {
    pub(crate) fn new(cache_bytes_max: Option<u64>) -> Self {
        Self {
            bytes_max: room_bytes(cache_bytes_max),
            claimed: watch::Sender::new(0),
            pinned: watch::Sender::new(0),
            queue: tokio::sync::Mutex::default(),
        }
    }

    /// Replaces the claim `old` by one of `bytes`. If that does not fit, releases `old` and returns
    /// `None`.
    pub(crate) fn claim(&self, old: Option<Share>, bytes: u64) -> Option<Share> {
        let claim = old.unwrap_or_else(|| Share::empty(&self.claimed));
        claim.resized(bytes, self.bytes_max)
    }

    /// Bytes that no shard has claimed.
    pub(crate) fn unclaimed(&self) -> u64 {
        self.bytes_max - *self.claimed.borrow()
    }

    /// Bytes that can be pinned without closing a segment.
    pub(crate) fn free(&self) -> u64 {
        self.target().saturating_sub(*self.pinned.borrow())
    }

    /// Maximum bytes that one read opens at a time, to leave space for other reads.
    pub(crate) fn batch_bytes_max(&self) -> u64 {
        self.free().max(self.unclaimed() / 2)
    }

    /// The pinned size beyond which on-demand segments are closed, to leave space for cached
    /// blocks.
    fn target(&self) -> u64 {
        self.bytes_max - self.unclaimed() / 4
    }

    fn try_pin(&self, bytes: u64, limit: u64) -> Option<Share> {
        Share::empty(&self.pinned).resized(bytes, limit)
    }

    /// By how much pinning `bytes` would exceed `limit`.
    fn excess(&self, bytes: u64, limit: u64) -> u64 {
        let pinned = self.pinned.borrow().saturating_add(bytes);
        pinned.saturating_sub(limit)
    }
}

impl Share {
    fn empty(sum: &watch::Sender<u64>) -> Self {
        Self {
            sum: sum.clone(),
            bytes: 0,
        }
    }

    /// Resizes the share to `bytes`. `None` if growing it would take the total beyond `limit`.
    fn resized(mut self, bytes: u64, limit: u64) -> Option<Self> {
        let old = self.bytes;
        let fits = self.sum.send_if_modified(|sum| {
            let new = (*sum - old).saturating_add(bytes);
            let fits = bytes <= old || new <= limit;
            if fits {
                *sum = new;
            }
            fits
        });
        fits.then(|| {
            self.bytes = bytes;
            self
        })
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Moves up to `bytes` into a share of their own.
    pub(crate) fn split(&mut self, bytes: u64) -> Self {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        Self {
            sum: self.sum.clone(),
            bytes,
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.sum.send_modify(|sum| *sum -= self.bytes);
    }
}

impl Node {
    /// Pins `bytes` of cache space. If necessary, closes segments and waits for their reads to end.
    ///
    /// # Errors
    /// `QuotaExceeded` if the cache is too small; `Unavailable` if reads hold it for too long.
    pub(crate) async fn pin(&self, bytes: u64, purpose: Purpose) -> Result<Share, Failure> {
        let room = &self.room;
        if let Some(pin) = room.try_pin(bytes, room.target()) {
            return Ok(pin);
        }
        if bytes > room.bytes_max {
            return Err(Failure::new(
                Code::QuotaExceeded,
                format!(
                    "a segment needs {bytes} bytes in the local cache, which has room for {}: raise \
                     store.cache_bytes_max",
                    room.bytes_max
                ),
            ));
        }
        let making_room = async {
            let _turn = room.queue.lock().await;
            let mut pinned = room.pinned.subscribe();
            loop {
                self.close_least_recently_read(room.excess(bytes, room.target()), false);
                // Otherwise this read could never be answered.
                if purpose == Purpose::Read && bytes > room.unclaimed() {
                    self.close_least_recently_read(room.excess(bytes, room.bytes_max), true);
                }
                if let Some(pin) = room.try_pin(bytes, room.bytes_max) {
                    return pin;
                }
                let released = pinned.wait_for(|pinned| *pinned <= room.bytes_max - bytes);
                drop(timeout(RELEASE_WAIT, released).await);
            }
        };
        let pin = timeout(self.options.wait_max, making_room).await;
        pin.map_err(|_| {
            Failure::new(
                Code::Unavailable,
                "the local cache is full of segments that are being read; try again, or raise \
                 store.cache_bytes_max",
            )
        })
    }

    /// Closes segments that pin about `bytes`: those loaded in advance if `warm`, or else the others.
    pub(crate) fn close_least_recently_read(&self, mut bytes: u64, warm: bool) {
        if bytes == 0 {
            return;
        }
        let shards = self.all_shards();
        let mut open = Vec::new();
        for (at, shard) in shards.iter().enumerate() {
            let pins = shard.pins(warm).into_iter();
            open.extend(pins.map(|(used, id, bytes)| (used, at, id, bytes)));
        }
        open.sort_unstable();
        let now = self.components.clock.monotonic();
        for (_, at, id, pinned) in open {
            shards[at].close(id);
            counter!("holdfast_query_node_evicted_segments_total").increment(1);
            if warm {
                shards[at].check_at(now + self.options.retry_max);
            }
            bytes = bytes.saturating_sub(pinned);
            if bytes == 0 {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_that_outgrows_the_cache_leaves_its_room_to_others() {
        let room = CacheBudget::new(Some(1_000));
        let first = room.claim(None, 500);
        let second = room.claim(None, 400);
        assert!(first.is_some() && second.is_some());
        assert!(room.claim(None, 1).is_none());
        assert!(room.claim(first, 501).is_none());
        assert_eq!(room.unclaimed(), 500);
        assert_eq!(room.claim(second, 900).map(|c| c.bytes()), Some(900));
        assert_eq!(room.unclaimed(), 900);
    }

    #[test]
    fn a_pin_is_released_segment_by_segment() {
        let room = CacheBudget::new(Some(1_000));
        let mut both = room.try_pin(600, room.target()).unwrap();
        let one = both.split(200);
        assert_eq!(room.free(), 75);
        assert!(room.try_pin(76, room.target()).is_none());
        drop(both);
        assert_eq!((room.free(), one.bytes()), (475, 200));
    }
}
