//! The `[acme]` section: automatic certificates from a public CA.

use std::collections::BTreeSet;
use std::path::PathBuf;

use cluster_config::PUBLIC_NAMES_MAX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::require;

/// The cluster's public DNS names, and the CA that issues their certificate over ACME (RFC 8555).
/// Must be the same on every node, because the metadata group's leader orders the certificate for
/// all of them.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AcmeConfig {
    /// DNS names to obtain a certificate for (at most 16, in lower case, no wildcards). Port 443 of
    /// each name must lead to the nodes' client port. Setting a name accepts the CA's terms of
    /// service. If empty, ACME is disabled.
    pub names: BTreeSet<String>,
    /// The `https` URL of the CA's ACME directory. The default is Let's Encrypt.
    pub directory: String,
    /// An email address at which the CA can contact you. If unset, none is registered.
    pub contact: Option<String>,
    /// PEM file with the CA certificates used to verify the ACME server. Defaults to the system's
    /// trust store.
    pub ca_file: Option<PathBuf>,
}

impl Default for AcmeConfig {
    fn default() -> Self {
        Self {
            names: BTreeSet::new(),
            directory: "https://acme-v02.api.letsencrypt.org/directory".to_owned(),
            contact: None,
            ca_file: None,
        }
    }
}

impl AcmeConfig {
    pub(super) fn validate(&self) -> Result<(), String> {
        require(
            self.names.len() <= PUBLIC_NAMES_MAX,
            format_args!("acme.names: must list at most {PUBLIC_NAMES_MAX} names"),
        )?;
        if let Some(name) = self.names.iter().find(|name| !is_dns_name(name)) {
            return Err(format!(
                "acme.names: {name:?} is not a lower-case DNS name such as chat.example.org"
            ));
        }
        require(
            self.directory.starts_with("https://"),
            "acme.directory: must begin with https://",
        )?;
        require(
            self.contact.as_ref().is_none_or(|contact| contact.contains('@')),
            "acme.contact: must be an email address",
        )
    }
}

/// Returns whether `name` is a lower-case host name (RFC 1123). Wildcards are rejected because
/// TLS-ALPN-01 cannot validate them (RFC 8737, section 3).
pub(super) fn is_dns_name(name: &str) -> bool {
    let is_label_byte =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(is_label_byte)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    let is_address = name.parse::<std::net::IpAddr>().is_ok();
    name.len() <= 253 && !is_address && name.split('.').all(is_label)
}
