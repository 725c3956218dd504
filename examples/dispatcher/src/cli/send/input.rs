//! Reads hooks line by line from a file or standard input.

use std::path::Path;
use std::{fmt, io};

use futures_util::FutureExt as _;
use host_common::terminal::tell;
use sha2::{Digest as _, Sha256};
use tokio::fs::File;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncSeekExt as _, BufReader,
};

use crate::store::Position;

/// The longest line that is read: 64 MiB. A longer one is reported and skipped.
pub(crate) const MAX_LINE_BYTES: usize = 64 << 20;
const BUFFER: usize = 256 << 10;

/// Numbered lines.
pub struct Input {
    /// What it is called in a store; a pipe has no name.
    name: String,
    reader: Box<dyn AsyncBufRead + Send + Unpin>,
    line: u64,
    bytes: u64,
    /// Of all bytes read.
    digest: Sha256,
}

/// One line of input. `Debug` shows its number and length only.
#[derive(PartialEq, Eq)]
#[non_exhaustive]
pub enum Line {
    /// The line's number, from 1, and its bytes without the line break.
    Text(u64, Vec<u8>),
    /// The number of a line over [`MAX_LINE_BYTES`].
    TooLong(u64),
}

impl Input {
    /// The name under which a store knows how far a file was read.
    #[must_use]
    pub fn name_of(path: &Path) -> String {
        match path.canonicalize() {
            Ok(path) => path.display().to_string(),
            Err(_) => String::new(),
        }
    }

    /// Opens a file, or standard input for `-`. A file goes on at `read`, unless anything before
    /// that place changed.
    ///
    /// # Errors
    ///
    /// Those of the file system.
    pub async fn open(path: &Path, read: Option<Position>) -> io::Result<Self> {
        if path.as_os_str() == "-" {
            return Ok(Self::new(BufReader::with_capacity(
                BUFFER,
                tokio::io::stdin(),
            )));
        }
        let mut file = File::open(path).await?;
        if file.metadata().await?.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let mut input = Self::new(tokio::io::empty());
        if let Some(read) = read {
            let digest = digest_of(&mut file, read.bytes).await?;
            if digest.clone().finalize()[..] == read.sha256 {
                (input.line, input.bytes, input.digest) = (read.line, read.bytes, digest);
            } else {
                let path = path.display();
                tell(&format!(
                    "{path}: changed since an earlier run stopped: read from its beginning"
                ));
                file.rewind().await?;
            }
        }
        input.name = Self::name_of(path);
        input.reader = Box::new(BufReader::with_capacity(BUFFER, file));
        Ok(input)
    }

    /// Reads lines from anything.
    pub fn new(reader: impl AsyncBufRead + Send + Unpin + 'static) -> Self {
        Self {
            name: String::new(),
            reader: Box::new(reader),
            line: 0,
            bytes: 0,
            digest: Sha256::new(),
        }
    }

    /// Its name in a store.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The number of the last line that was read.
    #[must_use]
    pub fn line(&self) -> u64 {
        self.line
    }

    /// How far it was read; none for a pipe.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        (!self.name.is_empty()).then(|| Position {
            input: self.name.clone(),
            line: self.line,
            bytes: self.bytes,
            sha256: self.digest.clone().finalize().to_vec(),
        })
    }

    /// Whether the next line that is not blank can be read without waiting.
    pub fn has_line(&mut self) -> bool {
        let Some(Ok(buffer)) = self.reader.fill_buf().now_or_never() else {
            return false;
        };
        let end = buffer.iter().rposition(|byte| *byte == b'\n');
        end.is_some_and(|end| !buffer[..end].trim_ascii().is_empty())
    }

    /// The next line that is not blank; `None` at the end.
    ///
    /// Dropping the future loses what was read of the line.
    ///
    /// # Errors
    ///
    /// Those of reading.
    pub async fn next(&mut self) -> io::Result<Option<Line>> {
        loop {
            let Some(line) = self.read_line().await? else {
                return Ok(None);
            };
            match &line {
                Line::Text(_, text) if text.trim_ascii().is_empty() => {}
                _ => return Ok(Some(line)),
            }
        }
    }

    async fn read_line(&mut self) -> io::Result<Option<Line>> {
        let mut text = Vec::new();
        let (mut started, mut too_long) = (false, false);
        loop {
            let available = self.reader.fill_buf().await?;
            if available.is_empty() {
                if !started {
                    return Ok(None);
                }
                break;
            }
            if !started {
                started = true;
                self.line += 1;
            }
            let end = available.iter().position(|byte| *byte == b'\n');
            let taken = end.unwrap_or(available.len());
            if text.len() + taken > MAX_LINE_BYTES {
                too_long = true;
                text = Vec::new();
            } else if !too_long {
                text.extend_from_slice(&available[..taken]);
            }
            let consumed = taken + usize::from(end.is_some());
            self.bytes += consumed as u64;
            self.digest.update(&available[..consumed]);
            self.reader.consume(consumed);
            if end.is_some() {
                break;
            }
        }
        Ok(Some(if too_long {
            Line::TooLong(self.line)
        } else {
            Line::Text(self.line, text)
        }))
    }
}

async fn digest_of(file: &mut File, bytes: u64) -> io::Result<Sha256> {
    let (mut digest, mut buffer) = (Sha256::new(), vec![0; BUFFER]);
    let mut file = file.take(bytes);
    loop {
        match file.read(&mut buffer).await? {
            0 => return Ok(digest),
            read => digest.update(&buffer[..read]),
        }
    }
}

impl Line {
    /// How many bytes it has.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Text(_, text) => text.len(),
            Self::TooLong(_) => 0,
        }
    }
}

impl fmt::Debug for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Input")
            .field("line", &self.line)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(number, text) => write!(f, "Text({number}, {} bytes)", text.len()),
            Self::TooLong(number) => write!(f, "TooLong({number})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn lines(text: &[u8]) -> Vec<Line> {
        let mut input = Input::new(BufReader::new(io::Cursor::new(text.to_vec())));
        let mut lines = Vec::new();
        while let Some(line) = input.next().await.unwrap() {
            lines.push(line);
        }
        lines
    }

    #[test]
    fn a_line_is_there_only_if_it_is_whole_and_not_blank() {
        for (text, is_there) in [
            ("", false),
            ("a", false),
            ("\n\r\na", false),
            ("\na\n", true),
        ] {
            let mut input = Input::new(BufReader::new(text.as_bytes()));
            assert_eq!(input.has_line(), is_there, "{text:?}");
        }
    }

    #[tokio::test]
    async fn blank_lines_are_passed_over_and_still_counted() {
        assert_eq!(
            lines(b"a\n\n  \r\nb").await,
            [Line::Text(1, b"a".to_vec()), Line::Text(4, b"b".to_vec())]
        );
    }

    #[tokio::test]
    async fn a_line_beyond_the_limit_is_skipped_and_the_next_one_read() {
        let mut text = vec![b'x'; MAX_LINE_BYTES + 1];
        text.extend_from_slice(b"\nb\n");
        assert_eq!(
            lines(&text).await,
            [Line::TooLong(1), Line::Text(2, b"b".to_vec())]
        );
    }
}
