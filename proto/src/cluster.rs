//! Encoding of the commands, outcomes and state of the metadata group (group 0).
//!
//! The format is JSON because these values are small and rarely written, and an operator can read
//! them in a backup. The field names are part of the stored format and must never change.

use bytes::Bytes;
use cluster_config::{AuditRecord, ClusterConfig, Command, FeatureLevel, Outcome, RaisedLevel};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::DecodeError;

/// A metadata group command and the actor who requested it, as stored in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterCommand {
    /// An operator's name, or `system`.
    pub actor: String,
    /// The requested command.
    pub command: Command,
}

/// Encodes a metadata group command.
pub fn encode_cluster_command(actor: &str, command: &Command) -> Bytes {
    encode(&ClusterCommand { actor: actor.to_owned(), command: command.clone() })
}

/// Decodes a metadata group command.
///
/// # Errors
/// [`DecodeError`] if `bytes` is not a valid command.
pub fn decode_cluster_command(bytes: &[u8]) -> Result<ClusterCommand, DecodeError> {
    crate::json::from_slice(bytes).map_err(DecodeError::for_field("cluster.command"))
}

/// Encodes the outcome of a metadata group command.
pub fn encode_cluster_outcome(outcome: &Outcome) -> Bytes {
    encode(outcome)
}

/// Decodes the outcome of a metadata group command.
///
/// # Errors
/// [`DecodeError`] if `bytes` is not a valid outcome.
pub fn decode_cluster_outcome(bytes: &[u8]) -> Result<Outcome, DecodeError> {
    crate::json::from_slice(bytes).map_err(DecodeError::for_field("cluster.outcome"))
}

/// Encodes an audit record.
pub fn encode_audit_record(record: &AuditRecord) -> Bytes {
    encode(record)
}

/// Decodes an audit record.
///
/// # Errors
/// [`DecodeError`] if `bytes` is not a valid record.
pub fn decode_audit_record(bytes: &[u8]) -> Result<AuditRecord, DecodeError> {
    crate::json::from_slice(bytes).map_err(DecodeError::for_field("cluster.audit"))
}

/// The stored form of a cluster config. Every release can read `level` and `release`. The format of
/// `config` depends on the feature level.
#[derive(Serialize, Deserialize)]
struct Envelope<C> {
    level: FeatureLevel,
    /// The release that raised the cluster to this feature level. Empty if it was never raised.
    release: String,
    config: C,
}

impl<C> Envelope<C> {
    fn raised(&self) -> Option<RaisedLevel> {
        (self.level != FeatureLevel::INITIAL)
            .then(|| RaisedLevel { level: self.level, release: self.release.clone() })
    }
}

/// Encodes the cluster config, the first row of group 0. The result contains the secret seeds of the
/// token keys.
pub fn encode_cluster_config(config: &ClusterConfig) -> Bytes {
    let release = config.raised.as_ref().map_or_else(String::new, |raised| raised.release.clone());
    encode(&Envelope { level: config.level(), release, config })
}

/// Returns the feature level of an encoded cluster config, even if this build does not support that
/// level. `None` means that the level was never raised.
///
/// # Errors
/// [`DecodeError`] if `bytes` is not a valid envelope.
pub fn decode_cluster_level(bytes: &[u8]) -> Result<Option<RaisedLevel>, DecodeError> {
    let envelope: Envelope<IgnoredAny> =
        crate::json::from_slice(bytes).map_err(DecodeError::for_field("cluster.level"))?;
    Ok(envelope.raised())
}

/// Decodes the cluster config.
///
/// # Errors
/// [`DecodeError`] if `bytes` is not a valid config, or if the config and its envelope disagree on
/// the feature level.
pub fn decode_cluster_config(bytes: &[u8]) -> Result<ClusterConfig, DecodeError> {
    let envelope: Envelope<ClusterConfig> =
        crate::json::from_slice(bytes).map_err(DecodeError::for_field("cluster.config"))?;
    if envelope.config.raised != envelope.raised() {
        let reason = "the envelope and the config have different feature levels".to_owned();
        return Err(DecodeError::new("cluster.level", reason));
    }
    Ok(envelope.config)
}

fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("metadata types always serialize to JSON").into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn missing_settings_take_their_defaults() {
        let settings: cluster_config::Settings =
            serde_json::from_str("{}").expect("every setting has a default");
        assert_eq!(settings, cluster_config::Settings::default());
    }

    #[test]
    fn unsupported_feature_level_can_be_decoded() {
        let row = br#"{"level":77,"release":"9.1.0","config":"in no form of today","more":1}"#;
        let raised =
            decode_cluster_level(row).expect("the level decodes").expect("the level was raised");
        assert_eq!((raised.level.0, raised.release.as_str()), (77, "9.1.0"));
        assert!(decode_cluster_config(row).is_err());
    }

    proptest! {
        #[test]
        fn random_text_never_panics(text in crate::arbitrary::text(60)) {
            let _ = decode_cluster_command(text.as_bytes());
            let _ = decode_cluster_outcome(text.as_bytes());
            let _ = decode_cluster_config(text.as_bytes());
            let _ = decode_cluster_level(text.as_bytes());
        }
    }
}
