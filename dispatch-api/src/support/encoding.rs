//! Base64 and SHA-256 digests.

use std::fmt;

use base64::Engine as _;
use base64::engine::GeneralPurposeConfig;
use sha2::{Digest as _, Sha256};

/// The engine that uses the CPU's SIMD instructions, if it has them.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
static BASE64: std::sync::LazyLock<base64::engine::Simd> =
    std::sync::LazyLock::new(|| base64::engine::Simd::standard(GeneralPurposeConfig::new()));

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
static BASE64: base64::engine::GeneralPurpose = base64::engine::general_purpose::STANDARD;

/// Appends bytes as padded base64 with the standard alphabet.
pub(crate) fn push_base64(out: &mut String, bytes: &[u8]) {
    BASE64.encode_string(bytes, out);
}

#[cfg(feature = "aws-lc-rs")]
fn sha256(bytes: &[u8]) -> impl AsRef<[u8]> {
    aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes)
}

#[cfg(not(feature = "aws-lc-rs"))]
fn sha256(bytes: &[u8]) -> impl AsRef<[u8]> {
    Sha256::digest(bytes)
}

/// The SHA-256 of bytes as 64 lower-case hex digits.
pub(crate) fn sha256_hex(bytes: &[u8]) -> String {
    let mut digits = [0; 64];
    hex::encode_to_slice(sha256(bytes), &mut digits).expect("32 bytes are written as 64 digits");
    std::str::from_utf8(&digits)
        .expect("hex digits are ASCII")
        .to_owned()
}

/// A digest that distinguishes values, such as credentials, without containing them.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Fingerprint(pub(crate) [u8; 32]);

impl Fingerprint {
    /// Computes the fingerprint of these parts. Both their order and their boundaries affect the
    /// result.
    pub fn of<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut digest = Sha256::new();
        for part in parts {
            digest.update((part.len() as u64).to_be_bytes());
            digest.update(part);
        }
        Self(digest.finalize().into())
    }

    /// The fingerprint as hex digits, for the key of a
    /// [`Pool`](crate::plugin::Pool).
    #[must_use]
    pub fn to_hex(self) -> String {
        hex::encode(self.0)
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fingerprint({}…)", hex::encode(&self.0[..4]))
    }
}
