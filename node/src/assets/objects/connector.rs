//! An HTTP connector for the `object_store` crate that uses `transport`'s connections, so that the
//! process has a single TLS stack and crypto provider.

use futures::future::BoxFuture;
use http_body_util::BodyExt as _;
use object_store::client::{
    ClientConfigKey, ClientOptions, HttpClient, HttpConnector, HttpError, HttpErrorKind,
    HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody, HttpService,
};
use transport::outgoing::{self, PooledClient};

use super::ObjectStoreError;
use crate::runtime::config;

/// Creates HTTP clients for a store and for its credential provider. Instance role credentials are
/// served over plain HTTP.
#[derive(Debug)]
pub(super) struct TransportConnector {
    tls: PooledClient<HttpRequestBody>,
    plain: PooledClient<HttpRequestBody>,
}

#[derive(Debug)]
struct PooledService(PooledClient<HttpRequestBody>);

impl TransportConnector {
    pub(super) fn new(settings: &config::ObjectStoreConfig) -> Result<Self, ObjectStoreError> {
        let ca_pem = settings.ca_file.as_ref().map(|path| {
            std::fs::read(path).map_err(|error| {
                ObjectStoreError::InvalidConfig(format!(
                    "object_store.ca_file: {}: {error}",
                    path.display()
                ))
            })
        });
        let ca_pem = ca_pem.transpose()?;
        let pool = |allow_plain| {
            let pool = PooledClient::new(ca_pem.as_deref(), allow_plain);
            pool.map_err(|error| {
                ObjectStoreError::InvalidConfig(format!("object_store.ca_file: {error}"))
            })
        };
        Ok(Self { tls: pool(false)?, plain: pool(true)? })
    }
}

impl HttpConnector for TransportConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allowed = options.get_config_value(&ClientConfigKey::AllowHttp);
        let is_allowed = allowed.is_some_and(|allowed| allowed == "true");
        let pool = if is_allowed { &self.plain } else { &self.tls };
        Ok(HttpClient::new(PooledService(pool.clone())))
    }
}

impl HttpService for PooledService {
    fn call<'one, 'future>(
        &'one self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'one: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let result = self.0.send(request).await;
            let response = result.map_err(|error| HttpError::new(error_kind(&error), error))?;
            let interrupted = |error| HttpError::new(HttpErrorKind::Interrupted, error);
            Ok(response.map(|body| HttpResponseBody::new(body.map_err(interrupted))))
        })
    }
}

/// Classifies an error for the retry logic. A request that never reached the server is always safe
/// to retry.
fn error_kind(error: &outgoing::Error) -> HttpErrorKind {
    match error {
        outgoing::Error::Unreachable(_) => HttpErrorKind::Connect,
        outgoing::Error::Interrupted(_) => HttpErrorKind::Interrupted,
        outgoing::Error::InvalidUrl(_) | outgoing::Error::PrivateAddress => HttpErrorKind::Unknown,
    }
}
