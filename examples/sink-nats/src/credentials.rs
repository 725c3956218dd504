//! User, password, token or credentials file for a connection.

use std::fmt;
use std::path::{Path, PathBuf};

use async_nats::Auth;
use dispatch_api::plugin::Fingerprint;
use nkeys::KeyPair;
use zeroize::Zeroizing;

/// The configured way to authenticate. `Debug` shows no secret.
#[derive(Clone)]
pub(crate) enum Credentials {
    None,
    Token(Zeroizing<String>),
    User(String, Zeroizing<String>),
    /// A credentials file, which is read again for every connection.
    File(PathBuf),
}

impl Credentials {
    /// Returns a digest that identifies the credentials without revealing them.
    pub(crate) fn fingerprint(&self) -> Fingerprint {
        match self {
            Self::None => Fingerprint::default(),
            Self::Token(token) => Fingerprint::of([b"token".as_slice(), token.as_bytes()]),
            Self::User(user, password) => {
                Fingerprint::of([b"user".as_slice(), user.as_bytes(), password.as_bytes()])
            }
            Self::File(path) => {
                let content = std::fs::read(path).unwrap_or_default();
                let path = path.as_os_str().as_encoded_bytes();
                Fingerprint::of([b"file".as_slice(), path, &content])
            }
        }
    }

    /// Loads the identity for one connection. This blocks while it reads a credentials file.
    ///
    /// # Errors
    ///
    /// Returns a description of the problem if the file is unreadable or incomplete.
    pub(crate) fn load(&self) -> Result<Identity, String> {
        let mut auth = Auth::new();
        match self {
            Self::None => {}
            Self::Token(token) => auth.token = Some(String::clone(token)),
            Self::User(user, password) => {
                auth.username = Some(user.clone());
                auth.password = Some(String::clone(password));
            }
            Self::File(path) => return Identity::read(path),
        }
        Ok(Identity { auth, key: None })
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("None"),
            Self::Token(_) => f.write_str("Token(redacted)"),
            Self::User(user, _) => write!(f, "User({user:?}, redacted)"),
            Self::File(path) => f.debug_tuple("File").field(path).finish(),
        }
    }
}

/// The loaded credentials with which one connection authenticates.
pub(crate) struct Identity {
    auth: Auth,
    /// Signs the server's challenge.
    key: Option<KeyPair>,
}

impl Identity {
    /// Reads a credentials file in the format of the NATS tools: a user JWT and the seed of the
    /// user's signing key.
    fn read(path: &Path) -> Result<Self, String> {
        let text = std::fs::read_to_string(path).map(Zeroizing::new);
        let text = text.map_err(|error| format!("cannot be read ({})", error.kind()))?;
        let missing = |what: &str| {
            format!(
                "contains no {what}: expected a file with the sections NATS USER JWT and USER \
                 NKEY SEED"
            )
        };
        let jwt = section(&text, "NATS USER JWT").ok_or_else(|| missing("user JWT"))?;
        let key = section(&text, "USER NKEY SEED").and_then(|seed| KeyPair::from_seed(seed).ok());
        let mut auth = Auth::new();
        auth.jwt = Some(jwt.to_owned());
        Ok(Self {
            auth,
            key: Some(key.ok_or_else(|| missing("valid seed"))?),
        })
    }

    /// Returns the authentication data for the server's challenge. Signs `nonce` if there is a key.
    ///
    /// # Errors
    ///
    /// Fails if the key cannot sign.
    pub(crate) fn auth_for(&self, nonce: &[u8]) -> Result<Auth, nkeys::error::Error> {
        let mut auth = self.auth.clone();
        if let Some(key) = &self.key {
            auth.signature = Some(key.sign(nonce)?);
        }
        Ok(auth)
    }
}

/// Returns the first non-empty line between the markers of the section `name`.
fn section<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let begin = format!("BEGIN {name}");
    let mut lines = text.lines();
    lines.find(|line| line.starts_with("---") && line.contains(&begin))?;
    let content = lines.map(str::trim).find(|line| !line.is_empty())?;
    (!content.starts_with("---")).then_some(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_signs_the_challenge_or_is_rejected_without_being_quoted() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let credentials = Credentials::File(file.path().to_owned());
        let load = |text: &str| {
            std::fs::write(file.path(), text).unwrap();
            credentials.load()
        };
        let key = KeyPair::new_user();
        let seed = key.seed().unwrap();
        let jwt = "-----BEGIN NATS USER JWT-----\ncanary\n------END NATS USER JWT------\n";
        let seeded = |seed| format!("{jwt}\n-----BEGIN USER NKEY SEED-----\n{seed}\n------END\n");
        for (text, lacks) in [
            ("canary", "contains no user JWT"),
            (jwt, "contains no valid seed"),
            (&seeded("canary"), "contains no valid seed"),
        ] {
            let problem = load(text).err().unwrap();
            assert!(problem.starts_with(lacks), "{problem}");
            assert!(!problem.contains("canary"), "{problem}");
        }
        let before = credentials.fingerprint();
        let auth = load(&seeded(&seed)).unwrap().auth_for(b"nonce").unwrap();
        assert_eq!(auth.jwt.as_deref(), Some("canary"));
        key.verify(b"nonce", &auth.signature.unwrap()).unwrap();
        // A changed file changes the fingerprint.
        assert!(credentials.fingerprint() != before);
    }
}
