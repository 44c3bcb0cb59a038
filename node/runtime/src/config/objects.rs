//! The `[object_store]` section: endpoint and credentials. What goes into the store is configured
//! in `assets.store` and `backup.copy_to`.

use std::path::PathBuf;

use object_store::path::Path;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Connection settings for the `s3://`, `gs://` and `az://` URLs in `assets.store` and
/// `backup.copy_to`.
#[derive(Debug, Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ObjectStoreConfig {
    /// The URL of the service, such as `https://minio.example:9000`. Defaults to the cloud
    /// provider's own endpoint.
    pub endpoint: Option<String>,
    /// The S3 region. Defaults to the region in the environment, or else `us-east-1`.
    pub region: Option<String>,
    /// TOML file with credentials as string values, such as `aws_access_key_id` and
    /// `aws_secret_access_key`. Credentials that it does not set are taken from the environment,
    /// then from the machine's instance role.
    pub credentials: Option<PathBuf>,
    /// PEM file with the CA certificates used to verify the service. Defaults to the system's trust
    /// store.
    pub ca_file: Option<PathBuf>,
    /// Whether `endpoint` may use plain HTTP. By default it must use HTTPS.
    pub allow_plain: bool,
}

impl ObjectStoreConfig {
    pub(super) fn paths_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        self.credentials.iter_mut().chain(&mut self.ca_file)
    }
}

/// The cloud service that an object store URL names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provider {
    /// Amazon S3, or a compatible store.
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage.
    Azure,
}

/// Splits a URL into its provider, bucket and prefix.
pub fn parse_store_url(url: &str) -> Result<(Provider, &str, Path), String> {
    let expected = || {
        format!("`{url}` is not an object store URL; expected s3://bucket/prefix, gs://… or az://…")
    };
    let (scheme, rest) = url.split_once("://").ok_or_else(expected)?;
    let provider = match scheme {
        "s3" => Provider::S3,
        "gs" => Provider::Google,
        "az" => Provider::Azure,
        _ => return Err(expected()),
    };
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.is_empty() || bucket.contains(['@', ':', '?', '#']) {
        return Err(expected());
    }
    let prefix = Path::parse(prefix.trim_end_matches('/'));
    Ok((provider, bucket, prefix.map_err(|error| format!("`{url}`: {error}"))?))
}

/// Checks that `url` is a valid object store URL.
pub(super) fn validate_store_url(url: &str) -> Result<(), String> {
    parse_store_url(url).map(|_| ())
}
