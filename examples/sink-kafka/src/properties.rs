//! Validates the librdkafka properties that users set.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fmt, fs};

use dispatch_api::plugin::{Fingerprint, HostServices, Problems, Restrictions};
use rdkafka::ClientConfig;
use rdkafka::error::KafkaError;
use rdkafka::types::RDKafkaConfRes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use zeroize::Zeroizing;

use crate::client_config::RESERVED;

/// Prefixes of the properties that run commands, load libraries or use the host's identity.
const PRIVILEGED: &[&str] = &[
    "sasl.kerberos.",
    "sasl.oauthbearer.metadata.",
    "ssl.engine.",
    "ssl.providers",
];

/// The value of a librdkafka property.
#[derive(Clone, Deserialize, Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "KafkaProperty")]
pub enum Property {
    /// A boolean.
    Flag(bool),
    /// An integer.
    Number(i64),
    /// A string.
    Text(String),
}

impl Property {
    pub(crate) fn into_text(self) -> Zeroizing<String> {
        Zeroizing::new(match self {
            Self::Flag(flag) => flag.to_string(),
            Self::Number(number) => number.to_string(),
            Self::Text(text) => text,
        })
    }
}

impl fmt::Debug for Property {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Property").finish_non_exhaustive()
    }
}

/// The reason why a property is rejected. librdkafka's own messages are not passed on, because they
/// quote the value.
#[derive(Debug, thiserror::Error)]
enum PropertyError {
    #[error("reserved by the plugin: {0}")]
    Reserved(&'static str),
    #[error("contains a NUL character")]
    Nul,
    #[error("unknown librdkafka property")]
    Unknown,
    #[error("invalid value; see CONFIGURATION.md of librdkafka")]
    InvalidValue,
    #[error(
        "not supported by this build: TLS, SCRAM, and gzip or zstd compression need the cargo \
         feature sink-kafka/full, Kerberos needs rdkafka/gssapi, and OIDC needs rdkafka/curl"
    )]
    NotBuilt,
    #[error("IAM authentication is not supported; use SCRAM-SHA-512 or a TLS client certificate")]
    Iam,
    #[error("can be set only in the configuration file")]
    Privileged,
    #[error(
        "an API-managed sink may not read this file; pass its contents in ssl.ca.pem, \
         ssl.certificate.pem or ssl.key.pem"
    )]
    ForbiddenFile,
    #[error(
        "the host's configuration does not allow this sink to use the host's Kerberos identity: \
         set a mechanism other than the default, GSSAPI"
    )]
    HostIdentity,
}

/// Returns the valid properties as strings, and reports the others.
pub(crate) fn validate(
    properties: BTreeMap<String, Property>,
    services: &HostServices,
    problems: &mut Problems,
) -> BTreeMap<String, Zeroizing<String>> {
    let mut valid = BTreeMap::new();
    for (name, value) in properties {
        let value = value.into_text();
        match check(&name, &value, services.restrictions()) {
            Ok(()) => {
                valid.insert(name, value);
            }
            Err(error) => problems.add(format!("properties.{name}"), error.to_string()),
        }
    }

    let restrictions = services.restrictions();
    if !restrictions.is_none_or(Restrictions::allows_host_identity) && uses_kerberos(&valid) {
        let error = PropertyError::HostIdentity;
        problems.add("properties.sasl.mechanism", error.to_string());
    }
    valid
}

/// Rejects the setting with which a sink would report every stored record as a timeout. It is not in
/// [`RESERVED`], because it is harmless in a source, and when it is off.
pub(crate) fn require_delivery_reports(
    properties: &BTreeMap<String, Zeroizing<String>>,
    problems: &mut Problems,
) {
    const NAME: &str = "delivery.report.only.error";
    let value = properties
        .get(NAME)
        .map(|it| it.trim().to_ascii_lowercase());
    if let Some("true" | "t" | "1") = value.as_deref() {
        let error = PropertyError::Reserved("the sink needs the report of every record");
        problems.add(format!("properties.{NAME}"), error.to_string());
    }
}

/// Whether the client would authenticate with the host's Kerberos ticket.
fn uses_kerberos(properties: &BTreeMap<String, Zeroizing<String>>) -> bool {
    let get = |name: &str| Some(properties.get(name)?.trim().to_ascii_uppercase());
    let mechanisms = ["sasl.mechanism", "sasl.mechanisms"].map(get);
    let is_default = mechanisms.iter().all(Option::is_none);
    get("security.protocol").is_some_and(|protocol| protocol.contains("SASL"))
        && (is_default || mechanisms.iter().flatten().any(|name| name == "GSSAPI"))
}

fn check(
    name: &str,
    value: &str,
    restrictions: Option<&Restrictions>,
) -> Result<(), PropertyError> {
    if let Some((why, _)) = RESERVED.iter().find(|(_, names)| names.contains(&name)) {
        return Err(PropertyError::Reserved(why));
    }
    if name.contains('\0') || value.contains('\0') {
        return Err(PropertyError::Nul);
    }
    if name.starts_with("sasl.mechanism") && value.eq_ignore_ascii_case("AWS_MSK_IAM") {
        return Err(PropertyError::Iam);
    }

    if let Some(restrictions) = restrictions {
        if PRIVILEGED.iter().any(|prefix| name.starts_with(prefix)) {
            return Err(PropertyError::Privileged);
        }
        if named_file(name, value).is_some_and(|path| !restrictions.allows_path(path)) {
            return Err(PropertyError::ForbiddenFile);
        }
    }

    match ClientConfig::new().set(name, value).create_native_config() {
        Ok(_) => Ok(()),
        Err(KafkaError::ClientConfig(RDKafkaConfRes::RD_KAFKA_CONF_UNKNOWN, ..)) => {
            Err(PropertyError::Unknown)
        }
        Err(KafkaError::ClientConfig(_, reason, ..))
            if reason.contains("not supported in this build")
                || reason.starts_with("Unsupported value") =>
        {
            Err(PropertyError::NotBuilt)
        }
        Err(_) => Err(PropertyError::InvalidValue),
    }
}

/// Returns the path that a property refers to, if its value is a path.
fn named_file<'v>(name: &str, value: &'v str) -> Option<&'v Path> {
    let is_path = [".location", ".file", ".keytab"]
        .iter()
        .any(|suffix| name.ends_with(suffix));
    let is_system_roots = name.ends_with(".ca.location") && value == "probe";
    // librdkafka ignores leading white space.
    (is_path && !is_system_roots).then(|| Path::new(value.trim_start()))
}

/// Returns the contents of the file that a valid property names.
pub(crate) fn read_named_file(name: &str, value: &str) -> Option<Zeroizing<Vec<u8>>> {
    read_file(named_file(name, value)?)
}

fn read_file(path: &Path) -> Option<Zeroizing<Vec<u8>>> {
    let read = || Zeroizing::new(fs::read(path).unwrap_or_default());
    path.is_file().then(read)
}

/// Returns a fingerprint of the files that the properties name, so that a reload picks up a renewed
/// certificate.
pub(crate) fn files_fingerprint(options: &Value, services: &HostServices) -> Fingerprint {
    let properties = options["properties"].as_object().into_iter().flatten();
    let contents: Vec<_> = properties
        .filter_map(|(name, value)| named_file(name, value.as_str()?))
        .filter(|path| {
            services
                .restrictions()
                .is_none_or(|rules| rules.allows_path(path))
        })
        .filter_map(read_file)
        .collect();
    Fingerprint::of(contents.iter().map(|bytes| bytes.as_slice()))
}
