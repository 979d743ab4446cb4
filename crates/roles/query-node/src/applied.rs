//! How far the log is applied to a shard.

use holdfast_types::Lsn;
use tokio::sync::watch;

/// The position up to which every delete of the channel's log is applied to a shard. All shards of a
/// channel share it, so a new record costs nothing for those that it does not concern. Absent until
/// the shard has caught up with the log.
#[derive(Debug, Default)]
pub(crate) struct AppliedLog(watch::Sender<Option<watch::Receiver<Lsn>>>);

impl AppliedLog {
    /// Marks the shard as caught up: it has every delete up to the watched position.
    pub(crate) fn follow(&self, position: watch::Receiver<Lsn>) {
        self.0.send_replace(Some(position));
    }

    /// Marks the shard as missing deletes, until it has caught up again.
    pub(crate) fn lost(&self) {
        self.0.send_replace(None);
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.0.borrow().is_some()
    }

    pub(crate) fn upto(&self) -> Option<Lsn> {
        let position = self.0.borrow();
        position.as_ref().map(|position| *position.borrow())
    }

    /// Waits until every delete up to `lsn` is applied.
    pub(crate) async fn wait_for(&self, lsn: Lsn) {
        let mut shared = self.0.subscribe();
        loop {
            let caught_up = shared.wait_for(Option::is_some).await;
            let position = caught_up.ok().and_then(|position| position.clone());
            let mut position = position.expect("`self` has the sender, and the value was checked");
            if position.wait_for(|applied| *applied >= lsn).await.is_err() {
                // The follower has ended with its node, so nothing more comes.
                std::future::pending::<()>().await;
            }
            // Positions that the log lost are skipped, but only after every shard was notified.
            if self.has_caught_up() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_position_that_the_log_skipped_counts_only_after_the_shard_caught_up_again() {
        let log = watch::Sender::new(Lsn(5));
        let applied = AppliedLog::default();
        let mut fifth = Box::pin(applied.wait_for(Lsn(5)));
        assert!(fifth.as_mut().now_or_never().is_none());
        applied.follow(log.subscribe());
        assert!(fifth.now_or_never().is_some());
        let mut ninth = Box::pin(applied.wait_for(Lsn(9)));
        assert!(ninth.as_mut().now_or_never().is_none());
        applied.lost();
        log.send_replace(Lsn(9));
        assert!(ninth.as_mut().now_or_never().is_none());
        assert_eq!(applied.upto(), None);
        applied.follow(log.subscribe());
        assert!(ninth.now_or_never().is_some());
        assert_eq!(applied.upto(), Some(Lsn(9)));
    }
}
