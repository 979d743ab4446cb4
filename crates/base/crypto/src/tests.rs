//! Round trips, damage and golden bytes.
