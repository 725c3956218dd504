//! Reads text in UTF-8, or in UTF-16 with a byte order mark, which Windows PowerShell writes.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

/// Reads a whole text file of at most `max_mib` MiB.
pub(super) fn read(path: &Path, max_mib: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    let mut file = File::open(path)?.take((max_mib << 20) + 1);
    file.read_to_end(&mut bytes)?;
    if file.limit() == 0 {
        let message = format!("it is larger than {max_mib} MiB");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    decode(&bytes)
}

/// Returns the text without its byte order mark.
///
/// # Errors
///
/// The bytes have an invalid character. Replacing it would silently alter a secret.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, has_errors) = encoding_rs::UTF_8.decode(bytes);
    if !has_errors {
        return Ok(text.into_owned());
    }

    let is_valid = |line: &&str| !line.contains(char::REPLACEMENT_CHARACTER);
    let (line, encoding) = (
        text.lines().take_while(is_valid).count() + 1,
        encoding.name(),
    );
    let message = format!("line {line} is not valid {encoding}: save the file as UTF-8");
    Err(io::Error::new(ErrorKind::InvalidData, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_text_is_read_and_an_invalid_character_is_reported_with_its_line() {
        for (bytes, expected) in [
            ("é\r\n".as_bytes(), Ok("é\r\n")),
            ("\u{feff}é\u{fffd}".as_bytes(), Ok("é\u{fffd}")),
            (b"\xff\xfe\xe9\0", Ok("é")),
            (b"\xfe\xff\0\xe9", Ok("é")),
            (b"\nM\xfcller", Err("line 2 is not valid UTF-8")),
            (b"\xff\xfe\n\0a", Err("line 2 is not valid UTF-16LE")),
            (b"\xff\xfe\x00\xd8a\0", Err("line 1 is not valid UTF-16LE")),
        ] {
            let expected = expected.map_err(|it| format!("{it}: save the file as UTF-8"));
            let text = decode(bytes);
            assert_eq!(text.as_deref().map_err(ToString::to_string), expected);
        }
    }
}
