//! The time in which a certificate is valid, and the hosts that it names.

use std::time::Duration;

use rustls::{
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer, X509Certificate};

/// A certificate that expires within this time is reported.
const EXPIRES_SOON: Duration = Duration::from_secs(14 * 24 * 3600);

/// The time in which a certificate is valid, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Validity {
    pub(super) from: i64,
    pub(super) until: i64,
}

impl Validity {
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Result<Self, String> {
        let (_, parsed) =
            X509Certificate::from_der(certificate).map_err(|_| "is damaged".to_owned())?;
        let validity = parsed.validity();
        Ok(Self {
            from: validity.not_before.timestamp(),
            until: validity.not_after.timestamp(),
        })
    }

    /// Why the certificate is not accepted at this time, if so.
    pub(super) fn problem(self, now: UnixTime) -> Option<String> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now > self.until {
            return Some(format!("the certificate expired on {}", day(self.until)));
        }
        (now < self.from).then(|| format!("the certificate is only valid from {}", day(self.from)))
    }

    /// Whether the certificate expires within two weeks.
    pub(super) fn ends_soon(self, now: UnixTime) -> bool {
        let soon = now.as_secs().saturating_add(EXPIRES_SOON.as_secs());
        i64::try_from(soon).is_ok_and(|soon| soon > self.until)
    }

    /// Returns whether the certificate is valid and whether it expires soon. A change of either is
    /// worth reporting.
    pub(super) fn stage(self, now: UnixTime) -> (bool, bool) {
        (self.problem(now).is_none(), self.ends_soon(now))
    }

    pub(super) fn last_day(self) -> String {
        day(self.until)
    }
}

/// A time as `2026-12-31 12:00 UTC`.
fn day(unix: i64) -> String {
    let Ok(time) = OffsetDateTime::from_unix_timestamp(unix) else {
        return format!("second {unix}");
    };
    format!(
        "{} {:02}:{:02} UTC",
        time.date(),
        time.hour(),
        time.minute()
    )
}

/// Checks that clients which connect to `host` accept the certificate.
pub(super) fn check_host(certificate: &CertificateDer<'_>, host: &str) -> Result<(), String> {
    let name = ServerName::try_from(host)
        .map_err(|_| format!("{host:?} is neither a name nor an IP address"))?;
    let parsed = ParsedCertificate::try_from(certificate).map_err(|error| error.to_string())?;
    verify_server_name(&parsed, &name).map_err(|error| match error {
        rustls::Error::InvalidCertificate(rustls::CertificateError::NotValidForNameContext {
            presented,
            ..
        }) => format!(
            "the certificate is not for {host}, but for {}",
            if presented.is_empty() {
                "no host".to_owned()
            } else {
                presented.join(", ")
            }
        ),
        _ => format!("the certificate is not for {host}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_reported_before_and_after_their_time() {
        let from = 1_000_000_000;
        let until = 1_100_000_000;
        let validity = Validity { from, until };
        let at = |unix: i64| UnixTime::since_unix_epoch(Duration::from_secs(unix.unsigned_abs()));
        assert_eq!(validity.problem(at(from)), None);
        let problem = validity.problem(at(until + 1)).unwrap();
        assert_eq!(problem, "the certificate expired on 2004-11-09 11:33 UTC");
        assert!(
            validity
                .problem(at(from - 1))
                .unwrap()
                .contains("only valid from 2001-09-09")
        );
        let day = 24 * 3600;
        assert!(!validity.ends_soon(at(until - 15 * day)));
        assert!(validity.ends_soon(at(until - 13 * day)));
        let stages = [15 * day, 13 * day, -1].map(|left| validity.stage(at(until - left)));
        assert_eq!(stages, [(true, false), (true, true), (false, true)]);
    }
}
