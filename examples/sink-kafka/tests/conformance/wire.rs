//! The parts of the Kafka protocol that the fault proxy needs. The proxy also authenticates clients
//! itself, and advertises its own address as the broker's.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, OnceLock};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _};

pub(crate) const PRODUCE: i16 = 0;
pub(crate) const FETCH: i16 = 1;
const METADATA: i16 = 3;
pub(crate) const OFFSET_COMMIT: i16 = 8;
const FIND_COORDINATOR: i16 = 10;
pub(crate) const JOIN_GROUP: i16 = 11;
const SASL_HANDSHAKE: i16 = 17;
const API_VERSIONS: i16 = 18;
const SASL_AUTHENTICATE: i16 = 36;

/// The highest API versions that the proxy advertises. Later versions encode lengths as varints.
const VERSIONS: [(i16, i16); 4] = [
    (PRODUCE, 7),
    (FETCH, 11),
    (OFFSET_COMMIT, 7),
    (JOIN_GROUP, 5),
];

/// The error code that a broker returns for invalid credentials.
const SASL_AUTHENTICATION_FAILED: i16 = 58;

/// Reads a frame, including its length prefix. Returns `None` at the end of the connection.
pub(crate) async fn read_frame(
    from: &mut (impl AsyncRead + Unpin + Send),
) -> io::Result<Option<Bytes>> {
    let mut length = [0; 4];
    match from.read_exact(&mut length).await {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    }
    let mut frame = length.to_vec();
    frame.resize(4 + u32::from_be_bytes(length) as usize, 0);
    from.read_exact(&mut frame[4..]).await?;
    Ok(Some(frame.into()))
}

/// Returns the API key of a request.
pub(crate) fn api(request: &Bytes) -> i16 {
    request.slice(4..).get_i16()
}

/// Returns the correlation id, which matches a response to its request.
pub(crate) fn correlation(request: &Bytes) -> i32 {
    request.slice(8..).get_i32()
}

/// Returns the part of a request that follows its header.
pub(crate) fn content(request: &Bytes) -> Bytes {
    let mut rest = request.slice(12..);
    text(&mut rest).expect("a request names its client");
    rest
}

/// Builds a response frame with this correlation id and content.
pub(crate) fn reply(correlation: i32, content: &[u8]) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_u32(u32::try_from(4 + content.len()).expect("replies are small"));
    frame.put_i32(correlation);
    frame.put_slice(content);
    frame.freeze()
}

pub(crate) fn take(from: &mut Bytes, bytes: usize) -> Option<Bytes> {
    (bytes <= from.len()).then(|| from.split_to(bytes))
}

/// Reads a nullable string. Null is returned as an empty string.
pub(crate) fn text(from: &mut Bytes) -> Option<String> {
    let length = from.try_get_i16().ok()?;
    let bytes = take(from, usize::try_from(length).unwrap_or(0))?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

pub(crate) fn put_text(content: &mut BytesMut, text: &str) {
    content.put_i16(i16::try_from(text.len()).expect("names are short"));
    content.put_slice(text.as_bytes());
}

/// The connection state that the sink and source suites have in common.
#[derive(Clone)]
pub(crate) struct Session {
    /// The names and passwords of the users who may connect.
    users: &'static [(&'static str, &'static str)],
    pub(crate) user: Option<String>,
    broker: u16,
    /// The proxy's port, which is set once the proxy is listening.
    proxy: Arc<OnceLock<u16>>,
    /// The API key of each request, by correlation id.
    asked: HashMap<i32, i16>,
}

fn port(address: &str) -> u16 {
    let (_, port) = address.rsplit_once(':').unwrap();
    port.parse().unwrap()
}

impl Session {
    pub(crate) fn new(broker: &str, users: &'static [(&'static str, &'static str)]) -> Self {
        Self {
            users,
            user: None,
            broker: port(broker),
            proxy: Arc::default(),
            asked: HashMap::new(),
        }
    }

    /// Makes responses advertise the proxy's address instead of the broker's.
    pub(crate) fn stand_in(&self, proxy: &str) {
        self.proxy.set(port(proxy)).unwrap();
    }

    /// Records the API key of a request, and returns it.
    pub(crate) fn sent(&mut self, request: &Bytes) -> i16 {
        self.asked.insert(correlation(request), api(request));
        api(request)
    }

    /// Returns the API key of the request that `reply` belongs to, and the correlation id.
    pub(crate) fn answered(&self, reply: &Bytes) -> (Option<i16>, i32) {
        let correlation = reply.slice(4..).get_i32();
        (self.asked.get(&correlation).copied(), correlation)
    }

    /// Responds to a SASL request, because the mock cluster does not authenticate clients. Returns
    /// `None` for other requests.
    pub(crate) fn login(&mut self, request: &Bytes) -> Option<Bytes> {
        let mut answer = BytesMut::new();
        match api(request) {
            SASL_HANDSHAKE => {
                // Report success, with PLAIN as the only mechanism.
                answer.put_i16(0);
                answer.put_i32(1);
                put_text(&mut answer, "PLAIN");
            }
            SASL_AUTHENTICATE => {
                let said = String::from_utf8(content(request).slice(4..).to_vec()).ok()?;
                let mut said = said.split('\0').skip(1);
                let credentials = (said.next()?, said.next()?);
                let is_known = self.users.contains(&credentials);
                self.user = is_known.then(|| credentials.0.to_owned());
                answer.put_i16(match is_known {
                    true => 0,
                    false => SASL_AUTHENTICATION_FAILED,
                });
                // The error message is null, and there are no authentication bytes.
                answer.put_i16(-1);
                answer.put_i32(0);
            }
            _ => return None,
        }
        Some(reply(correlation(request), &answer))
    }

    /// Rewrites a response for the client, so that it advertises the proxy's address and only the
    /// API versions that the proxy can parse.
    pub(crate) fn relayed(&self, reply: Bytes) -> Bytes {
        match self.answered(&reply).0 {
            Some(API_VERSIONS) => with_versions(&reply),
            Some(METADATA | FIND_COORDINATOR) => {
                let address =
                    |port: u16| [b"127.0.0.1" as &[u8], &u32::from(port).to_be_bytes()].concat();
                let proxy = self
                    .proxy
                    .get()
                    .expect("the proxy's port is set before it relays a response");
                replaced(&reply, &address(self.broker), &address(*proxy))
            }
            _ => reply,
        }
    }
}

/// Replaces every occurrence of `from` with `to`, which must have the same length.
fn replaced(frame: &[u8], from: &[u8], to: &[u8]) -> Bytes {
    let mut frame = frame.to_vec();
    for at in 0..=frame.len().saturating_sub(from.len()) {
        if frame[at..].starts_with(from) {
            frame[at..at + to.len()].copy_from_slice(to);
        }
    }
    frame.into()
}

/// Rewrites an `ApiVersions` response to add the two SASL requests and to cap the versions at
/// [`VERSIONS`]. A response that rejects the version of the request itself is left unchanged.
fn with_versions(frame: &Bytes) -> Bytes {
    let mut rest = frame.slice(8..);
    let (0, Ok(count)) = (rest.get_i16(), rest.try_get_i32()) else {
        return frame.clone();
    };
    let mut content = BytesMut::new();
    content.put_i16(0);
    content.put_i32(count + 2);
    for (api, latest) in [(SASL_HANDSHAKE, 1), (SASL_AUTHENTICATE, 0)] {
        content.put_i16(api);
        content.put_i16(0);
        content.put_i16(latest);
    }
    for _ in 0..count {
        let (api, earliest, latest) = (rest.get_i16(), rest.get_i16(), rest.get_i16());
        let bound = VERSIONS.iter().find(|(bounded, _)| *bounded == api);
        content.put_i16(api);
        content.put_i16(earliest);
        content.put_i16(bound.map_or(latest, |(_, bound)| latest.min(*bound)));
    }
    content.put_slice(&rest);
    reply(frame.slice(4..).get_i32(), &content)
}
