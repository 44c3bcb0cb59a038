//! The doctor's checks of certificate expiry.

use api_types::cluster::{CertificateKind, NodeStatus};
use node::identity::CertificateFile;
use node::{Clock as _, SystemClock, config::Config};

use super::CheckResult;
use crate::certificate_expiry::{ExpiryCheck, Urgency};

/// Checks the node's CA, client and peer files, and the public certificate of the `running` node.
pub(super) fn check_all(config: &Config, running: Option<&NodeStatus>) -> Vec<CheckResult> {
    let now_ms = SystemClock.now().0;
    let node = running.map(|status| status.node);
    let files = CertificateFile::all(config);
    let mut checks: Vec<_> = files.iter().map(|file| check_file(file, node, now_ms)).collect();
    // The public certificate is stored in the metadata group, not in a file, so its expiry is taken
    // from the running node's status.
    let mut loaded = running.iter().flat_map(|status| &status.certificates);
    if let Some(&certificate) = loaded.find(|it| it.kind == CertificateKind::Public) {
        checks.push(rate("the public certificate", ExpiryCheck { certificate, now_ms }, node));
    }
    checks
}

fn check_name(kind: CertificateKind) -> &'static str {
    match kind {
        CertificateKind::Ca => "ca",
        CertificateKind::Client => "client-cert",
        CertificateKind::Peer => "peer-cert",
        CertificateKind::Public => "public-cert",
    }
}

fn check_file(file: &CertificateFile, node: Option<u64>, now_ms: u64) -> CheckResult {
    let name = check_name(file.kind);
    let path = file.path.display().to_string();
    let pem = match std::fs::read(&file.path) {
        Ok(pem) => pem,
        Err(error) => return CheckResult::skipped(name, format!("{path}: {error}")),
    };
    match file.expiry(&pem) {
        Some(certificate) => rate(&path, ExpiryCheck { certificate, now_ms }, node),
        None => CheckResult::failed(
            name,
            format!("{path} is not a certificate"),
            "replace it with a certificate chain in PEM format",
        ),
    }
}

fn rate(subject: &str, check: ExpiryCheck, node: Option<u64>) -> CheckResult {
    let name = check_name(check.certificate.kind);
    let finding = format!("{subject} {}", check.describe());
    match check.urgency() {
        Urgency::Distant => CheckResult::ok(name, finding),
        Urgency::Approaching | Urgency::Imminent => {
            CheckResult::warning(name, finding, check.next_step(node))
        }
        Urgency::Expired => CheckResult::failed(name, finding, check.next_step(node)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::CheckStatus;
    use super::*;

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;

    #[test]
    fn status_depends_on_the_days_until_expiry() {
        let dir = tempfile::tempdir().expect("a directory");
        let [file, ..] =
            CertificateFile::all(&Config::parse("data = 'data'", dir.path()).expect("valid"));
        let check = |now_ms| check_file(&file, None, now_ms);
        assert_eq!(check(0).status, CheckStatus::Skipped);

        let (ca, _) = transport::ca::CertificateAuthority::create("test").expect("a CA");
        std::fs::create_dir_all(file.path.parent().expect("a directory")).expect("writable");
        std::fs::write(&file.path, ca.certificate_pem()).expect("writable");
        let expires_ms =
            transport::expires_at_ms(ca.certificate_pem().as_bytes()).expect("a certificate");
        let states = [365, 90, 0].map(|days_left| check(expires_ms - days_left * DAY_MS).status);
        assert_eq!(states, [CheckStatus::Ok, CheckStatus::Warning, CheckStatus::Failed]);
        assert!(check(expires_ms).fix.is_some_and(|fix| fix.contains("`synod cert rotate-ca`")));

        std::fs::write(&file.path, "no certificate").expect("writable");
        assert_eq!(check(0).status, CheckStatus::Failed);
    }
}
