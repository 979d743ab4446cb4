//! The limits of a transaction, which are the same for all stores.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{
    Compare, Expect, MAX_KEY_BYTES, MAX_TXN_BYTES, MAX_TXN_OPERATIONS, MAX_VALUE_BYTES, MetaError,
    Txn,
};

impl Txn {
    /// Splits changes that need not be atomic into as few transactions as the limits allow, puts
    /// first. Each transaction has all compares.
    #[must_use]
    pub fn into_batches(self) -> Vec<Self> {
        let Self {
            compares,
            puts,
            deletes,
        } = self;
        let size = |Compare { key, expect }: &Compare| match expect {
            Expect::Value(value) => key.len() + value.len(),
            _ => key.len(),
        };
        let room = (
            MAX_TXN_OPERATIONS.saturating_sub(compares.len()),
            MAX_TXN_BYTES.saturating_sub(compares.iter().map(size).sum()),
        );
        let puts = puts.into_iter().map(|(key, value)| (key, Some(value)));
        let mut batches: Vec<Self> = Vec::new();
        let mut operations_left = 0;
        let mut bytes_left = 0;
        for (key, value) in puts.chain(deletes.into_iter().map(|key| (key, None))) {
            let bytes = key.len() + value.as_ref().map_or(0, Bytes::len);
            let batch = match batches.pop_if(|_| operations_left > 0 && bytes <= bytes_left) {
                Some(last) => last,
                None => {
                    (operations_left, bytes_left) = room;
                    Self {
                        compares: compares.clone(),
                        ..Self::default()
                    }
                }
            };
            operations_left = operations_left.saturating_sub(1);
            bytes_left = bytes_left.saturating_sub(bytes);
            batches.push(match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            });
        }
        batches
    }

    /// Refuses a transaction that exceeds a limit.
    ///
    /// # Errors
    /// [`MetaError::Refused`] with the limit.
    pub fn check(&self) -> Result<(), MetaError> {
        let Self {
            compares,
            puts,
            deletes,
        } = self;
        let operations = compares.len() + puts.len() + deletes.len();
        if operations > MAX_TXN_OPERATIONS {
            return Err(MetaError::Refused(format!(
                "{operations} operations, at most {MAX_TXN_OPERATIONS} are allowed"
            )));
        }
        let changed = || puts.iter().map(|(key, _)| key).chain(deletes);
        let keys = || compares.iter().map(|c| &c.key).chain(changed());
        for key in keys() {
            if key.is_empty() || key.len() > MAX_KEY_BYTES {
                return Err(MetaError::Refused(format!(
                    "a key of {} bytes is not in 1..={MAX_KEY_BYTES}",
                    key.len()
                )));
            }
        }
        let mut bytes: usize = keys().map(String::len).sum();
        let compared = compares.iter().filter_map(|c| match &c {
            Compare {
                key,
                expect: Expect::Value(value),
            } => Some((key, value)),
            _ => None,
        });
        for (key, value) in puts.iter().map(|(key, value)| (key, value)).chain(compared) {
            if value.len() > MAX_VALUE_BYTES {
                return Err(MetaError::Refused(format!(
                    "the value of {key:?} has {} bytes, at most {MAX_VALUE_BYTES} are allowed",
                    value.len()
                )));
            }
            bytes += value.len();
        }
        if bytes > MAX_TXN_BYTES {
            return Err(MetaError::Refused(format!(
                "{bytes} bytes of keys and values, at most {MAX_TXN_BYTES} are allowed"
            )));
        }
        let mut seen = BTreeSet::new();
        if let Some(repeated) = changed().find(|key| !seen.insert(*key)) {
            return Err(MetaError::Refused(format!("{repeated:?} is changed twice")));
        }
        Ok(())
    }
}
