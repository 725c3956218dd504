//! Streams hooks from a file or standard input: JSON Lines, a JSON array or indented objects, in
//! UTF-8, or in UTF-16 with a byte order mark.

mod split;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::{fmt, io};

use encoding_rs::{Decoder, DecoderResult, UTF_8};
use futures_util::FutureExt as _;
use host_common::terminal::warn;
use sha2::{Digest as _, Sha256};
use tokio::fs::File;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, BufReader};

pub use self::split::Line;
pub(crate) use self::split::MAX_LINE_BYTES;
use self::split::{BYTE_ORDER_MARK, Layout, Splitter};
use crate::store::Position;

const BUFFER: usize = 256 << 10;

/// A stream of hooks with their line numbers.
pub struct Input {
    /// Identifies a file in a store. Empty for a pipe.
    name: String,
    stream: Stream,
    /// Read ahead by [`Self::has_line`].
    peeked: Option<io::Result<Option<Line>>>,
    /// Excludes `peeked`, so that a resumed run does not skip it.
    returned: Progress,
}

/// How much of the decoded text was consumed.
#[derive(Clone, Default)]
struct Progress {
    line: u64,
    hooks: u64,
    bytes: u64,
    digest: Sha256,
}

impl Progress {
    fn add(&mut self, text: &[u8]) {
        self.bytes += text.len() as u64;
        self.digest.update(text);
    }
}

impl Input {
    /// Returns the name under which a store records the position in a file: its canonical path, or
    /// an empty string if `path` is not a regular file.
    #[must_use]
    pub fn name_of(path: &Path) -> String {
        match path.canonicalize() {
            Ok(path) if path.is_file() => path.display().to_string(),
            _ => String::new(),
        }
    }

    /// Opens a file, or standard input for `-`. A file resumes at `read`, unless it has changed
    /// before that position.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be read.
    pub async fn open(path: &Path, read: Option<Position>) -> io::Result<Self> {
        if path.as_os_str() == "-" {
            return Ok(Self::new(BufReader::with_capacity(
                BUFFER,
                tokio::io::stdin(),
            )));
        }

        let Some(position) = read else {
            return Self::open_file(path).await;
        };
        // The positions that 0.1.9 stored count a byte order mark, which the decoder removes.
        for mark in [&[][..], BYTE_ORDER_MARK] {
            let mut input = Self::open_file(path).await?;
            input.stream.progress.add(mark);
            match input.stream.skip_to(position.bytes).await {
                Ok(digest) if digest == position.sha256 => {
                    input.returned = input.stream.progress.clone();
                    return Ok(input);
                }
                Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
                _ => {}
            }
        }

        let name = path.display();
        warn(&format!(
            "{name} has changed since the interrupted run; reading it from the start"
        ));
        Self::open_file(path).await
    }

    async fn open_file(path: &Path) -> io::Result<Self> {
        let file = File::open(path).await?;
        if file.metadata().await?.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        Ok(Self {
            name: Self::name_of(path),
            ..Self::new(BufReader::with_capacity(BUFFER, file))
        })
    }

    /// Creates an input that reads hooks from `reader`. It has no name and no position.
    pub fn new(reader: impl AsyncBufRead + Send + Unpin + 'static) -> Self {
        Self {
            name: String::new(),
            stream: Stream {
                reader: Box::new(reader),
                is_exhausted: false,
                decoder: UTF_8.new_decoder(),
                text: Vec::new(),
                offset: 0,
                layout: None,
                splitter: Splitter::default(),
                progress: Progress::default(),
            },
            peeked: None,
            returned: Progress::default(),
        }
    }

    /// Returns the name under which a store records this input's position. It is empty unless the
    /// input is a regular file.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the number of the last line that was read.
    #[must_use]
    pub fn line(&self) -> u64 {
        self.returned.line
    }

    /// The number of bytes up to the end of the last hook.
    pub(crate) fn offset(&self) -> u64 {
        self.returned.bytes
    }

    /// The ordinal of the last hook, if hooks can share a line.
    pub(crate) fn ordinal(&self) -> Option<u64> {
        (self.stream.layout == Some(Layout::Objects)).then_some(self.returned.hooks)
    }

    /// Returns the position after the last hook that was read, or `None` unless the input is a
    /// regular file.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        (!self.name.is_empty()).then(|| Position {
            input: self.name.clone(),
            line: self.returned.line,
            bytes: self.returned.bytes,
            sha256: self.returned.digest.clone().finalize().to_vec(),
        })
    }

    /// Returns whether the next hook can be read without waiting.
    pub fn has_line(&mut self) -> bool {
        if self.peeked.is_none() {
            self.peeked = self.stream.next().now_or_never();
        }
        matches!(self.peeked, Some(Ok(Some(_))))
    }

    /// Returns the next hook, or `None` at the end of the input. Blank lines are skipped. This
    /// method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns an error if reading fails, or if the input is so malformed that the next hook cannot
    /// be found.
    pub async fn next(&mut self) -> io::Result<Option<Line>> {
        let hook = match self.peeked.take() {
            Some(peeked) => peeked?,
            None => self.stream.next().await?,
        };
        self.returned = self.stream.progress.clone();
        Ok(hook)
    }
}

impl fmt::Debug for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Input")
            .field("line", &self.line())
            .finish_non_exhaustive()
    }
}

/// Feeds the bytes of a reader through the decoder and the splitter.
struct Stream {
    reader: Box<dyn AsyncBufRead + Send + Unpin>,
    is_exhausted: bool,
    decoder: Decoder,
    /// Decoded text, consumed up to `offset`.
    text: Vec<u8>,
    offset: usize,
    layout: Option<Layout>,
    splitter: Splitter,
    progress: Progress,
}

impl Stream {
    async fn next(&mut self) -> io::Result<Option<Line>> {
        while self.fill().await? {
            if let Some(hook) = self.consume(u64::MAX)? {
                return Ok(Some(hook));
            }
        }
        Ok(self.splitter.finish()?)
    }

    /// Discards the first `bytes` of text, and returns their digest. Seeking would lose the
    /// encoding and the layout.
    async fn skip_to(&mut self, bytes: u64) -> io::Result<Vec<u8>> {
        while self.progress.bytes < bytes && self.fill().await? {
            self.consume(bytes - self.progress.bytes)?;
        }
        // The last line that was read may have had no line break.
        self.splitter.take();
        Ok(self.progress.digest.clone().finalize().to_vec())
    }

    /// Waits for text to consume, and returns `false` at the end of the input.
    async fn fill(&mut self) -> io::Result<bool> {
        while !self.is_exhausted && (self.offset == self.text.len() || self.layout.is_none()) {
            let chunk = self.reader.fill_buf().await?;
            let length = chunk.len();
            self.text.drain(..self.offset);
            self.offset = 0;
            decode(&mut self.decoder, chunk, &mut self.text);
            self.reader.consume(length);
            self.is_exhausted = length == 0;
            if self.layout.is_none() {
                self.layout = Layout::detect(&self.text)?;
            }
        }
        Ok(self.offset < self.text.len())
    }

    /// Consumes at most `limit` bytes, and stops at the end of a hook.
    fn consume(&mut self, limit: u64) -> io::Result<Option<Line>> {
        let text = &self.text[self.offset..];
        let text = &text[..limit.min(text.len() as u64) as usize];
        let mut rest = text;
        let hook = self
            .splitter
            .split(self.layout.unwrap_or(Layout::Lines), &mut rest)?;

        let consumed = &text[..text.len() - rest.len()];
        self.offset += consumed.len();
        self.progress.line = self.splitter.line();
        self.progress.hooks += u64::from(hook.is_some());
        self.progress.add(consumed);
        Ok(hook)
    }
}

/// Appends `chunk` to `text` as UTF-8. An empty chunk ends the input.
///
/// An invalid character becomes an invalid byte, so that only its hook is rejected. A replacement
/// character would silently alter the body.
fn decode(decoder: &mut Decoder, mut chunk: &[u8], text: &mut Vec<u8>) {
    let (is_last, mut buffer) = (chunk.is_empty(), [0; 4_096]);
    loop {
        let (result, read, written) =
            decoder.decode_to_utf8_without_replacement(chunk, &mut buffer, is_last);
        text.extend_from_slice(&buffer[..written]);
        chunk = &chunk[read..];

        match result {
            DecoderResult::InputEmpty => return,
            DecoderResult::OutputFull => {}
            DecoderResult::Malformed(..) => text.push(0xff),
        }
    }
}
