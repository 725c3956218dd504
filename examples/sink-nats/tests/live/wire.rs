//! Parses frames of the NATS protocol, and tracks a client's user and subscriptions.

use std::collections::HashMap;
use std::io;

use bytes::Bytes;
use serde_json::Value;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};

/// Reads the next frame, including its content. Returns `None` at the end of the connection.
pub(crate) async fn read_frame(
    from: &mut (impl AsyncBufRead + Unpin + Send),
) -> io::Result<Option<Bytes>> {
    let mut frame = Vec::new();
    if from.read_until(b'\n', &mut frame).await? == 0 {
        return Ok(None);
    }
    let line = String::from_utf8_lossy(&frame).into_owned();
    if line.starts_with("PUB ")
        || line.starts_with("HPUB ")
        || line.starts_with("MSG ")
        || line.starts_with("HMSG ")
    {
        let size = line.split_whitespace().last().map(str::parse::<usize>);
        let Some(Ok(size)) = size else {
            return Err(io::Error::other("a frame without its size"));
        };
        let line = frame.len();
        frame.resize(line + size + 2, 0);
        from.read_exact(&mut frame[line..]).await?;
    }
    Ok(Some(frame.into()))
}

/// A parsed frame.
pub(crate) struct Frame {
    words: Vec<String>,
    /// The unparsed header block.
    head: Bytes,
    pub(crate) payload: Bytes,
}

impl Frame {
    pub(crate) fn parse(frame: &Bytes) -> Self {
        let line = frame.iter().position(|byte| *byte == b'\n');
        let line = line.map_or(frame.len(), |end| end + 1);
        let text = String::from_utf8_lossy(&frame[..line]);
        let words: Vec<_> = text.split_whitespace().map(str::to_owned).collect();
        let mut head = frame.slice(line..frame.len().saturating_sub(2).max(line));
        let size = match &*words[0] {
            "HPUB" | "HMSG" => words[words.len() - 2].parse().unwrap(),
            _ => 0,
        };
        let payload = head.split_off(size);
        Self {
            words,
            head,
            payload,
        }
    }

    /// Returns the frame's operation, such as `PUB`, `MSG` or `INFO`.
    pub(crate) fn verb(&self) -> &str {
        self.word(0)
    }

    /// Returns a word of the control line, or an empty string if `index` is out of range.
    pub(crate) fn word(&self, index: usize) -> &str {
        self.words.get(index).map_or("", |word| &**word)
    }

    /// Returns the size of the headers and the payload in bytes.
    pub(crate) fn size(&self) -> usize {
        self.head.len() + self.payload.len()
    }

    pub(crate) fn headers(&self) -> Vec<(String, Bytes)> {
        headers(&self.head)
    }
}

/// Parses a `NATS/1.0` header block into names and values, in order.
pub(crate) fn headers(block: &Bytes) -> Vec<(String, Bytes)> {
    let lines = block.split(|byte| *byte == b'\n');
    let header = |line: &[u8]| {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let colon = line.iter().position(|byte| *byte == b':')?;
        let value = &line[colon + 1..];
        let value = value.strip_prefix(b" ").unwrap_or(value);
        let name = String::from_utf8_lossy(&line[..colon]).into_owned();
        Some((name, Bytes::copy_from_slice(value)))
    };
    lines.filter_map(header).collect()
}

/// The user and the subscriptions of one client connection.
#[derive(Clone, Default)]
pub(crate) struct Session {
    pub(crate) user: Option<String>,
    /// Subscription ids by subject, without a trailing `*`.
    subscriptions: HashMap<String, String>,
}

impl Session {
    /// Parses a frame from the client, and records its user or subscription.
    pub(crate) fn sent(&mut self, frame: &Bytes) -> Frame {
        let parsed = Frame::parse(frame);
        match parsed.verb() {
            "CONNECT" => {
                let options: Value = serde_json::from_slice(&frame["CONNECT ".len()..]).unwrap();
                self.user = options["user"].as_str().map(str::to_owned);
            }
            "SUB" => {
                let subject = parsed.word(1).trim_end_matches('*').to_owned();
                let id = parsed.words[parsed.words.len() - 1].clone();
                self.subscriptions.insert(subject, id);
            }
            _ => {}
        }
        parsed
    }

    /// Returns the key that matches replies to a request with this reply subject.
    ///
    /// If the subject has its own subscription, the key is the subscription id, because a message
    /// from a consumer carries the subject to which it was published. Otherwise the key is the
    /// subject.
    pub(crate) fn key(&self, reply_to: &str) -> String {
        let id = self.subscriptions.get(reply_to);
        id.map_or(reply_to, |id| id).to_owned()
    }

    /// Returns the [`Session::key`] of the request to which a server frame replies.
    pub(crate) fn key_of_reply(&self, reply: &Frame) -> String {
        let (subject, id) = (reply.word(1), reply.word(2));
        let mut own = self.subscriptions.iter();
        match own.any(|(subject, known)| known == id && !subject.ends_with('.')) {
            true => id.to_owned(),
            false => subject.to_owned(),
        }
    }

    /// Builds the frame that replies to `request`, with an optional status and a payload.
    pub(crate) fn reply(&self, request: &Frame, status: Option<&str>, payload: &[u8]) -> Bytes {
        let subject = request.word(2);
        let shared = subject
            .rsplit_once('.')
            .map(|(inbox, _)| format!("{inbox}."));
        let id = self.subscriptions.get(subject);
        let id = id.or_else(|| self.subscriptions.get(&shared?)).unwrap();
        let head = match status {
            Some(status) => format!("NATS/1.0 {status}\r\n\r\n"),
            None => String::new(),
        };
        let size = head.len() + payload.len();
        let line = match head.len() {
            0 => format!("MSG {subject} {id} {size}\r\n"),
            head => format!("HMSG {subject} {id} {head} {size}\r\n"),
        };
        [line.as_bytes(), head.as_bytes(), payload, b"\r\n"]
            .concat()
            .into()
    }
}
