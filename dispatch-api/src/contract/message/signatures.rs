//! The signatures that are withheld from the tenants of a shared webhook source.
//!
//! Most signatures do not cover the URL. A tenant that received one could post the same request to
//! another tenant's URL, where it would pass verification.

/// Parts of the names that providers give to their signature headers.
const SIGNATURE_WORDS: [&str; 3] = ["hmac", "signature", "x-trello-webhook"];

/// The headers in which the hooks of a source carry their signature.
#[derive(Clone, Debug)]
pub enum SignatureHeaders {
    /// The source's configuration names them.
    Known {
        /// Their names.
        names: Vec<String>,
        /// The only tenant that receives them. `None` stands for `default`.
        owner: Option<String>,
    },
    /// The source no longer exists, but another may have its secret.
    Unknown,
}

impl SignatureHeaders {
    /// Whether this header of a hook is withheld from the hook's tenant.
    #[must_use]
    pub fn withholds(&self, tenant: Option<&str>, header: &str) -> bool {
        let tenant = tenant.filter(|it| !it.is_empty()).unwrap_or("default");
        match self {
            Self::Known { names, owner } => {
                tenant != owner.as_deref().unwrap_or("default")
                    && names.iter().any(|name| name.eq_ignore_ascii_case(header))
            }
            Self::Unknown => {
                let header = header.to_ascii_lowercase();
                tenant != "default" && SIGNATURE_WORDS.iter().any(|word| header.contains(word))
            }
        }
    }
}
