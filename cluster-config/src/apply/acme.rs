//! Applies the ACME commands, which replicate the account, the pending challenges and the issued
//! certificate.

use std::collections::BTreeMap;

use super::check_bound;
use crate::acme::names_within_bounds;
use crate::{
    AcmeAccount, AcmeEvent, ClusterConfig, Event, Fingerprint, PublicCertificate, Refusal,
};

type CommandResult = Result<Option<Event>, Refusal>;

/// Stores the cluster's ACME account.
pub(super) fn set_account(config: &mut ClusterConfig, account: &AcmeAccount) -> CommandResult {
    check_bound(account.is_within_bounds(), "acme account")?;
    if config.acme.account.as_ref() == Some(account) {
        return Ok(None);
    }
    config.acme.account = Some(account.clone());
    Ok(Some(Event::Acme(AcmeEvent::AccountStored { directory: account.directory.clone() })))
}

/// Replaces the challenge responses that every node serves.
pub(super) fn set_challenges(
    config: &mut ClusterConfig,
    challenges: &BTreeMap<String, Fingerprint>,
) -> CommandResult {
    check_bound(names_within_bounds(challenges.keys()), "public names")?;
    if config.acme.challenges == *challenges {
        return Ok(None);
    }
    config.acme.challenges.clone_from(challenges);
    Ok(Some(Event::Acme(AcmeEvent::ChallengesChanged {
        names: challenges.keys().cloned().collect(),
    })))
}

/// Stores the certificate that every node serves, and clears the pending challenges.
pub(super) fn set_certificate(
    config: &mut ClusterConfig,
    certificate: &PublicCertificate,
) -> CommandResult {
    check_bound(certificate.is_within_bounds(), "public certificate")?;
    if config.acme.certificate.as_ref() == Some(certificate) {
        return Ok(None);
    }
    config.acme.challenges.clear();
    config.acme.certificate = Some(certificate.clone());
    let names = certificate.names.iter().cloned().collect();
    Ok(Some(Event::Acme(AcmeEvent::CertificateInstalled { names })))
}
