//! Runs the sink conformance suite against HTTP endpoints. `examples/sink-http` uses it.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::plugin::HostServices;
use http::{HeaderMap, HeaderName, HeaderValue, Request};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::conformance::{
    Adapter, Destination, Fault, FaultProxy, FaultScript, Fixture, FixtureError, FrameReader,
    Nowhere, Profile, ProxyRequest, StoredMessage, Unreachable, Wire,
};

/// A sink under test that posts each hook to a URL.
///
/// Every implementation is an [`Adapter`] whose endpoints are paths on a local port. An unknown
/// path returns 404, and an endpoint that is not writable returns 503. Its faults are those for
/// which HTTP has a status.
///
/// To test for lost messages, declare the capabilities `Deletion`, `Restart`, `IdleClose` and
/// `Proxy` in the profile.
pub trait PostingSink: Clone + Send + Sync + 'static {
    /// The adapter's name, such as `sink-http`.
    const NAME: &'static str;

    /// All secrets in the options, which the suite checks for leaks. Most sinks use the first, and
    /// sinks with other credentials use the second.
    const SECRETS: &'static [&'static str];

    /// Returns the profile of the plugin under test.
    fn profile(&self) -> Profile;

    /// Returns the minimal options of a sink that posts to this URL with this secret.
    fn options(&self, url: &str, secret: &str) -> Value;

    /// Converts a request to the message that the endpoint stores.
    ///
    /// [`sent_by`](StoredMessage::sent_by) is the secret. The attributes are the values that prove
    /// the secret in the request, such as a signature.
    ///
    /// # Errors
    ///
    /// Returns the status with which the endpoint rejects the request.
    fn store(&self, request: &Request<Bytes>) -> Result<StoredMessage, u16>;
}

#[async_trait]
impl<S: PostingSink> Adapter for S {
    fn name(&self) -> &str {
        Self::NAME
    }

    fn profiles(&self) -> Vec<Profile> {
        vec![self.profile()]
    }

    async fn fixture(&self, _: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let wire = HttpWire(self.clone());
        let proxy = FaultProxy::start(listener.local_addr()?.to_string(), wire.clone())?;
        let stored = Stored::default();
        let served = Arc::clone(&stored);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(wire.clone().serve(client, Arc::clone(&served)));
            }
        });
        Ok(Box::new(Endpoints {
            sink: self.clone(),
            proxy,
            stored,
            nowhere: Nowhere::open()?,
        }))
    }
}

struct Endpoints<S: PostingSink> {
    sink: S,
    proxy: FaultProxy,
    stored: Stored,
    nowhere: Nowhere,
}

/// The endpoints, by path.
type Stored = Arc<Mutex<BTreeMap<String, Endpoint>>>;

#[derive(Default)]
struct Endpoint {
    accepted: Vec<Accepted>,
    is_unavailable: bool,
}

struct Accepted {
    /// The stored message. Its attributes are the values that prove the secret, such as a
    /// signature.
    message: StoredMessage,
    headers: HeaderMap,
}

impl Accepted {
    /// Returns the message with the request's headers as its attributes.
    fn with_headers(&self) -> StoredMessage {
        let mut message = self.message.clone();
        let headers = self.headers.iter();
        let headers =
            headers.map(|(name, value)| (name.to_string(), value.as_bytes().to_vec().into()));
        message.attributes = headers.collect();
        message
    }
}

fn lock(stored: &Stored) -> MutexGuard<'_, BTreeMap<String, Endpoint>> {
    stored.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<S: PostingSink> Endpoints<S> {
    fn options_at(&self, server: &str, to: &Destination, secret: &str) -> Value {
        let url = format!("http://{server}/{}", to.name());
        self.sink.options(&url, secret)
    }
}

#[async_trait]
impl<S: PostingSink> Fixture for Endpoints<S> {
    /// Hides the caller's proxy variables, because the endpoint is in this process.
    fn services(&self) -> HostServices {
        HostServices::new().with_environment(|name| {
            let is_proxy = name.to_ascii_uppercase().ends_with("_PROXY");
            std::env::var(name).ok().filter(|_| !is_proxy)
        })
    }

    async fn create(&self, name: &str) -> Result<Destination, FixtureError> {
        lock(&self.stored).insert(name.to_owned(), Endpoint::default());
        Ok(Destination::new(name))
    }

    fn missing(&self) -> Destination {
        Destination::new("nobody-made-this")
    }

    fn options(&self, to: &Destination) -> Value {
        self.options_at(&self.proxy.address(), to, S::SECRETS[0])
    }

    async fn other_server(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        self.sink.fixture(profile).await
    }

    async fn delete(&self, destination: &Destination) -> Result<(), FixtureError> {
        lock(&self.stored).remove(destination.name());
        Ok(())
    }

    /// An endpoint's clients notice a restart only by their closed connections.
    async fn restart(&self) -> Result<(), FixtureError> {
        self.proxy.cut().await;
        Ok(())
    }

    /// There is only one server, so this restarts it while deliveries are in flight.
    async fn fail_over(&self, _: &Destination) -> Result<bool, FixtureError> {
        self.restart().await.map(|()| true)
    }

    async fn set_writable(
        &self,
        to: &Destination,
        is_writable: bool,
    ) -> Result<bool, FixtureError> {
        let mut stored = lock(&self.stored);
        let endpoint = stored.get_mut(to.name());
        let endpoint = endpoint.ok_or_else(|| FixtureError::new("the endpoint does not exist"))?;
        endpoint.is_unavailable = !is_writable;
        Ok(true)
    }

    fn other_credentials(&self, to: &Destination) -> Option<(Value, String)> {
        let other = S::SECRETS.get(1)?;
        let options = self.options_at(&self.proxy.address(), to, other);
        Some((options, (*other).to_owned()))
    }

    fn with_userinfo(&self, to: &Destination, user: &str, password: &str) -> Option<Value> {
        let server = format!("{user}:{password}@{}", self.proxy.address());
        Some(self.options_at(&server, to, S::SECRETS[0]))
    }

    fn secrets(&self) -> Vec<String> {
        S::SECRETS.iter().map(ToString::to_string).collect()
    }

    fn proofs(&self) -> Vec<String> {
        let stored = lock(&self.stored);
        let attributes = stored
            .values()
            .flat_map(|it| &it.accepted)
            .flat_map(|it| &it.message.attributes);
        let proofs = attributes.map(|(_, proof)| String::from_utf8_lossy(proof).into_owned());
        proofs.collect()
    }

    async fn stored(&self, from: &Destination) -> Result<Vec<StoredMessage>, FixtureError> {
        let stored = lock(&self.stored);
        let accepted = stored
            .get(from.name())
            .into_iter()
            .flat_map(|it| &it.accepted);
        Ok(accepted.map(Accepted::with_headers).collect())
    }

    async fn destinations(&self) -> Result<Vec<String>, FixtureError> {
        Ok(lock(&self.stored).keys().cloned().collect())
    }

    fn proxy(&self) -> Option<&FaultProxy> {
        Some(&self.proxy)
    }

    fn faults(&self) -> Option<&dyn FaultScript> {
        Some(self.proxy.script())
    }

    fn unreachable(&self, to: &Destination) -> Result<Vec<Unreachable>, FixtureError> {
        let at = |server: &str| self.options_at(server, to, S::SECRETS[0]);
        Ok(self.nowhere.without_a_connection(at)?)
    }
}

/// A minimal HTTP/1.1 implementation, which supports only bodies with a `content-length`.
#[derive(Clone)]
struct HttpWire<S>(S);

impl<S: PostingSink> HttpWire<S> {
    async fn serve(self, client: TcpStream, stored: Stored) -> io::Result<()> {
        let (from, mut to) = client.into_split();
        let mut from = BufReader::new(from);
        while let Some(request) = read(&mut from).await? {
            let request = parsed(&request);
            let status = match (
                self.0.store(&request),
                lock(&stored).get_mut(path(&request)),
            ) {
                (_, None) => 404,
                (Err(status), _) => status,
                (Ok(_), Some(endpoint)) if endpoint.is_unavailable => 503,
                (Ok(message), Some(endpoint)) => {
                    let headers = request.headers().clone();
                    endpoint.accepted.push(Accepted { message, headers });
                    200
                }
            };
            to.write_all(&response(status, "")).await?;
        }
        Ok(())
    }
}

impl<S: PostingSink> Wire for HttpWire<S> {
    async fn read(from: &mut FrameReader) -> io::Result<Option<Bytes>> {
        read(from).await
    }

    fn request(&mut self, frame: &Bytes) -> Option<ProxyRequest> {
        let request = parsed(frame);
        let message = self.0.store(&request).map(|message| message.body);
        Some(ProxyRequest::with_message(
            path(&request),
            message.unwrap_or_default(),
        ))
    }

    fn answer(&mut self, fault: &Fault, request: &Bytes, _: Option<&Bytes>) -> Bytes {
        match fault {
            Fault::Row(status) => response(status.parse().expect("a row is a status"), ""),
            Fault::Throttle(None) => response(429, ""),
            Fault::Throttle(Some(hint)) => response(429, &format!("retry-after: {hint}\r\n")),
            // Redirect to the same URL, which would accept the request if the sink followed.
            Fault::Redirect => response(307, &format!("location: {}\r\n", parsed(request).uri())),
            other => unreachable!("the profile declares {other:?}, for which HTTP has no status"),
        }
    }
}

/// Reads one request or response. Returns `None` at the end of the connection.
async fn read(from: &mut FrameReader) -> io::Result<Option<Bytes>> {
    let mut frame = Vec::new();
    while !frame.ends_with(b"\r\n\r\n") {
        if from.read_until(b'\n', &mut frame).await? == 0 {
            return Ok(None);
        }
    }
    let head = parsed(&frame);
    let length = head.headers().get("content-length");
    let length = length.and_then(|length| length.to_str().ok()?.parse().ok());
    let end = frame.len();
    frame.resize(end + length.unwrap_or(0), 0);
    from.read_exact(&mut frame[end..]).await?;
    Ok(Some(frame.into()))
}

fn parsed(frame: &[u8]) -> Request<Bytes> {
    let end = frame.windows(4).position(|end| end == b"\r\n\r\n");
    let (head, body) = frame.split_at(end.map_or(frame.len(), |end| end + 4));
    let head = String::from_utf8_lossy(head);
    let mut lines = head.split("\r\n");
    let target = lines.next().and_then(|line| line.split(' ').nth(1));
    let mut request = Request::new(Bytes::copy_from_slice(body));
    *request.uri_mut() = target.unwrap_or_default().parse().unwrap_or_default();
    for (name, value) in lines.filter_map(|line| line.split_once(':')) {
        let value = HeaderValue::from_bytes(value.trim().as_bytes());
        if let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), value) {
            request.headers_mut().append(name, value);
        }
    }
    request
}

/// Returns the endpoint's name, which is the request path without its leading slash.
fn path(request: &Request<Bytes>) -> &str {
    request.uri().path().trim_start_matches('/')
}

fn response(status: u16, header: &str) -> Bytes {
    format!("HTTP/1.1 {status} \r\ncontent-length: 0\r\n{header}\r\n").into()
}
