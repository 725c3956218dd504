//! Reads the status of a response as it arrives, so that it is known even if the rest of the head
//! is too malformed for the HTTP client.

/// The number of bytes of a status line that are examined. It covers the version and the status.
const MAX_PREFIX_BYTES: usize = 32;

/// The state of the incremental status line parser.
#[derive(Debug, Default)]
pub(crate) enum StatusLine {
    /// No request has been written, or the response has no status line.
    #[default]
    Absent,
    /// Holds the start of the line.
    Reading(Vec<u8>),
    /// Within the head of a 1xx response.
    Interim {
        is_line_empty: bool,
    },
    Final(u16),
}

impl StatusLine {
    /// Discards any earlier status. Called whenever a request is written.
    pub(crate) fn expect_response(&mut self) {
        *self = Self::Reading(Vec::new());
    }

    pub(crate) fn read(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            match self {
                Self::Absent | Self::Final(_) => return,
                Self::Reading(line) if byte == b'\n' || line.len() == MAX_PREFIX_BYTES => {
                    *self = match status_of(line) {
                        None => Self::Absent,
                        Some(100 | 102..=199) => Self::Interim {
                            is_line_empty: byte == b'\n',
                        },
                        Some(status) => Self::Final(status),
                    };
                }
                Self::Reading(line) => line.push(byte),
                Self::Interim { is_line_empty } => match byte {
                    b'\n' if *is_line_empty => self.expect_response(),
                    b'\n' => *is_line_empty = true,
                    b'\r' => {}
                    _ => *is_line_empty = false,
                },
            }
        }
    }

    /// Whether a request has been written, and its final status has not arrived.
    pub(crate) fn is_awaited(&self) -> bool {
        matches!(self, Self::Reading(_) | Self::Interim { .. })
    }

    pub(crate) fn status(&self) -> Option<u16> {
        match self {
            Self::Final(status) => Some(*status),
            _ => None,
        }
    }
}

/// Reads `HTTP/VERSION STATUS`, in any letter case and with any blanks between the two.
fn status_of(line: &[u8]) -> Option<u16> {
    let (protocol, rest) = line.split_at_checked("HTTP/".len())?;
    let mut words = rest
        .split(u8::is_ascii_whitespace)
        .filter(|word| !word.is_empty());
    let (version, status) = (words.next()?, words.next()?);
    let digits = status
        .iter()
        .take_while(|byte| byte.is_ascii_digit())
        .count();
    let is_valid = protocol.eq_ignore_ascii_case(b"HTTP/")
        && matches!(version, b"1.0" | b"1.1" | b"2" | b"2.0" | b"3")
        && digits == 3;
    let status = std::str::from_utf8(&status[..digits]).ok()?.parse().ok()?;
    (is_valid && status >= 100).then_some(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_read_from_pieces_of_any_size_and_only_after_a_request() {
        let response =
            b"HTTP/1.1 103 Early Hints and a long reason\r\nlink: a\r\n\r\nHTTP/1.1 204\r\n";
        for size in 1..response.len() {
            let mut line = StatusLine::default();
            line.read(b"HTTP/1.1 200 OK\r\n");
            assert_eq!(line.status(), None);
            line.expect_response();
            response.chunks(size).for_each(|chunk| line.read(chunk));
            assert_eq!(line.status(), Some(204));
            line.expect_response();
            assert_eq!(line.status(), None);
        }
    }
}
