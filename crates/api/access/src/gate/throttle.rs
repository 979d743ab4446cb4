//! Throttles logins by address. Each address has its passwords verified one after the other,
//! and waits longer after each wrong one. So an address that tries many passwords delays nobody
//! else.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// The number of wrong passwords that an address may send before it is slowed down.
const FREE_FAILURES: u32 = 5;
/// The pause once an address has sent [`FREE_FAILURES`] wrong passwords. It doubles with each
/// further failure.
const PAUSE_FIRST: Duration = Duration::from_millis(250);
/// Maximum number of times that the pause doubles.
const DOUBLED_MAX: u32 = 5;
/// Wrong passwords are forgotten when none followed for this long.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);
/// Calls of one address that may wait for their turn. Further ones are refused.
const WAITING_MAX: usize = 1_000;
/// Replaces [`WAITING_MAX`] for an address that has sent too many wrong passwords.
const WAITING_MAX_WHEN_SLOWED: usize = 16;
/// Maximum number of addresses that are tracked.
const CLIENTS_MAX: usize = 10_000;

/// All addresses that sent a password recently.
#[derive(Default)]
pub(super) struct LoginThrottle(Mutex<HashMap<IpAddr, Arc<Client>>>);

/// The throttling state of one client address.
#[derive(Default)]
pub(super) struct Client {
    waiting: AtomicUsize,
    /// A copy of [`Failures::count`] that can be read by waiting calls.
    wrong: AtomicUsize,
    turn: Arc<AsyncMutex<Failures>>,
}

/// The wrong passwords of an address.
#[derive(Default)]
struct Failures {
    count: u32,
    last: Duration,
}

/// The right to verify the next password of an address.
pub(super) struct Turn {
    client: Arc<Client>,
    wrong: OwnedMutexGuard<Failures>,
}

impl LoginThrottle {
    /// Returns the throttling state of an address. IPv6 addresses are grouped by /64, because a
    /// customer usually has a whole network. All unknown addresses share one state.
    pub(super) fn of(&self, address: Option<IpAddr>, now: Duration) -> Arc<Client> {
        let address = match address.map(|address| address.to_canonical()) {
            None => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            Some(IpAddr::V6(v6)) => {
                IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & (u128::MAX << 64)))
            }
            Some(v4) => v4,
        };
        let mut clients = self.0.lock();
        if clients.len() >= CLIENTS_MAX && !clients.contains_key(&address) {
            clients.retain(|_, client| !client.is_forgotten(now));
            if clients.len() >= CLIENTS_MAX {
                // An attacker with this many addresses is not slowed down by tracking them.
                clients.retain(|_, client| Arc::strong_count(client) > 1);
            }
        }
        Arc::clone(clients.entry(address).or_default())
    }
}

impl Client {
    /// Waits until no other password of the address is verified. `None` if too many wait already.
    pub(super) async fn turn(self: &Arc<Self>) -> Option<Turn> {
        let is_slowed = self.wrong.load(Ordering::Relaxed) > FREE_FAILURES as usize;
        let most = if is_slowed {
            WAITING_MAX_WHEN_SLOWED
        } else {
            WAITING_MAX
        };
        let waiting = Waiting::of(&self.waiting);
        if waiting.others >= most {
            return None;
        }
        let wrong = Arc::clone(&self.turn).lock_owned().await;
        Some(Turn {
            client: Arc::clone(self),
            wrong,
        })
    }

    fn is_forgotten(&self, now: Duration) -> bool {
        let wrong = self.turn.try_lock();
        wrong.is_ok_and(|wrong| now.saturating_sub(wrong.last) > FORGOTTEN_AFTER)
    }
}

impl Turn {
    /// How long the address still has to wait, because of its wrong passwords.
    pub(super) fn pause(&mut self, now: Duration) -> Duration {
        let Failures { count, last } = *self.wrong;
        if now.saturating_sub(last) > FORGOTTEN_AFTER {
            self.set(Failures::default());
            return Duration::ZERO;
        }
        let Some(beyond) = count.checked_sub(FREE_FAILURES) else {
            return Duration::ZERO;
        };
        let pause = PAUSE_FIRST * (1 << beyond.min(DOUBLED_MAX));
        (last + pause).saturating_sub(now)
    }

    /// Records that the password was wrong.
    pub(super) fn note_wrong(&mut self, now: Duration) {
        let count = self.wrong.count.saturating_add(1);
        self.set(Failures { count, last: now });
    }

    fn set(&mut self, wrong: Failures) {
        let count = wrong.count as usize;
        self.client.wrong.store(count, Ordering::Relaxed);
        *self.wrong = wrong;
    }
}

/// Counts a call that waits, until it is dropped.
struct Waiting<'c> {
    count: &'c AtomicUsize,
    others: usize,
}

impl<'c> Waiting<'c> {
    fn of(count: &'c AtomicUsize) -> Self {
        let others = count.fetch_add(1, Ordering::Relaxed);
        Self { count, others }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn wrong_passwords_make_an_address_wait_longer_and_longer() {
        let throttle = LoginThrottle::default();
        let now = 100 * SECOND;
        let client = throttle.of(Some([10, 0, 0, 1].into()), now);
        let mut turn = client.turn().await.unwrap();
        for _ in 0..FREE_FAILURES {
            assert_eq!(turn.pause(now), Duration::ZERO);
            turn.note_wrong(now);
        }
        assert_eq!(turn.pause(now), PAUSE_FIRST);
        assert_eq!(
            turn.pause(now + PAUSE_FIRST),
            Duration::ZERO,
            "it has waited"
        );
        turn.note_wrong(now);
        assert_eq!(turn.pause(now), 2 * PAUSE_FIRST);
        for _ in 0..100 {
            turn.note_wrong(now);
        }
        assert_eq!(turn.pause(now), 8 * SECOND);
        assert_eq!(turn.pause(now + 61 * SECOND), Duration::ZERO, "forgotten");
        assert_eq!(turn.pause(now), Duration::ZERO);
        drop(turn);
        let other = throttle.of(Some([10, 0, 0, 2].into()), now);
        assert_eq!(other.turn().await.unwrap().pause(now), Duration::ZERO);
    }

    #[tokio::test]
    async fn a_slowed_address_may_not_have_many_calls_waiting() {
        let throttle = LoginThrottle::default();
        let client = throttle.of(None, SECOND);
        let mut turn = client.turn().await.unwrap();
        for _ in 0..10 {
            turn.note_wrong(SECOND);
        }
        let mut waiting: Vec<_> = (0..WAITING_MAX_WHEN_SLOWED)
            .map(|_| Box::pin(client.turn()))
            .collect();
        for call in &mut waiting {
            assert!(futures::poll!(call).is_pending());
        }
        assert!(client.turn().await.is_none());
        drop(waiting);
        drop(turn);
        assert!(client.turn().await.is_some());
    }

    #[test]
    fn the_addresses_of_one_network_count_together() {
        let throttle = LoginThrottle::default();
        let of = |text: &str| throttle.of(Some(text.parse().unwrap()), SECOND);
        assert!(Arc::ptr_eq(&of("2001:db8::1"), &of("2001:db8::ffff:1")));
        assert!(!Arc::ptr_eq(&of("2001:db8::1"), &of("2001:db8:0:1::1")));
        assert!(Arc::ptr_eq(&of("::ffff:10.0.0.1"), &of("10.0.0.1")));
    }
}
