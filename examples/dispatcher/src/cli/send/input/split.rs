//! Finds the boundaries between hooks in UTF-8 text, without parsing the hooks.

use std::{fmt, io};

/// The maximum size of one hook. A larger one is reported and skipped.
pub(crate) const MAX_LINE_BYTES: usize = 64 << 20;
/// Input whose layout is still unclear after this many bytes is read as JSON Lines.
const MAX_LOOKAHEAD: usize = 4_096;
pub(super) const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The text of one hook: a line, or an object of an array or of indented JSON.
/// `Debug` shows only its line number and length.
#[derive(PartialEq, Eq)]
#[non_exhaustive]
pub enum Line {
    /// The number of its first line, from 1, and its bytes.
    Text(u64, Vec<u8>),
    /// The line number of a hook that is larger than 64 MiB.
    TooLong(u64),
}

impl fmt::Debug for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(number, text) => write!(f, "Text({number}, {} bytes)", text.len()),
            Self::TooLong(number) => write!(f, "TooLong({number})"),
        }
    }
}

/// An error after which the start of the next hook is unknown.
#[derive(Debug, thiserror::Error)]
pub(super) enum SplitError {
    #[error(
        "the input is compressed: decompress it, for example with `zcat FILE | dispatcher send`"
    )]
    Compressed,
    #[error("expected a JSON object in line {0}")]
    NotAnObject(u64),
    #[error("unterminated string in line {0}")]
    UnterminatedString(u64),
    #[error("the JSON is truncated: a closing bracket is missing")]
    Truncated,
}

impl From<SplitError> for io::Error {
    fn from(error: SplitError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    /// One hook per line. A malformed line affects no other.
    Lines,
    /// Objects that end at their closing brace, optionally inside arrays.
    Objects,
}

impl Layout {
    /// Returns `None` if more input is needed.
    pub(super) fn detect(start: &[u8]) -> Result<Option<Self>, SplitError> {
        // The magic number of gzip, whose second byte is not valid UTF-8.
        if start.starts_with(b"\x1f\xff") {
            return Err(SplitError::Compressed);
        }
        let mut tokens = start
            .iter()
            .take(MAX_LOOKAHEAD)
            .enumerate()
            .filter(|(_, byte)| !is_blank(**byte));
        Ok(match (tokens.next(), tokens.next()) {
            (None | Some((_, b'[' | b'{')), None) if start.len() < MAX_LOOKAHEAD => None,
            (Some((_, b'[')), Some((_, b'{' | b']'))) => Some(Self::Objects),
            (Some((brace, b'{')), Some((quote, b'"'))) if start[brace..quote].contains(&b'\n') => {
                Some(Self::Objects)
            }
            _ => Some(Self::Lines),
        })
    }
}

fn is_blank(byte: u8) -> bool {
    byte.is_ascii_whitespace() || BYTE_ORDER_MARK.contains(&byte)
}

#[derive(Clone, Copy, Default)]
enum Quoting {
    #[default]
    Outside,
    InString,
    AfterBackslash,
}

#[derive(Default)]
pub(super) struct Splitter {
    /// The number of the line that holds the last consumed byte.
    line: u64,
    is_within_line: bool,
    /// The hook that is being collected.
    current: Option<Line>,
    /// Open braces of the current object.
    depth: usize,
    quoting: Quoting,
    is_in_array: bool,
}

impl Splitter {
    pub(super) fn line(&self) -> u64 {
        self.line
    }

    /// Consumes `text` up to the end of the next hook, and returns that hook if it is complete.
    pub(super) fn split(
        &mut self,
        layout: Layout,
        text: &mut &[u8],
    ) -> Result<Option<Line>, SplitError> {
        while let Some(&first) = text.first() {
            self.line += u64::from(!self.is_within_line);
            let is_complete = match layout {
                Layout::Lines => self.consume_line(text),
                Layout::Objects => {
                    *text = &text[1..];
                    self.consume_byte(first)?
                }
            };
            if is_complete && let Some(hook) = self.take() {
                return Ok(Some(hook));
            }
        }
        Ok(None)
    }

    /// Ends the input, and returns a last line that has no line break.
    pub(super) fn finish(&mut self) -> Result<Option<Line>, SplitError> {
        if self.depth > 0 || self.is_in_array {
            return Err(SplitError::Truncated);
        }
        Ok(self.take())
    }

    /// Removes the current hook, and returns it unless it is blank.
    pub(super) fn take(&mut self) -> Option<Line> {
        self.current.take().filter(|hook| match hook {
            Line::Text(_, text) => !text.iter().copied().all(is_blank),
            Line::TooLong(_) => true,
        })
    }

    /// Returns whether the line is complete.
    fn consume_line(&mut self, text: &mut &[u8]) -> bool {
        let end = text.iter().position(|byte| *byte == b'\n');
        let (part, rest) = text.split_at(end.unwrap_or(text.len()));
        self.append(part);
        *text = rest.get(1..).unwrap_or_default();
        self.is_within_line = end.is_none();
        end.is_some()
    }

    /// Returns whether the byte completes an object.
    fn consume_byte(&mut self, byte: u8) -> Result<bool, SplitError> {
        self.is_within_line = byte != b'\n';
        if self.depth == 0 && byte != b'{' {
            match byte {
                b'[' if !self.is_in_array => self.is_in_array = true,
                b']' if self.is_in_array => self.is_in_array = false,
                _ if byte == b',' || is_blank(byte) => {}
                _ => return Err(SplitError::NotAnObject(self.line)),
            }
            return Ok(false);
        }

        match (self.quoting, byte) {
            (Quoting::Outside, b'{') => self.depth += 1,
            (Quoting::Outside, b'}') => self.depth -= 1,
            (Quoting::Outside, b'"') | (Quoting::AfterBackslash, _) => {
                self.quoting = Quoting::InString;
            }
            (Quoting::InString, b'\\') => self.quoting = Quoting::AfterBackslash,
            (Quoting::InString, b'"') => self.quoting = Quoting::Outside,
            (Quoting::InString, b'\n') => return Err(SplitError::UnterminatedString(self.line)),
            _ => {}
        }
        self.append(&[byte]);
        Ok(self.depth == 0)
    }

    fn append(&mut self, part: &[u8]) {
        let hook = self
            .current
            .get_or_insert_with(|| Line::Text(self.line, Vec::new()));
        match hook {
            Line::Text(number, text) if text.len() + part.len() > MAX_LINE_BYTES => {
                *hook = Line::TooLong(*number);
            }
            Line::Text(_, text) => text.extend_from_slice(part),
            Line::TooLong(_) => {}
        }
    }
}
