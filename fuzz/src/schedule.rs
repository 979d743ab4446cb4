//! The texts of a schedule of backups.

use holdfast_meta::{Retention, Timing};

/// 2027-01-05T10:31:07.250Z, in Unix milliseconds.
const NOW_MS: u64 = 1_799_145_067_250;

/// Parses the input as an interval or a cron expression, and as rules of retention. What is accepted
/// must be read back from its own text, and must give a later time than any that it is asked about.
pub fn texts(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else {
        return;
    };
    if let Ok(timing) = text.parse::<Timing>() {
        assert_eq!(timing.to_string().parse().as_ref(), Ok(&timing), "{text}");
        let next = timing.next_after(NOW_MS);
        assert!(NOW_MS < next && next < u64::MAX, "{text}");
        assert_eq!(timing.next_after(next - 1), next, "{text}");
        assert_eq!(timing.next_after(u64::MAX), u64::MAX, "{text}");
    }
    if let Ok(retention) = text.parse::<Retention>() {
        assert_eq!(retention.to_string().parse(), Ok(retention), "{text}");
        let expired = retention.expired(&[0, NOW_MS, NOW_MS + 1].into());
        assert!(!expired.contains(&(NOW_MS + 1)), "{text}");
    }
}
