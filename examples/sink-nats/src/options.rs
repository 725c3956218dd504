//! The configuration options of the sink and the source, and their validation.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_nats::ServerAddr;
use async_nats::rustls::pki_types::CertificateDer;
use async_nats::rustls::pki_types::pem::PemObject as _;
use dispatch_api::plugin::{HostServices, Problems, Server, read_options};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use zeroize::Zeroizing;

use crate::credentials::Credentials;

// The doc comments on the fields are the user's reference: they become the descriptions in the JSON
// schema. The schema also defines the constraints that `read_options` checks.

/// Defines an options struct with the given fields and the shared connection options. The user
/// writes both in one table, and serde's `flatten` would lose the key at which a problem occurs.
macro_rules! options_with_connection {
    ($role:ident $(#[$attribute:meta])* $name:ident { $($own:tt)* }) => {
        dispatch_api::options_struct! {
            $role
            #[derive(Clone, Default, Serialize, JsonSchema)]
            $(#[$attribute])*
            #[serde(default)]
            pub struct $name {
                /// The servers, tried in order: `host`, `host:port`, `nats://host:port` or
                /// `tls://host:port`. The default port is 4222.
                #[schemars(example = ["127.0.0.1:4222"])]
                #[schemars(extend("x-destination" = "server"))]
                pub servers: Option<Vec<String>>,
                $($own)*
                /// The request timeout in milliseconds, including connecting. A receive adds `wait_ms`,
                /// and continues while its messages arrive. 1 to 300000. Default: 5000.
                #[schemars(range(min = 1, max = 300_000))]
                pub timeout_ms: Option<u64>,
                /// How long connecting to one server may take in milliseconds. At most `timeout_ms`.
                /// Default: 2000, or `timeout_ms` if that is less. If many connections open together,
                /// each may first wait as long for its turn.
                #[schemars(range(min = 1, max = 300_000))]
                pub connect_timeout_ms: Option<u64>,
                /// An authentication token. Cannot be combined with `user` or `credentials_file`.
                /// Default: none.
                #[schemars(extend("writeOnly" = true, "x-verbatim" = true))]
                pub token: Option<String>,
                /// A user name. Requires `password`. Default: none.
                pub user: Option<String>,
                /// The user's password.
                #[schemars(extend("writeOnly" = true, "x-verbatim" = true))]
                pub password: Option<String>,
                /// The path of a credentials file with a user JWT and seed. It is read for every
                /// connection. Default: none.
                #[schemars(extend("x-file" = true))]
                pub credentials_file: Option<String>,
                /// TLS settings.
                pub tls: Option<TlsOptions>,
            }
        }

        impl $name {
            /// Returns the request timeout.
            pub(crate) fn timeout(&self) -> Duration {
                Duration::from_millis(self.timeout_ms.unwrap_or(5_000))
            }

            /// Validates the connection options, and reads the files that they name.
            pub(crate) fn connection(&self, problems: &mut Problems) -> ConnectionConfig {
                let texts = [&self.token, &self.user, &self.password, &self.credentials_file];
                let tls = self.tls.clone().unwrap_or_default();
                ConnectionConfig {
                    servers: servers(self.servers.as_deref().unwrap_or_default(), problems),
                    connect_timeout: connect_timeout(
                        self.connect_timeout_ms,
                        self.timeout(),
                        problems,
                    ),
                    credentials: credentials(texts, problems),
                    root_certificates: root_certificates(
                        tls.root_certificates.unwrap_or_default(),
                        problems,
                    ),
                }
            }
        }

        /// Omits all values, because any unvalidated text may be a misplaced secret.
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    };
}

options_with_connection! {
    sink
    /// Publishes messages to a NATS JetStream stream.
    ///
    /// In Rust, `None` selects an option's default.
    #[schemars(rename = "NatsSinkOptions", extend("required" = ["servers", "subject"]))]
    SinkOptions {
        /// The subject. `{tenant_id}` and `{source_id}` may be used as whole tokens; special
        /// characters in their values are percent-encoded. Write `{{` and `}}` for literal braces.
        #[schemars(example = "hooks.{tenant_id}")]
        #[schemars(extend("x-destination" = "address", "x-template" = "message"))]
        pub subject: Option<String>,
        /// The largest body, in bytes, that is sent inside its message. A larger body goes to the
        /// claim check if the host has one. At least 1, and less than three quarters of
        /// `max_message_bytes`. Default: 65536, or half of `max_message_bytes` if that is less.
        #[schemars(range(min = 1))]
        pub inline_max_bytes: Option<u64>,
        /// The maximum message size in bytes, including headers. At least 1. Default and upper
        /// limit: the server's `max_payload`.
        #[schemars(range(min = 1))]
        pub max_message_bytes: Option<u64>,
        /// The stream's `duplicate_window` in milliseconds. The sink reports it as a guarantee and
        /// does not change the stream. 0 omits `Nats-Msg-Id`, which disables deduplication.
        /// 0 to 31536000000. Default: the id is sent, and no window is reported.
        #[schemars(range(max = 31_536_000_000_u64))]
        pub duplicate_window_ms: Option<u64>,
    }
}

options_with_connection! {
    source
    /// Consumes a NATS JetStream stream through a durable pull consumer.
    ///
    /// In Rust, `None` selects an option's default.
    #[schemars(rename = "NatsSourceOptions", extend("required" = ["servers", "stream", "durable"]))]
    SourceOptions {
        /// The name of an existing stream.
        pub stream: Option<String>,
        /// The name of the durable consumer, which is created if it does not exist. Subscribers
        /// with the same name share its messages.
        pub durable: Option<String>,
        /// The subject to consume, with optional `*` and `>` wildcards. Default: the existing
        /// consumer's filter, or all subjects.
        pub filter_subject: Option<String>,
        /// How long the server waits for an acknowledgement, in milliseconds. 100 to 86400000.
        /// Default: the existing consumer's value, or 30000.
        #[schemars(range(min = 100, max = 86_400_000))]
        pub ack_wait_ms: Option<u64>,
        /// The maximum number of unsettled messages across all subscribers. 1 to 1000000. Default:
        /// the existing consumer's value, or 100000 within the server's limit.
        #[schemars(range(min = 1, max = 1_000_000))]
        pub max_ack_pending: Option<u64>,
        /// How long a receive waits for a message, in milliseconds. 0 to 60000, and at most the
        /// consumer's `max_expires`. Default: 20000.
        #[schemars(range(min = 0, max = 60_000))]
        pub wait_ms: Option<u64>,
    }
}

impl SinkOptions {
    /// Creates options from the two required values. All others have their defaults.
    pub fn new(
        servers: impl IntoIterator<Item = impl Into<String>>,
        subject: impl Into<String>,
    ) -> Self {
        Self {
            servers: Some(servers.into_iter().map(Into::into).collect()),
            subject: Some(subject.into()),
            ..Self::default()
        }
    }
}

impl SourceOptions {
    /// Creates options from the three required values. All others have their defaults.
    pub fn new(
        servers: impl IntoIterator<Item = impl Into<String>>,
        stream: impl Into<String>,
        durable: impl Into<String>,
    ) -> Self {
        Self {
            servers: Some(servers.into_iter().map(Into::into).collect()),
            stream: Some(stream.into()),
            durable: Some(durable.into()),
            ..Self::default()
        }
    }
}

/// The TLS settings of a connection.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "NatsTlsOptions")]
pub struct TlsOptions {
    /// PEM files of root certificates to trust instead of the system's. Setting this makes TLS
    /// mandatory. Default: none.
    #[schemars(extend("x-file" = true))]
    pub root_certificates: Option<Vec<String>>,
}

/// The validated connection options. Sinks and sources with equal options share one connection.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionConfig {
    pub(crate) servers: Vec<ServerAddr>,
    pub(crate) connect_timeout: Duration,
    pub(crate) credentials: Credentials,
    pub(crate) root_certificates: Vec<PathBuf>,
}

fn servers(servers: &[String], problems: &mut Problems) -> Vec<ServerAddr> {
    let parsed = servers.iter().enumerate().filter_map(|(index, server)| {
        problems.ok_at(format!("servers[{index}]"), parse_server(server))
    });
    parsed.collect()
}

/// Lists the servers of a sink. The client ignores those that a server advertises.
pub(crate) fn sink_servers(options: &Value, _: &HostServices) -> Vec<Server> {
    let options: SinkOptions = read_options(options, &mut Problems::new());
    let servers = options.servers.iter().flatten().enumerate();
    let servers = servers.filter_map(|(index, server)| {
        let (option, address) = (format!("servers[{index}]"), parse_server(server).ok()?);
        Some(Server::new(option, address.as_url_str(), address.port()))
    });
    servers.collect()
}

fn parse_server(text: &str) -> Result<ServerAddr, &'static str> {
    const EXPECTED: &str =
        "expected host, host:port, nats://host:port or tls://host:port, without a path";
    let address: ServerAddr = text.trim().parse().map_err(|_| EXPECTED)?;
    if address.has_user_pass() || address.password().is_some() {
        return Err(
            "contains credentials, which would appear in logs: set user and password, token or \
             credentials_file instead",
        );
    }
    let url = address.clone().into_inner();
    let is_plain =
        matches!(url.path(), "" | "/") && url.query().is_none() && url.fragment().is_none();
    if !is_plain || address.host().is_empty() || !matches!(url.scheme(), "nats" | "tls") {
        return Err(EXPECTED);
    }
    Ok(address)
}

fn connect_timeout(millis: Option<u64>, timeout: Duration, problems: &mut Problems) -> Duration {
    let connect_timeout = millis.map_or(Duration::from_secs(2).min(timeout), Duration::from_millis);
    if connect_timeout > timeout {
        let timeout = timeout.as_millis();
        problems.add(
            "connect_timeout_ms",
            format!("expected at most timeout_ms ({timeout})"),
        );
    }
    connect_timeout
}

fn credentials(texts: [&Option<String>; 4], problems: &mut Problems) -> Credentials {
    let [token, user, password, file] =
        texts.map(|text| text.clone().filter(|text| !text.trim().is_empty()));
    match (token, user, password, file) {
        (None, None, None, None) => Credentials::None,
        (Some(token), None, None, None) => Credentials::Token(Zeroizing::new(token)),
        (None, Some(user), Some(password), None) => {
            Credentials::User(user, Zeroizing::new(password))
        }
        (None, None, None, Some(path)) => {
            let file = Credentials::File(PathBuf::from(path.trim()));
            problems.ok_at("credentials_file", file.load());
            file
        }
        (token, user, _, file) => {
            let (place, text) = match (token, user, file) {
                (None, Some(_), None) => ("password", "required with user"),
                (None, None, None) => ("user", "required with password"),
                (_, _, file) => (
                    file.map_or("user", |_| "credentials_file"),
                    "conflicts with other credentials: set only one of token, user with password, \
                     and credentials_file",
                ),
            };
            problems.add(place, text);
            Credentials::None
        }
    }
}

fn root_certificates(paths: Vec<String>, problems: &mut Problems) -> Vec<PathBuf> {
    let checked = paths.iter().enumerate().map(|(index, path)| {
        let path = PathBuf::from(path.trim());
        let place = format!("tls.root_certificates[{index}]");
        problems.ok_at(place, check_certificates(&path));
        path
    });
    checked.collect()
}

fn check_certificates(path: &Path) -> Result<(), String> {
    let text = std::fs::read(path)
        .map_err(|error| format!("cannot be read ({}): expected a PEM file", error.kind()))?;
    let certificates = CertificateDer::pem_slice_iter(&text).collect::<Result<Vec<_>, _>>();
    match certificates {
        Ok(found) if !found.is_empty() => Ok(()),
        _ => Err("contains no certificate: expected a PEM file".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use crate::NatsSink;
    use dispatch_api::plugin::HostServices;
    use serde_json::{Value, json};

    /// Merges `more` into a minimal valid configuration, and checks the problems that are reported.
    fn check(more: &Value, expected: &[&str]) {
        let mut options = json!({"servers": ["127.0.0.1"], "subject": "hooks.acme"});
        let members = options.as_object_mut().unwrap();
        members.extend(more.as_object().unwrap().clone());
        let sink = NatsSink::from_options(&options, &HostServices::new());
        let problems = sink.err().unwrap_or_default();
        let found: Vec<_> = problems.iter().map(ToString::to_string).collect();
        assert_eq!(found.len(), expected.len(), "{more}: {found:?}");
        for (found, expected) in found.iter().zip(expected) {
            assert!(found.starts_with(expected), "{found}");
            assert!(!found.contains("canary"), "{found}");
        }
    }

    #[test]
    fn a_problem_is_reported_at_its_key_without_quoting_the_value() {
        check(&json!({"servers": []}), &["servers: missing: set it"]);
        for (server, problem) in [
            ("", "expected host"),
            ("http://canary", "expected host"),
            ("nats://canary/path", "expected host"),
            ("host:canary", "expected host"),
            ("u:canary@host", "contains credentials"),
            ("canary@host", "contains credentials"),
        ] {
            let expected = format!("servers[0]: {problem}");
            check(&json!({"servers": [server]}), &[&expected]);
        }
        let no_certificate = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(no_certificate.path(), "canary").unwrap();
        let tls = json!({"root_certificates": [no_certificate.path()]});
        let problem = "tls.root_certificates[0]: contains no certificate";
        check(&json!({"tls": tls}), &[problem]);
        let subject = json!({"subject": "canary.*"});
        check(&subject, &["subject: contains a wildcard"]);
        let times = json!({"timeout_ms": 700, "connect_timeout_ms": 701});
        check(&times, &["connect_timeout_ms: expected at most timeout"]);
    }

    #[test]
    fn conflicting_or_incomplete_credentials_are_rejected() {
        for (options, expected) in [
            (
                json!({"token": "t", "password": "canary"}),
                "user: conflicts",
            ),
            (
                json!({"token": "t", "credentials_file": "canary"}),
                "credentials_file: conflicts",
            ),
            (json!({"user": "canary"}), "password: required with user"),
            (json!({"password": "canary"}), "user: required with pass"),
            (
                json!({"credentials_file": "/canary"}),
                "credentials_file: cannot be read",
            ),
        ] {
            check(&options, &[expected]);
        }
        // A blank value counts as unset.
        let options = json!({"token": " ", "user": "u", "password": "p"});
        check(&options, &[]);
    }

    #[test]
    fn servers_take_the_usual_forms() {
        let servers = [
            "host",
            "host:4223",
            "nats://host",
            "tls://host:4443/",
            "[::1]:4222",
        ];
        check(&json!({"servers": servers}), &[]);
    }
}
