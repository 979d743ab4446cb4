//! The state machine that decides when a keyring is locked. Its inputs are the results of
//! unwrapping and the monotonic time.

use std::{sync::Arc, time::Duration};

use holdfast_crypto::{DataKey, KeyId};
use holdfast_meta::keyring::Keyring;

use crate::{root_keys::RootKeyError, wrapping::Unwrapped};

/// Pause before a denial is confirmed. A token or a file may have been in the middle of a renewal.
const CONFIRM_AFTER: Duration = Duration::from_secs(2);
/// Pause between attempts during an outage.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// What a process knows of one keyring.
#[derive(Debug, Default)]
pub(crate) struct KeyringState {
    /// The keyring at the last attempt.
    pub(crate) tried: Option<Arc<Keyring>>,
    pub(crate) unwrapped: Option<Unwrapped>,
    /// Why the last attempt failed.
    pub(crate) error: Option<RootKeyError>,
    failing_since: Option<Duration>,
    /// Denials since the last success.
    denials: u32,
}

impl KeyringState {
    pub(crate) fn is_locked(&self) -> bool {
        self.tried.is_some() && self.unwrapped.is_none()
    }

    pub(crate) fn key(&self, id: KeyId) -> Option<DataKey> {
        let secret = self.unwrapped.as_ref()?.data_keys.get(&id.version)?;
        Some(DataKey::new(id, secret.clone()))
    }

    pub(crate) fn key_count(&self) -> usize {
        self.unwrapped.as_ref().map_or(0, |it| it.data_keys.len())
    }

    pub(crate) fn problem(&self) -> Option<String> {
        self.error.as_ref().map(ToString::to_string)
    }

    /// Decrypts the data keys that a rotation has added, which needs no root key.
    pub(crate) fn add_new_keys(&mut self, keyring: &Keyring) {
        if let Some(old) = &self.unwrapped
            && let Some(new) = Unwrapped::new(keyring, &old.root_key, old.own_key.clone())
        {
            self.unwrapped = Some(new);
        }
    }

    /// Takes the result of an attempt to unwrap.
    pub(crate) fn observe(
        &mut self,
        keyring: Arc<Keyring>,
        result: Result<Unwrapped, RootKeyError>,
        now: Duration,
        grace: Duration,
    ) {
        match result {
            Ok(unwrapped) => {
                *self = Self::default();
                self.unwrapped = Some(unwrapped);
            }
            Err(error) => {
                let is_denial = matches!(error, RootKeyError::Denied(_));
                self.denials = self.denials.saturating_add(is_denial.into());
                let since = *self.failing_since.get_or_insert(now);
                if self.denials > 1 || now.saturating_sub(since) >= grace {
                    self.unwrapped = None;
                }
                self.error = Some(error);
            }
        }
        self.tried = Some(keyring);
    }

    /// The time until the next attempt.
    pub(crate) fn pause(&self, interval: Duration) -> Duration {
        match self.error {
            Some(RootKeyError::Outage(_)) => interval.min(RETRY_AFTER),
            Some(RootKeyError::Denied(_)) if !self.is_locked() => interval.min(CONFIRM_AFTER),
            Some(RootKeyError::Denied(_)) | None => interval,
        }
    }
}
