//! A cache of what was recently built from definitions. Reads ask for the analyzer of a field
//! repeatedly, and a dictionary takes a tenth of a second to load.

use std::{
    collections::HashMap,
    sync::{LazyLock, Mutex, PoisonError},
};

use crate::params::InvalidAnalyzer;

/// Number of cached definitions. The least recently used is evicted first. Few, because an analyzer
/// with a dictionary of its own takes tens of megabytes.
const KEPT_MAX: usize = 16;

/// The most recently built values, each with its definition.
pub(crate) struct Recent<T>(LazyLock<Mutex<Kept<T>>>);

struct Kept<T> {
    /// The cached values by definition, each with the sequence number of its last use.
    things: HashMap<String, (T, u64)>,
    requests: u64,
}

impl<T: Clone> Recent<T> {
    pub(crate) const fn new() -> Self {
        Self(LazyLock::new(|| {
            Mutex::new(Kept {
                things: HashMap::new(),
                requests: 0,
            })
        }))
    }

    /// Returns the cached value for `definition`, or builds it with `make` and caches it.
    pub(crate) fn get(
        &self,
        definition: &str,
        make: impl FnOnce() -> Result<T, InvalidAnalyzer>,
    ) -> Result<T, InvalidAnalyzer> {
        let kept = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(found) = kept().find(definition) {
            return Ok(found);
        }
        // Build without holding the lock, so that a slow definition delays nobody else.
        let made = make()?;
        kept().keep(definition, &made);
        Ok(made)
    }
}

impl<T: Clone> Kept<T> {
    fn find(&mut self, definition: &str) -> Option<T> {
        self.requests += 1;
        let (thing, last_request) = self.things.get_mut(definition)?;
        *last_request = self.requests;
        Some(thing.clone())
    }

    fn keep(&mut self, definition: &str, thing: &T) {
        if self.things.len() >= KEPT_MAX {
            let oldest = self.things.iter().min_by_key(|(_, (_, last))| *last);
            let oldest = oldest.map(|(definition, _)| definition.clone());
            self.things.remove(&oldest.unwrap_or_default());
        }
        let entry = (thing.clone(), self.requests);
        self.things.insert(definition.to_owned(), entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_requests_are_kept() {
        let recent = Recent::new();
        let made = std::cell::Cell::new(0);
        let get = |definition: usize| {
            let make = || {
                made.set(made.get() + 1);
                Ok(definition)
            };
            assert_eq!(recent.get(&definition.to_string(), make), Ok(definition));
        };
        (0..KEPT_MAX).for_each(get);
        (0..KEPT_MAX).for_each(get);
        assert_eq!(made.get(), KEPT_MAX);
        // The first definition was used again, so a different one is evicted.
        [0, KEPT_MAX, 0].into_iter().for_each(get);
        assert_eq!(made.get(), KEPT_MAX + 1);
        get(1);
        assert_eq!(made.get(), KEPT_MAX + 2);
    }
}
