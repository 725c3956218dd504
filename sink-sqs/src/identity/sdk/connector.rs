//! Sends the AWS SDK's requests with this crate's HTTP client.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_types::body::SdkBody;

use crate::http::HttpPool;

#[derive(Clone, Debug)]
pub(super) struct Connector {
    pool: Arc<HttpPool>,
    read_timeout: Option<Duration>,
    last_error_response: Arc<Mutex<Option<String>>>,
}

impl Connector {
    pub(super) fn new(pool: &Arc<HttpPool>) -> Self {
        Self {
            pool: Arc::clone(pool),
            read_timeout: None,
            last_error_response: Arc::default(),
        }
    }

    pub(super) fn client(&self) -> SharedHttpClient {
        let connector = self.clone();
        http_client_fn(move |settings, _| {
            SharedHttpConnector::new(Self {
                read_timeout: settings.read_timeout(),
                ..connector.clone()
            })
        })
    }

    /// The server and status of the last response, if it was an error. A provider's own message
    /// cannot be shown, because it quotes the body.
    pub(super) fn last_error_response(&self) -> Option<String> {
        self.last_error_response.lock().ok()?.clone()
    }

    async fn send(self, request: HttpRequest) -> Result<HttpResponse, ConnectorError> {
        let failed = |error: reqwest::Error| match error.is_timeout() {
            true => ConnectorError::timeout(error.into()),
            false => ConnectorError::io(error.into()),
        };

        let request = request
            .try_into_http1x()
            .map_err(|error| ConnectorError::user(error.into()))?
            // No credential provider streams its request.
            .map(|body| body.bytes().unwrap_or_default().to_vec());
        let mut request = reqwest::Request::try_from(request).map_err(failed)?;
        *request.timeout_mut() = self.read_timeout;

        let checkout = self.pool.checkout().await.map_err(|problems| {
            ConnectorError::user(std::io::Error::other(problems.to_string()).into())
        })?;
        let response = checkout.client.execute(request).await.map_err(failed)?;

        if let Ok(mut last) = self.last_error_response.lock() {
            let (server, status) = (
                response.url().host_str().unwrap_or_default(),
                response.status(),
            );
            *last = (!status.is_success()).then(|| format!("{server} responded with {status}"));
        }

        let response = http::Response::from(response).map(SdkBody::from_body_1_x);
        HttpResponse::try_from(response).map_err(|error| ConnectorError::user(error.into()))
    }
}

impl HttpConnector for Connector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        HttpConnectorFuture::new(self.clone().send(request))
    }
}
