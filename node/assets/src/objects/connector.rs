//! An HTTP connector for the `object_store` crate that uses `transport`'s connections, so that the
//! process has a single TLS stack and crypto provider.

use futures::future::BoxFuture;
use http_body_util::BodyExt as _;
use object_store::client::{
    ClientConfigKey, ClientOptions, HttpClient, HttpConnector, HttpError, HttpErrorKind,
    HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use runtime::config;
use transport::outgoing::{self, PooledClient};

use super::ObjectStoreError;

/// Creates HTTP clients for an object store and for its credential provider. A client may have to
/// allow plain HTTP, because cloud providers serve the credentials of an instance's role without
/// TLS.
#[derive(Debug)]
pub(super) struct TransportConnector(PooledClient);

#[derive(Debug)]
struct PooledService {
    pool: PooledClient,
    allow_plain: bool,
}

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
        PooledClient::new(ca_pem.transpose()?.as_deref()).map(Self).map_err(|error| {
            ObjectStoreError::InvalidConfig(format!("object_store.ca_file: {error}"))
        })
    }
}

impl HttpConnector for TransportConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allowed = options.get_config_value(&ClientConfigKey::AllowHttp);
        let allow_plain = allowed.is_some_and(|allowed| allowed == "true");
        Ok(HttpClient::new(PooledService { pool: self.0.clone(), allow_plain }))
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
            let response = self.pool.send(request, self.allow_plain).await.map_err(http_error)?;
            Ok(response.map(|body| HttpResponseBody::new(body.map_err(http_error))))
        })
    }
}

/// Classifies an error for the retry logic. A request that never reached the server is always safe
/// to retry.
fn http_error(error: outgoing::Error) -> HttpError {
    let kind = match error {
        outgoing::Error::Unreachable(_) => HttpErrorKind::Connect,
        outgoing::Error::Interrupted(_) => HttpErrorKind::Interrupted,
        outgoing::Error::InvalidUrl(_) | outgoing::Error::PrivateAddress => HttpErrorKind::Unknown,
    };
    HttpError::new(kind, error)
}
