//! Builds an S3, Google Cloud Storage or Azure client from a URL and the `[object_store]` settings.

use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::path::Path;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};
use runtime::config::{self, Provider, parse_store_url};

use super::ObjectStoreError;
use super::connector::TransportConnector;

/// Maximum number of retries of a failed request.
const RETRIES_MAX: usize = 4;
/// The total time allowed for the retries of one request.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

/// The key-value pairs of a credentials file.
type Credentials = Vec<(String, String)>;

pub(super) fn open(
    url: &str,
    settings: &config::ObjectStoreConfig,
) -> Result<(Arc<dyn ObjectStore>, Path), ObjectStoreError> {
    let (provider, bucket, prefix) =
        parse_store_url(url).map_err(ObjectStoreError::InvalidConfig)?;
    if settings.endpoint.as_ref().is_some_and(|endpoint| !endpoint.starts_with("https://"))
        && !settings.allow_plain
    {
        let problem =
            "object_store.endpoint: must begin with https://, or set object_store.allow_plain";
        return Err(ObjectStoreError::InvalidConfig(problem.to_owned()));
    }
    let credentials = load_credentials(settings)?;
    let store = match provider {
        Provider::S3 => build_s3(bucket, settings, credentials)?,
        Provider::Google => build_gcs(bucket, settings, credentials)?,
        Provider::Azure => build_azure(bucket, settings, credentials)?,
    };
    Ok((store, prefix))
}

fn load_credentials(settings: &config::ObjectStoreConfig) -> Result<Credentials, ObjectStoreError> {
    let Some(path) = &settings.credentials else { return Ok(Credentials::new()) };
    let problem = |what: &dyn std::fmt::Display| {
        ObjectStoreError::InvalidConfig(format!(
            "object_store.credentials: {}: {what}",
            path.display()
        ))
    };
    let text = std::fs::read_to_string(path).map_err(|error| problem(&error))?;
    // Drop the parser's error, which could quote a secret.
    let parsed: Result<std::collections::BTreeMap<String, String>, _> = toml::from_str(&text);
    let parsed = parsed.map_err(|_| {
        problem(&"expected a TOML file of string values, such as `name = \"value\"`")
    })?;
    Ok(parsed.into_iter().collect())
}

/// Parses the name of one of the provider's config keys.
fn parse_key<K: std::str::FromStr>(name: &str) -> Result<K, ObjectStoreError> {
    let unknown = |_| {
        ObjectStoreError::InvalidConfig(format!("object_store.credentials: unknown key `{name}`"))
    };
    name.parse().map_err(unknown)
}

fn config_error(error: object_store::Error) -> ObjectStoreError {
    ObjectStoreError::InvalidConfig(format!("object_store: {error}"))
}

fn build_s3(
    bucket: &str,
    settings: &config::ObjectStoreConfig,
    credentials: Credentials,
) -> Result<Arc<dyn ObjectStore>, ObjectStoreError> {
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_http_connector(TransportConnector::new(settings)?)
        .with_retry(retry_config())
        .with_allow_http(settings.allow_plain)
        // Have the store verify each upload's checksum.
        .with_checksum_algorithm(Checksum::SHA256);
    for (name, value) in credentials {
        builder = builder.with_config(parse_key::<AmazonS3ConfigKey>(&name)?, value);
    }
    if let Some(endpoint) = &settings.endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    if let Some(region) = &settings.region {
        builder = builder.with_region(region);
    }
    Ok(Arc::new(builder.build().map_err(config_error)?))
}

fn build_gcs(
    bucket: &str,
    settings: &config::ObjectStoreConfig,
    credentials: Credentials,
) -> Result<Arc<dyn ObjectStore>, ObjectStoreError> {
    let mut builder = GoogleCloudStorageBuilder::from_env()
        .with_bucket_name(bucket)
        .with_http_connector(TransportConnector::new(settings)?)
        .with_retry(retry_config());
    for (name, value) in credentials {
        builder = builder.with_config(parse_key::<GoogleConfigKey>(&name)?, value);
    }
    if let Some(endpoint) = &settings.endpoint {
        builder = builder.with_base_url(endpoint);
    }
    Ok(Arc::new(builder.build().map_err(config_error)?))
}

fn build_azure(
    container: &str,
    settings: &config::ObjectStoreConfig,
    credentials: Credentials,
) -> Result<Arc<dyn ObjectStore>, ObjectStoreError> {
    let mut builder = MicrosoftAzureBuilder::from_env()
        .with_container_name(container)
        .with_http_connector(TransportConnector::new(settings)?)
        .with_retry(retry_config())
        .with_allow_http(settings.allow_plain);
    for (name, value) in credentials {
        builder = builder.with_config(parse_key::<AzureConfigKey>(&name)?, value);
    }
    if let Some(endpoint) = &settings.endpoint {
        builder = builder.with_endpoint(endpoint.clone());
    }
    Ok(Arc::new(builder.build().map_err(config_error)?))
}

fn retry_config() -> RetryConfig {
    let backoff = BackoffConfig {
        init_backoff: Duration::from_millis(100),
        max_backoff: Duration::from_secs(3),
        base: 2.0,
    };
    RetryConfig { backoff, max_retries: RETRIES_MAX, retry_timeout: RETRY_TIMEOUT }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_split_into_provider_bucket_and_prefix() {
        let prefix = |text: &str| Path::parse(text).expect("a valid prefix");
        assert_eq!(parse_store_url("s3://b/one/two/"), Ok((Provider::S3, "b", prefix("one/two"))));
        assert_eq!(parse_store_url("gs://b"), Ok((Provider::Google, "b", prefix(""))));
        assert_eq!(parse_store_url("az://b/"), Ok((Provider::Azure, "b", prefix(""))));
        for url in ["", "b", "s3:/b", "s3://", "s3:///f", "ftp://b", "s3://u@b/f", "s3://b/f//g"] {
            assert!(parse_store_url(url).is_err(), "{url}");
        }
    }

    #[test]
    fn providers_use_their_own_credentials_and_never_leak_secrets() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("credentials.toml");
        let write = |text: &str| std::fs::write(&file, text).expect("written");
        let settings = config::ObjectStoreConfig {
            endpoint: Some("http://127.0.0.1:1".to_owned()),
            credentials: Some(file.clone()),
            allow_plain: true,
            ..config::ObjectStoreConfig::default()
        };
        write("aws_access_key_id = \"a\"\naws_secret_access_key = \"hidden\"\n");
        let (store, _) = open("s3://b/f", &settings).expect("S3");
        assert!(!format!("{store:?}{store}").contains("hidden"), "{store:?}");
        let google = open("gs://b", &settings).expect_err("the key belongs to another provider");
        assert!(google.to_string().contains("aws_access_key_id"), "{google}");
        write("azure_storage_account_name = \"a\"\nazure_storage_account_key = \"aGlkZGVu\"\n");
        open("az://b", &settings).expect("Azure");
        let plain = config::ObjectStoreConfig { allow_plain: false, ..settings.clone() };
        let refused = open("az://b", &plain).expect_err("plain HTTP").to_string();
        assert!(refused.contains("allow_plain"), "{refused}");
        write("aws_secret_access_key = hidden");
        let wrong = open("s3://b/f", &settings).expect_err("invalid TOML").to_string();
        assert!(wrong.contains("credentials.toml") && !wrong.contains("hidden"), "{wrong}");
    }
}
