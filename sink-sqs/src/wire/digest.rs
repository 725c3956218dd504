//! The MD5 digests that SQS returns for message bodies and attributes.

use std::fmt;

// The SQS protocol prescribes MD5. It only detects corruption in transit, and is not used for
// authentication or any other security purpose.
use md5::{Digest, Md5};
use smallvec::SmallVec;

/// A digest as lower-case hex.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Md5Hex([u8; 32]);

impl Md5Hex {
    fn of(digest: Md5) -> Self {
        let mut text = [0; 32];
        hex::encode_to_slice(digest.finalize(), &mut text)
            .expect("16 bytes are written as 32 digits");
        Self(text)
    }

    /// Compares this digest with one from a response, ignoring case.
    pub(crate) fn matches(&self, shown: impl AsRef<[u8]>) -> bool {
        self.0.eq_ignore_ascii_case(shown.as_ref())
    }
}

impl fmt::Display for Md5Hex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(std::str::from_utf8(&self.0).expect("hex digits are ASCII"))
    }
}

impl fmt::Debug for Md5Hex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

pub(crate) fn body_md5(body: &str) -> Md5Hex {
    Md5Hex::of(Md5::new_with_prefix(body))
}

/// Returns the digest of the attributes, or `None` if there are none. Each is given as its name,
/// data type and value. Binary values must already be decoded from base64.
pub(crate) fn attributes_md5<'a>(
    attributes: impl IntoIterator<Item = (&'a str, &'a str, &'a [u8])>,
) -> Option<Md5Hex> {
    let mut attributes: SmallVec<[_; 10]> = attributes.into_iter().collect();
    if attributes.is_empty() {
        return None;
    }

    // SQS sorts names by byte value, not by locale.
    attributes.sort_unstable_by_key(|(name, _, _)| *name);
    let mut digest = Md5::new();
    for (name, data_type, value) in attributes {
        update_with_length(&mut digest, name.as_bytes());
        update_with_length(&mut digest, data_type.as_bytes());
        digest.update(match data_type.starts_with("Binary") {
            true => [2],
            false => [1],
        });
        update_with_length(&mut digest, value);
    }
    Some(Md5Hex::of(digest))
}

fn update_with_length(digest: &mut Md5, bytes: &[u8]) {
    // SQS messages are far smaller than 4 GiB, so the length always fits.
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    digest.update(length.to_be_bytes());
    digest.update(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_hashed_by_its_utf8_bytes_and_shown_in_either_letter_case() {
        let digest = body_md5("sink ✓");
        assert!(digest.matches("f1bf24a69327a12c85b1d286ccac80bb"));
        assert!(digest.matches("F1BF24A69327A12C85B1D286CCAC80BB"));
        for other in [
            "",
            "f1bf24a69327a12c85b1d286ccac80b",
            "f1bf24a69327a12c85b1d286ccac80bc",
        ] {
            assert!(!digest.matches(other), "{other}");
        }
    }

    #[test]
    fn attributes_have_the_digests_that_the_service_shows() {
        let text = |name, kind, value: &'static str| (name, kind, value.as_bytes());
        let (zeta, alpha) = (
            text("zeta", "String", "river"),
            text("Alpha", "Number", "42"),
        );
        let color = text("color", "String", "blue");
        let trace = "Root=1-67891233-abcdef012345678912345678";
        let binary = |name, kind, value: &'static [u8]| (name, kind, value);
        for (attributes, expected) in [
            (vec![], None),
            (vec![zeta], Some("33c01b0763d9729d61e3f491117036aa")),
            // The input order does not affect the digest.
            (vec![zeta, alpha], Some("16d7c2ecb0e1978d3e6ff2e489793e15")),
            (vec![alpha, zeta], Some("16d7c2ecb0e1978d3e6ff2e489793e15")),
            (
                vec![
                    text("zeta", "String.note", "héllo 🌊"),
                    text("Alpha", "Number.int", "-7"),
                    binary("bin", "Binary.png", &[0x00, 0xff, 0x10]),
                ],
                Some("50b4c9e19e17802ddda14c266e3048a1"),
            ),
            // Recorded from SQS.
            (
                vec![
                    color,
                    text("count", "Number", "3"),
                    binary("blob", "Binary", &[1, 2, 3]),
                ],
                Some("d838729972a4b70e2d2acd9d59ac847c"),
            ),
            (vec![color], Some("da1b33cc3cbfe8b1630921e78e6b9880")),
            (
                vec![text("AWSTraceHeader", "String", trace)],
                Some("0b3c1006aaf3b70d8d2fea201f88f760"),
            ),
        ] {
            let digest = attributes_md5(attributes).map(|digest| digest.to_string());
            assert_eq!(digest.as_deref(), expected);
        }
    }
}
