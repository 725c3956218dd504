//! Reads text in UTF-8 or UTF-16, with or without a byte order mark.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::ops::Range;
use std::path::Path;

const HIGH_SURROGATES: Range<u16> = 0xd800..0xdc00;

/// Reads a whole text file of at most `max_mib` MiB.
pub(super) fn read(path: &Path, max_mib: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    let mut file = File::open(path)?.take((max_mib << 20) + 1);
    file.read_to_end(&mut bytes)?;
    if file.limit() == 0 {
        let message = format!("it is larger than {max_mib} MiB");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    decode([bytes.as_slice()])
}

fn decode<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> io::Result<String> {
    let mut decoder = Decoder::default();
    let mut bytes = Vec::new();
    for chunk in chunks {
        decoder.push(chunk, &mut bytes);
    }
    decoder.finish(&mut bytes);
    let text = std::str::from_utf8(&bytes).map_err(|error| {
        let line = bytes[..error.valid_up_to()]
            .split(|byte| *byte == b'\n')
            .count();
        let message = format!("line {line} is not valid UTF-8: save the file as UTF-8");
        io::Error::new(ErrorKind::InvalidData, message)
    })?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Converts a stream in UTF-16, which Windows PowerShell writes, to UTF-8. Any other stream passes
/// through unchanged. A byte order mark is kept.
///
/// Invalid UTF-16 becomes invalid UTF-8, for the caller to reject. A replacement character would
/// silently alter a body or a secret.
#[derive(Debug, Default)]
pub struct Decoder {
    /// Known after the first two bytes.
    encoding: Option<Encoding>,
    /// The start of an incomplete character.
    pending: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
enum Encoding {
    Utf8,
    Utf16(fn([u8; 2]) -> u16),
}

impl Decoder {
    /// A byte that never occurs in valid UTF-8.
    const INVALID: u8 = 0xff;

    /// Appends the complete characters of `chunk` to `output`.
    pub fn push(&mut self, chunk: &[u8], output: &mut Vec<u8>) {
        self.pending.extend_from_slice(chunk);
        let detected = match self.pending[..] {
            [] | [_] => None,
            [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => Some(Encoding::Utf16(u16::from_le_bytes)),
            [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => Some(Encoding::Utf16(u16::from_be_bytes)),
            _ => Some(Encoding::Utf8),
        };
        self.encoding = self.encoding.or(detected);
        match self.encoding {
            None => {}
            Some(Encoding::Utf8) => output.append(&mut self.pending),
            Some(Encoding::Utf16(code_unit)) => self.transcode(code_unit, output),
        }
    }

    /// Ends the stream.
    pub fn finish(&mut self, output: &mut Vec<u8>) {
        if self.encoding.is_some() {
            self.pending.fill(Self::INVALID);
        }
        output.append(&mut self.pending);
    }

    fn transcode(&mut self, code_unit: fn([u8; 2]) -> u16, output: &mut Vec<u8>) {
        let units = match self.pending.as_chunks().0 {
            [complete @ .., last] if HIGH_SURROGATES.contains(&code_unit(*last)) => complete,
            units => units,
        };
        for character in char::decode_utf16(units.iter().copied().map(code_unit)) {
            match character {
                Ok(character) => output.extend(character.encode_utf8(&mut [0; 4]).as_bytes()),
                Err(_) => output.push(Self::INVALID),
            }
        }
        let consumed = size_of_val(units);
        self.pending.drain(..consumed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unicode_encodings_are_equivalent_however_they_are_chunked() {
        let text = "a = \"é𝄞\"\r\n";
        for written in [text.to_owned(), format!("\u{feff}{text}")] {
            for bytes in [
                written.as_bytes().to_vec(),
                written.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                written.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            ] {
                for size in 1..=bytes.len() {
                    assert_eq!(decode(bytes.chunks(size)).unwrap(), text);
                }
            }
        }
    }

    #[test]
    fn an_invalid_character_is_reported_with_its_line() {
        for bytes in [&b"\nM\xfcller"[..], b"\n\0a", b"\n\0\x00\xd8a\0"] {
            let error = decode([bytes]).unwrap_err().to_string();
            assert!(error.starts_with("line 2 is not valid UTF-8"), "{error}");
        }
    }
}
