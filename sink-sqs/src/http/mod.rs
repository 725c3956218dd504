//! The HTTP transport: its settings, connection pools, and one POST request.

mod counted;
mod roots;

use std::convert::Infallible;
use std::fmt;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dispatch_api::SinkError;
use dispatch_api::plugin::{ErrorChain, HostServices, PerRuntimeClient, Problems};
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use reqwest::{ClientBuilder, Method, Proxy, Request, redirect, retry};
use url::Url;

use self::counted::{Checkout, CountedClient, MaxIdle, Usage};
use self::roots::Roots;
use crate::credentials::{AssumeRole, Credentials};

const USER_AGENT: &str = concat!(env!("CARGO_PKG_NAME"), "/", env!("CARGO_PKG_VERSION"));

/// The endpoint, credentials and transport settings of a sink or source.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) endpoint: Url,
    pub(crate) region: String,
    /// The timeout of one request.
    pub(crate) timeout: Duration,
    pub(crate) credentials: Option<Credentials>,
    pub(crate) profile: Option<String>,
    pub(crate) assume_role: Option<AssumeRole>,
    pub(crate) http: HttpSettings,
}

impl Connection {
    /// The endpoint without a trailing slash.
    pub(crate) fn endpoint(&self) -> &str {
        self.endpoint.as_str().trim_end_matches('/')
    }

    fn needs_tls(&self) -> bool {
        let proxy = self.http.proxy.as_ref();
        self.endpoint.scheme() == "https" || proxy.is_some_and(|url| url.scheme() == "https")
    }
}

/// The validated `http` options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HttpSettings {
    pub(crate) proxy: Option<Url>,
    pub(crate) pool_max_idle_per_host: usize,
    pub(crate) is_max_idle_configured: bool,
    pub(crate) pool_idle_timeout: Duration,
    pub(crate) root_certificates: Vec<PathBuf>,
}

impl HttpSettings {
    fn proxy_with(
        &self,
        create: fn(Url) -> reqwest::Result<Proxy>,
    ) -> Result<Option<Proxy>, Problems> {
        let proxy = self.proxy.clone().map(create).transpose();
        proxy.map_err(|error| problem("http.proxy", "invalid proxy", error))
    }
}

/// An unparsed response, from SQS or from an intermediary.
#[derive(Debug)]
pub(crate) struct HttpReply {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
}

impl HttpReply {
    /// The AWS request id, or `None` if it is missing or malformed.
    pub(crate) fn request_id(&self) -> Option<&str> {
        let id = self.headers.get("x-amzn-requestid")?.to_str().ok()?;
        let is_id = (1..=128).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic());
        is_id.then_some(id)
    }

    /// The number of milliseconds by which the `Date` header is ahead of `time`.
    pub(crate) fn clock_ahead_of(&self, time: SystemTime) -> Option<i64> {
        let date = self.headers.get(http::header::DATE)?.to_str().ok()?;
        let date = httpdate::parse_http_date(date).ok()?;
        let millis = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        Some(match date.duration_since(time) {
            Ok(ahead) => millis(ahead),
            Err(behind) => -millis(behind.duration()),
        })
    }

    /// Adds the response's status and request id to the error.
    pub(crate) fn identify(&self, error: SinkError) -> SinkError {
        let error = error.with_status(self.status);
        match self.request_id() {
            Some(id) => error.with_request_id(id),
            None => error,
        }
    }
}

/// A connection pool, which all sinks and sources of a host with equal settings and the same
/// endpoint share.
pub(crate) struct HttpPool {
    settings: PoolSettings,
    roots: Arc<Roots>,
    clients: PerRuntimeClient<Arc<CountedClient>>,
    services: HostServices,
    /// Equal for pools with equal settings and certificates.
    pub(crate) identity: String,
}

#[derive(Clone)]
struct PoolSettings {
    needs_tls: bool,
    proxy: Option<Proxy>,
    connect_timeout: Duration,
    idle_timeout: Duration,
    max_idle: MaxIdle,
    usage: Usage,
}

impl fmt::Debug for HttpPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpPool").finish_non_exhaustive()
    }
}

impl HttpPool {
    /// Returns the pool for SQS requests, without network access.
    ///
    /// # Errors
    ///
    /// Fails if certificates cannot be read, or the system has none.
    pub(crate) fn shared(
        connection: &Connection,
        services: &HostServices,
    ) -> Result<Arc<Self>, Problems> {
        let Connection { http, timeout, .. } = connection;
        let roots = Roots::shared(&http.root_certificates, services)?;
        let needs_tls = connection.needs_tls();

        let system_roots = services.system_roots_fingerprint().to_hex();
        let identity = format!(
            "{http:?} {timeout:?} {needs_tls} {} {system_roots}",
            roots.key
        );

        // Each endpoint has its own client, so that its idle connections can be closed separately.
        let key = format!("{} {identity}", connection.endpoint());
        services.pool().get_or_try_create(&key, || {
            let settings = PoolSettings {
                needs_tls,
                proxy: http.proxy_with(Proxy::all)?,
                connect_timeout: *timeout,
                idle_timeout: http.pool_idle_timeout,
                max_idle: match http.is_max_idle_configured {
                    true => MaxIdle::Configured(http.pool_max_idle_per_host),
                    false => MaxIdle::Default(http.pool_max_idle_per_host),
                },
                usage: Usage::Shared,
            };
            let pool = Self::new(settings, roots, &identity, services);
            pool.build_client(0)?;
            Ok(pool)
        })
    }

    /// Returns the pool for credential providers and STS, which trusts the same certificates.
    #[cfg(feature = "default-chain")]
    pub(crate) fn for_credentials(
        &self,
        connection: &Connection,
        services: &HostServices,
    ) -> Result<Arc<Self>, Problems> {
        let identity = format!("credentials {:?} {}", connection.http.proxy, self.roots.key);
        services.pool().get_or_try_create(&identity, || {
            let settings = PoolSettings {
                needs_tls: true,
                // Container and instance credentials use plain HTTP, and no proxy can reach them.
                proxy: connection.http.proxy_with(Proxy::https)?,
                // The AWS SDK's default. Its read timeout of 1 s also applies to instance metadata.
                connect_timeout: Duration::from_millis(3_100),
                idle_timeout: Duration::from_secs(5),
                max_idle: MaxIdle::Default(usize::MAX),
                usage: Usage::Shared,
            };
            Ok(Self::new(
                settings,
                Arc::clone(&self.roots),
                &identity,
                services,
            ))
        })
    }

    /// Returns a pool with the same settings and certificates, and its own connections.
    ///
    /// A replaced client keeps its idle connections until its last request has ended. If many long
    /// polls shared one, each would therefore hold two connections for a part of every minute.
    pub(crate) fn unshared(&self) -> Self {
        let settings = PoolSettings {
            usage: Usage::Polls,
            ..self.settings.clone()
        };
        Self::new(
            settings,
            Arc::clone(&self.roots),
            &self.identity,
            &self.services,
        )
    }

    fn new(
        settings: PoolSettings,
        roots: Arc<Roots>,
        identity: &str,
        services: &HostServices,
    ) -> Self {
        Self {
            settings,
            roots,
            clients: PerRuntimeClient::new(),
            services: services.clone(),
            identity: identity.to_owned(),
        }
    }

    /// Returns the client of the current runtime, for one request.
    pub(crate) async fn checkout(&self) -> Result<Checkout, Problems> {
        let build = |max_idle| self.build_client(max_idle);
        let PoolSettings {
            max_idle, usage, ..
        } = self.settings;
        let count = || CountedClient::new(max_idle, usage, &self.services, build);
        self.clients.get(count).await?.checkout(build)
    }

    fn build_client(&self, max_idle: usize) -> Result<reqwest::Client, Problems> {
        let builder = || self.settings.builder().pool_max_idle_per_host(max_idle);
        if self.settings.needs_tls {
            return self.roots.client(builder);
        }
        // Without TLS, the system need not have certificates.
        let client = builder().tls_certs_only([]).build();
        client.map_err(|error| problem("http", "cannot create a client", error))
    }

    /// Sends one request and reads the whole response. `progress` records whether any of the body
    /// may have been sent, even if the future is dropped.
    pub(crate) async fn post(
        &self,
        url: &Url,
        mut headers: HeaderMap,
        body: Bytes,
        progress: &BodyProgress,
        max_reply_bytes: usize,
    ) -> Result<HttpReply, HttpError> {
        headers.insert(http::header::CONTENT_LENGTH, body.len().into());
        let mut request = Request::new(Method::POST, url.clone());
        *request.headers_mut() = headers;
        *request.body_mut() = Some(reqwest::Body::wrap(ObservedBody {
            body: Some(body),
            progress: progress.clone(),
        }));

        let checkout = self.checkout().await.map_err(HttpError::NoClient)?;
        let sent = checkout.client.execute(request).await;
        let mut response = sent.map_err(|error| HttpError::NoReply(error.without_url()))?;

        let length = response.content_length().map(usize::try_from);
        let length = length.and_then(Result::ok).unwrap_or(0);
        let mut reply = HttpReply {
            status: response.status().as_u16(),
            headers: std::mem::take(response.headers_mut()),
            body: Vec::with_capacity(length.min(max_reply_bytes)),
        };
        loop {
            match response.chunk().await {
                Ok(None) => return Ok(reply),
                Ok(Some(chunk)) if reply.body.len() + chunk.len() > max_reply_bytes => {
                    return Err(HttpError::TooLong(reply));
                }
                Ok(Some(chunk)) => reply.body.extend_from_slice(&chunk),
                Err(error) => return Err(HttpError::Cut(reply, error.without_url())),
            }
        }
    }
}

/// The reason why no complete response was received.
#[derive(Debug)]
pub(crate) enum HttpError {
    /// The system's certificates have become unreadable.
    NoClient(Problems),
    /// The request failed before the response headers arrived.
    NoReply(reqwest::Error),
    /// The response body was truncated.
    Cut(HttpReply, reqwest::Error),
    /// The response exceeds the size limit.
    TooLong(HttpReply),
}

/// Records whether the transmission of a request body has started.
#[derive(Clone, Debug, Default)]
pub(crate) struct BodyProgress(Arc<AtomicBool>);

impl BodyProgress {
    /// Whether any of the body may have been sent. Until then, SQS cannot have stored anything.
    pub(crate) fn has_started(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// A body that records its first read, which happens once the connection is established. It can be
/// read only once, so no lower layer can resend it.
struct ObservedBody {
    body: Option<Bytes>,
    progress: BodyProgress,
}

impl Body for ObservedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.progress.0.store(true, Ordering::Release);
        Poll::Ready(self.body.take().map(|body| Ok(Frame::data(body))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.body.as_ref().map_or(0, |body| body.len() as u64))
    }
}

impl PoolSettings {
    fn builder(&self) -> ClientBuilder {
        let builder = reqwest::Client::builder()
            .user_agent(USER_AGENT)
            .http1_only()
            // A signature is valid for one host, and a delivery must not be sent twice.
            .redirect(redirect::Policy::none())
            .retry(retry::never())
            .referer(false)
            .no_proxy()
            .tcp_nodelay(true)
            .connect_timeout(self.connect_timeout)
            .pool_idle_timeout(self.idle_timeout);
        match &self.proxy {
            Some(proxy) => builder.proxy(proxy.clone()),
            None => builder,
        }
    }
}

fn problem(path: &str, text: &str, error: reqwest::Error) -> Problems {
    let mut problems = Problems::new();
    problems.add(
        path,
        format!("{text}: {}", ErrorChain(&error.without_url())),
    );
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::{HttpOptions, SinkOptions};

    fn connection(queue_url: &str, roots: &[&str]) -> Connection {
        let options = SinkOptions {
            http: Some(HttpOptions {
                root_certificates: Some(roots.iter().map(ToString::to_string).collect()),
                ..HttpOptions::default()
            }),
            ..SinkOptions::new(queue_url, "us-east-1")
        };
        let config = options.check(&HostServices::new(), Problems::new());
        config.unwrap().connection
    }

    #[test]
    fn equal_settings_share_their_connections_within_a_host() {
        let services = HostServices::new();
        let first = connection("http://127.0.0.1:1/0/a", &[]);
        let second = connection("http://127.0.0.1:1/0/b", &[]);
        let shared = HttpPool::shared(&first, &services).unwrap();
        assert!(Arc::ptr_eq(
            &shared,
            &HttpPool::shared(&second, &services).unwrap()
        ));
        let elsewhere = HttpPool::shared(&first, &HostServices::new()).unwrap();
        assert!(!Arc::ptr_eq(&shared, &elsewhere));
    }

    #[test]
    fn every_certificate_file_that_cannot_be_used_is_a_problem() {
        let empty = std::env::temp_dir().join(format!("no-certificate-{}.pem", std::process::id()));
        std::fs::write(&empty, "nothing here\n").unwrap();
        let connection = connection(
            "https://sqs.us-east-1.amazonaws.com/1/hooks",
            &["/does/not/exist.pem", empty.to_str().unwrap()],
        );
        let problems = HttpPool::shared(&connection, &HostServices::new()).unwrap_err();
        let _ = std::fs::remove_file(&empty);
        let found: Vec<_> = problems.iter().map(ToString::to_string).collect();
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].starts_with("http.root_certificates[0]: expected a PEM file"));
        assert!(found[1].starts_with("http.root_certificates[1]: expected a PEM file"));
    }
}
