//! What users write: the options of both directions.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_nats::ServerAddr;
use async_nats::rustls::pki_types::CertificateDer;
use async_nats::rustls::pki_types::pem::PemObject as _;
use dispatch_api::plugin::Problems;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::credentials::Credentials;

// The comments on the fields are the options' reference: they become the descriptions of the
// JSON schema, which also says what `read_options` checks.

/// Defines the options of one direction: its own, and those of the connection. They are one
/// table to the user, and serde's `flatten` would lose the places of problems.
macro_rules! options_with_connection {
    ($(#[$attribute:meta])* $name:ident { $($own:tt)* }) => {
        #[derive(Clone, Default, Deserialize, Serialize, JsonSchema)]
        $(#[$attribute])*
        #[serde(default)]
        pub struct $name {
            /// The servers, tried in this order, required: `host`, `host:port` (4222 is the
            /// default), `nats://host:port` or, with TLS, `tls://host:port`.
            #[schemars(example = ["127.0.0.1:4222"])]
            #[schemars(extend("x-destination" = "server"))]
            pub servers: Option<Vec<String>>,
            $($own)*
            /// How long a delivery or another request may take in milliseconds, from connecting
            /// to its answer; a receive has its waiting time in addition. 1 to 300000, default
            /// 5000.
            #[schemars(range(min = 1, max = 300_000))]
            pub timeout_ms: Option<u64>,
            /// How long connecting to one server may take in milliseconds. 1 to `timeout_ms`,
            /// default 2000 or `timeout_ms`, if that is less.
            #[schemars(range(min = 1, max = 300_000))]
            pub connect_timeout_ms: Option<u64>,
            /// A token. Not beside `user` or `credentials_file`.
            #[schemars(extend("writeOnly" = true))]
            pub token: Option<String>,
            /// A user's name. Needs `password`.
            pub user: Option<String>,
            /// The user's password.
            #[schemars(extend("writeOnly" = true))]
            pub password: Option<String>,
            /// The path of a credentials file (a user's JWT and seed). It is read at every
            /// connection, so that a new one is found.
            #[schemars(extend("x-file" = true))]
            pub credentials_file: Option<String>,
            /// How connections are encrypted.
            pub tls: Option<TlsOptions>,
        }

        impl $name {
            /// How long an exchange may take.
            pub(crate) fn timeout(&self) -> Duration {
                Duration::from_millis(self.timeout_ms.unwrap_or(5_000))
            }

            /// How connections are made; reads the files that are named.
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

        /// Shows no value: until options are checked, any text may be a misplaced secret.
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    };
}

options_with_connection! {
    /// Publishes messages to a NATS JetStream stream.
    ///
    /// `None` stands for an option's default. End a literal with `..SinkOptions::default()`:
    /// options are added over time.
    #[schemars(rename = "NatsSinkOptions", extend("required" = ["servers", "subject"]))]
    SinkOptions {
        /// The subject, required: constant, such as `hooks.acme`, or with the placeholders
        /// `{tenant_id}` and `{source_id}` (`{{` and `}}` stand for braces), each a whole
        /// token, such as `hooks.{tenant_id}.{source_id}`. In what they stand for, every
        /// character that has a meaning in subjects is written as `%` and hex digits.
        #[schemars(example = "hooks.{tenant_id}")]
        #[schemars(extend("x-destination" = "address", "x-template" = "message"))]
        pub subject: Option<String>,
        /// The largest body in bytes that travels inside its message; a larger one goes by
        /// claim where the host has a claim check, and else inside as long as the message
        /// fits. 1 and more, default 65536, or half of `max_message_bytes` if that is less. A
        /// message holds its body in base64.
        #[schemars(range(min = 1))]
        pub inline_max_bytes: Option<u64>,
        /// The largest message in bytes, headers and body together; a larger one is refused
        /// without a request. 1 and more, default the server's `max_payload`, which also
        /// bounds a larger value.
        #[schemars(range(min = 1))]
        pub max_message_bytes: Option<u64>,
        /// The stream's `duplicate_window` in milliseconds, for the guarantees to promise: it is
        /// the stream's to set, and not asked for. 0: messages carry no `Nats-Msg-Id`, and no
        /// repeat is recognised. 0 to 31536000000 (a year), default unknown: messages carry the
        /// id, and nothing is promised.
        #[schemars(range(max = 31_536_000_000_u64))]
        pub duplicate_window_ms: Option<u64>,
    }
}

options_with_connection! {
    /// Consumes a NATS JetStream stream through a durable pull consumer.
    ///
    /// `None` stands for an option's default. End a literal with `..SourceOptions::default()`:
    /// options are added over time.
    #[schemars(rename = "NatsSourceOptions", extend("required" = ["servers", "stream", "durable"]))]
    SourceOptions {
        /// The stream, required. It has to exist: none is ever created.
        pub stream: Option<String>,
        /// The durable consumer's name, required. One that exists is used as it is; else it is
        /// created when the source is opened. Subscribers of the same name share its messages.
        pub durable: Option<String>,
        /// The only subject to consume, with `*` and `>` as wildcards. Default: of a consumer
        /// that exists its own, else every subject of the stream.
        pub filter_subject: Option<String>,
        /// The consumer's `ack_wait`: how long the server waits for an acknowledgement, in
        /// milliseconds. 100 to 86400000 (a day), default that of a consumer that exists, else
        /// 30000.
        #[schemars(range(min = 100, max = 86_400_000))]
        pub ack_wait_ms: Option<u64>,
        /// The most messages that are out unsettled, over all subscribers of the consumer. 1 to
        /// 1000000, default that of a consumer that exists, else 1000.
        #[schemars(range(min = 1, max = 1_000_000))]
        pub max_ack_pending: Option<u64>,
        /// How long a receive waits for a message, in milliseconds. 0 to 60000, default 20000.
        #[schemars(range(min = 0, max = 60_000))]
        pub wait_ms: Option<u64>,
    }
}

impl SinkOptions {
    /// The two options without a default.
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
    /// The three options without a default.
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

/// How connections are encrypted.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "NatsTlsOptions")]
pub struct TlsOptions {
    /// PEM files of root certificates to trust instead of the system's. Where there are
    /// any, every connection is encrypted. Default none.
    #[schemars(extend("x-file" = true))]
    pub root_certificates: Option<Vec<String>>,
}

/// How connections are made. Sinks and sources that agree on it share one connection.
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

fn parse_server(text: &str) -> Result<ServerAddr, &'static str> {
    const EXPECTED: &str =
        "expected host, host:port, nats://host:port or tls://host:port, without a path";
    let address: ServerAddr = text.trim().parse().map_err(|_| EXPECTED)?;
    if address.has_user_pass() || address.password().is_some() {
        return Err(
            "holds credentials, which would be shown with it: set user and password, \
             token or credentials_file instead",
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
            format!("expected at most timeout_ms ({timeout}), which it is a part of"),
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
                (None, Some(_), None) => ("password", "missing beside user"),
                (None, None, None) => ("user", "missing beside password"),
                (_, _, file) => (
                    file.map_or("user", |_| "credentials_file"),
                    "names other credentials: keep one of token, user with password, and \
                     credentials_file",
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
        _ => Err("holds no certificate: expected a PEM file of certificates".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use crate::NatsSink;
    use dispatch_api::plugin::HostServices;
    use serde_json::{Value, json};

    /// Checks what is said of these options, laid over the least that are complete.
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
    fn what_is_wrong_is_told_at_its_key_and_never_quoted() {
        check(&json!({"servers": []}), &["servers: missing: set it"]);
        for (server, problem) in [
            ("", "expected host"),
            ("http://canary", "expected host"),
            ("nats://canary/path", "expected host"),
            ("host:canary", "expected host"),
            ("u:canary@host", "holds credentials"),
            ("canary@host", "holds credentials"),
        ] {
            let expected = format!("servers[0]: {problem}");
            check(&json!({"servers": [server]}), &[&expected]);
        }
        let no_certificate = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(no_certificate.path(), "canary").unwrap();
        let tls = json!({"root_certificates": [no_certificate.path()]});
        let problem = "tls.root_certificates[0]: holds no certificate";
        check(&json!({"tls": tls}), &[problem]);
        let subject = json!({"subject": "canary.*"});
        check(&subject, &["subject: holds a wildcard"]);
        let times = json!({"timeout_ms": 700, "connect_timeout_ms": 701});
        check(&times, &["connect_timeout_ms: expected at most timeout"]);
    }

    #[test]
    fn credentials_are_of_one_kind_and_whole() {
        for (options, expected) in [
            (json!({"token": "t", "password": "canary"}), "user: names"),
            (
                json!({"token": "t", "credentials_file": "canary"}),
                "credentials_file: names",
            ),
            (json!({"user": "canary"}), "password: missing beside user"),
            (json!({"password": "canary"}), "user: missing beside pass"),
            (
                json!({"credentials_file": "/canary"}),
                "credentials_file: cannot be read",
            ),
        ] {
            check(&options, &[expected]);
        }
        // A blank one is none.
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
