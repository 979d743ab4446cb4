//! Encrypted objects through every way in and out of a store.
