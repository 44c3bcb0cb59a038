//! The doctor's checks of certificate expiry.

use std::path::Path;

use node::{Clock as _, SystemClock, config::TlsConfig};
use transport::expires_at_ms;

use super::CheckResult;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// Warn this long before a certificate expires, which leaves time to renew it in working hours.
const EXPIRY_WARNING_MS: u64 = 14 * DAY_MS;

/// Checks the node's CA, client and peer certificates.
pub(super) fn check_all(tls: &TlsConfig) -> Vec<CheckResult> {
    let now = SystemClock.now().0;
    let files = [
        ("ca", &tls.ca_file),
        ("client-cert", &tls.client_certificate),
        ("peer-cert", &tls.peer_certificate),
    ];
    files.into_iter().map(|(name, path)| check_file(name, path, now)).collect()
}

fn check_file(name: &'static str, path: &Path, now_ms: u64) -> CheckResult {
    let pem = match std::fs::read(path) {
        Ok(pem) => pem,
        Err(error) => return CheckResult::skipped(name, format!("{}: {error}", path.display())),
    };
    let Some(expires_ms) = expires_at_ms(&pem) else {
        let finding = format!("{} is not a certificate", path.display());
        return CheckResult::failed(
            name,
            finding,
            "replace it with a certificate chain in PEM format",
        );
    };
    let days = |ms: u64| ms / DAY_MS;
    let fix = "run `synod cert rotate`, or replace the file and restart the node";
    if expires_ms <= now_ms {
        let finding = format!("{} expired {} days ago", path.display(), days(now_ms - expires_ms));
        CheckResult::failed(name, finding, fix)
    } else {
        let remaining_ms = expires_ms - now_ms;
        let finding = format!("{} is valid for {} more days", path.display(), days(remaining_ms));
        if remaining_ms < EXPIRY_WARNING_MS {
            CheckResult::warning(name, finding, fix)
        } else {
            CheckResult::ok(name, finding)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::CheckStatus;
    use super::*;

    #[test]
    fn status_depends_on_the_days_until_expiry() {
        let dir = tempfile::tempdir().expect("a directory");
        let (ca, _) = transport::ca::CertificateAuthority::create("test").expect("a CA");
        let path = dir.path().join("ca.pem");
        std::fs::write(&path, ca.certificate_pem()).expect("writable");
        let expires_ms =
            expires_at_ms(&std::fs::read(&path).expect("readable")).expect("a certificate");
        let state = |now| check_file("ca", &path, now).status;
        let states =
            [state(expires_ms - 90 * DAY_MS), state(expires_ms - DAY_MS), state(expires_ms)];
        assert_eq!(states, [CheckStatus::Ok, CheckStatus::Warning, CheckStatus::Failed]);
        std::fs::write(&path, "no certificate").expect("writable");
        assert_eq!(state(0), CheckStatus::Failed);
        assert_eq!(check_file("ca", &dir.path().join("gone"), 0).status, CheckStatus::Skipped);
    }
}
