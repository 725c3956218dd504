//! What users write: the options of both directions, checked with every problem at once.

pub(crate) mod group_id;
pub(crate) mod queue_url;

use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use dispatch_api::batch::BatchSettings;
use dispatch_api::plugin::{HostServices, Problems, inline_limit};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;

use self::group_id::MessageGroup;
use self::queue_url::{
    QueueRef, QueueUrl, aws_region, origin, parse_endpoint, parse_http_url, regional_endpoint,
};
use crate::credentials::{AssumeRole, Credentials, TOKEN_RULE, is_token};
use crate::http::{Connection, HttpSettings};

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
            $($own)*
            /// The queue's region, such as `us-east-1`, required. It has to fit the hosts of the
            /// queue's URL and of `endpoint` where these are the service's.
            #[schemars(example = "us-east-1")]
            pub region: Option<String>,
            /// Where requests go: scheme, host and port. Default: those of the queue's URL, else
            /// the region's own. Set it for an emulator or a VPC endpoint.
            #[schemars(extend("x-destination" = "server"))]
            pub endpoint: Option<String>,
            /// How long a delivery or another request may take in milliseconds, from connecting to
            /// the last byte of the answer; a receive has its waiting time and 10 seconds. 1 to
            /// 300000, default 5000.
            #[schemars(range(min = 1, max = 300_000))]
            pub timeout_ms: Option<u64>,
            /// The access key's id. Default: `AWS_ACCESS_KEY_ID` of the environment.
            pub access_key_id: Option<String>,
            /// The secret access key. Default: `AWS_SECRET_ACCESS_KEY` of the environment.
            #[schemars(extend("writeOnly" = true))]
            pub secret_access_key: Option<String>,
            /// The session token of temporary credentials. Default: `AWS_SESSION_TOKEN` of
            /// the environment, where the keys come from there too.
            #[schemars(extend("writeOnly" = true))]
            pub session_token: Option<String>,
            /// The profile of the shared configuration files whose credentials are used when
            /// neither the options nor the environment hold keys. No other source is tried
            /// after it. Default: the whole chain, with the profile that `AWS_PROFILE` names,
            /// else `default`. Needs the cargo feature `default-chain`.
            pub profile: Option<String>,
            /// A role to assume, with the credentials found as without this option. Needs the
            /// cargo feature `default-chain`.
            pub assume_role: Option<AssumeRoleOptions>,
            /// How connections are made.
            pub http: Option<HttpOptions>,
        }

        impl $name {
            /// Where requests go, and with whose keys; `None` only beside a problem. `queue` is the
            /// key of the queue's URL, and the URL.
            fn connection(
                &self,
                queue: (&str, Option<&Url>),
                problems: &mut Problems,
            ) -> Option<Connection> {
                let endpoint = parsed("endpoint", &self.endpoint, parse_endpoint, problems);
                let hosts = [queue, ("endpoint", endpoint.as_ref())];
                let region = region(&self.region, hosts, problems);
                let endpoint = endpoint.or_else(|| queue.1.map(origin));
                let endpoint = endpoint.or_else(|| own_endpoint(region.as_deref()?, problems));
                let keys = [&self.access_key_id, &self.secret_access_key, &self.session_token];
                let credentials = credentials(keys, problems);
                let profile = profile(&self.profile, credentials.is_some(), problems);
                let role = self.assume_role.as_ref();
                let assume_role = role.and_then(|role| assume_role(role, problems));
                let http = http(self.http.as_ref(), problems);
                Some(Connection {
                    endpoint: endpoint?,
                    region: region?,
                    timeout: Duration::from_millis(self.timeout_ms.unwrap_or(5_000)),
                    credentials,
                    profile,
                    assume_role,
                    http,
                })
            }
        }
    };
}

options_with_connection! {
    /// Sends messages to an Amazon SQS queue, standard or FIFO.
    ///
    /// `None` stands for an option's default. End a literal with `..SinkOptions::default()`:
    /// options are added over time.
    #[schemars(rename = "SqsSinkOptions", extend("required" = ["queue_url", "region"]))]
    SinkOptions {
        /// The queue's URL, required. A name that ends in `.fifo` is a FIFO queue's.
        #[schemars(example = "https://sqs.us-east-1.amazonaws.com/123456789012/hooks")]
        #[schemars(extend("x-destination" = "address", "x-template" = "tenant"))]
        pub queue_url: Option<String>,
        /// The message group: constant, or with the placeholders `{tenant_id}` and
        /// `{source_id}` (`{{` and `}}` stand for braces), 1 to 128 letters, digits and
        /// ASCII punctuation marks. Default: `{tenant_id}/{source_id}` on a FIFO queue,
        /// none on a standard queue, where a group makes it a fair queue.
        #[schemars(extend("x-template" = "message"))]
        pub message_group_id: Option<String>,
        /// The largest body in bytes that travels inside its message; a larger one goes by
        /// claim where the host has a claim check, and else inside as long as the message
        /// fits. 1 and more, default 65536, or half of `max_message_bytes` if that is less. A
        /// message holds its body in base64, so about three quarters of `max_message_bytes`
        /// is the most that fits.
        #[schemars(range(min = 1))]
        pub inline_max_bytes: Option<u64>,
        /// The largest message in bytes, body and attributes together; a larger one is
        /// refused without a request. 1 to 1048576, default 1048576. Lower it to the
        /// queue's own `MaximumMessageSize`.
        #[schemars(range(min = 1, max = 1_048_576))]
        pub max_message_bytes: Option<u64>,
        /// Whether deliveries are sent in batches. Default true.
        pub batch: Option<bool>,
        /// How long a batch waits to fill, in milliseconds. 1 to 60000, default 20.
        #[schemars(range(min = 1, max = 60_000))]
        pub batch_linger_ms: Option<u64>,
        /// The most messages in a batch. 1 to 10, default 10.
        #[schemars(range(min = 1, max = 10))]
        pub batch_max_entries: Option<u64>,
        /// The most bytes in a batch, as the service counts them. 1 to 1048576, default
        /// 262144.
        #[schemars(range(min = 1, max = 1_048_576))]
        pub batch_max_bytes: Option<u64>,
        /// The most messages that wait for the queue. 1 and more, default 4096.
        #[schemars(range(min = 1))]
        pub batch_queue_max: Option<u64>,
        /// The most bytes that wait for the queue. 1 and more, default 134217728 (128 MiB).
        #[schemars(range(min = 1))]
        pub batch_queue_max_bytes: Option<u64>,
        /// The most messages of one tenant that wait for the queue. 1 and more, default
        /// 1024.
        #[schemars(range(min = 1))]
        pub batch_queue_tenant_max: Option<u64>,
        /// The most batches under way at once. 1 to 1024, default the host's
        /// `sink_concurrency` (8).
        #[schemars(range(min = 1, max = 1_024))]
        pub batch_max_inflight: Option<u64>,
    }
}

options_with_connection! {
    /// Consumes an Amazon SQS queue, standard or FIFO.
    ///
    /// `None` stands for an option's default. End a literal with `..QueueOptions::default()`:
    /// options are added over time.
    #[schemars(rename = "SqsQueueOptions", extend("required" = ["queue", "region"]))]
    QueueOptions {
        /// The queue's URL, or its name, required. A name is resolved when the queue is opened.
        /// One that ends in `.fifo` is a FIFO queue's.
        #[schemars(example = "https://sqs.us-east-1.amazonaws.com/123456789012/hooks")]
        pub queue: Option<String>,
        /// How long a receive waits for a message, in milliseconds; the service counts whole
        /// seconds, and a fraction is rounded up. 0 to 20000, default 20000; 0 asks a part of
        /// the service's servers only, and can miss messages.
        #[schemars(range(min = 0, max = 20_000))]
        pub wait_ms: Option<u64>,
        /// The visibility timeout of a received message, in milliseconds, which is extended until
        /// the message is settled; the service counts whole seconds, and a fraction is rounded
        /// up. 1000 to 43200000, default the queue's own, read once when it is opened.
        #[schemars(range(min = 1_000, max = 43_200_000))]
        pub visibility_ms: Option<u64>,
        /// Whether up to ten messages are settled in one call. Default false: each settlement is
        /// a call of its own.
        pub batch_settlement: Option<bool>,
    }
}

/// A role to assume.
#[derive(Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "SqsAssumeRoleOptions", extend("required" = ["role_arn"]))]
pub struct AssumeRoleOptions {
    /// The role's ARN, required.
    #[schemars(example = "arn:aws:iam::123456789012:role/sender")]
    pub role_arn: Option<String>,
    /// The external id that the role's owner demands, 2 to 1224 letters, digits and
    /// `_+=,.@:/-`. Default none.
    #[schemars(extend("writeOnly" = true))]
    pub external_id: Option<String>,
    /// The session's name, which the owner's logs show, 2 to 64 letters, digits and
    /// `_+=,.@-`. Default `sink-sqs`.
    pub session_name: Option<String>,
}

/// How connections are made.
#[derive(Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "SqsHttpOptions")]
pub struct HttpOptions {
    /// The proxy that every request goes through, such as
    /// `http://proxy.internal:3128`. Default none; the environment's proxy settings
    /// are not read.
    pub proxy: Option<String>,
    /// The most idle connections kept for a host. 0 to 1024, default 64.
    #[schemars(range(min = 0, max = 1_024))]
    pub pool_max_idle_per_host: Option<u64>,
    /// How long an idle connection is kept, in milliseconds: less than the service
    /// keeps it. 1 to 60000, default 20000.
    #[schemars(range(min = 1, max = 60_000))]
    pub pool_idle_timeout_ms: Option<u64>,
    /// PEM files of root certificates to trust beside the system's. Default none.
    #[schemars(extend("x-file" = true))]
    pub root_certificates: Option<Vec<String>>,
}

/// Shows no value: until options are checked, any text may be a misplaced secret.
macro_rules! opaque_debug {
    ($($options:ident),*) => {$(
        impl std::fmt::Debug for $options {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($options)).finish_non_exhaustive()
            }
        }
    )*};
}

opaque_debug!(SinkOptions, QueueOptions, AssumeRoleOptions, HttpOptions);

/// Checked options of a sink.
#[derive(Clone, Debug)]
pub(crate) struct SinkConfig {
    pub(crate) queue: QueueUrl,
    pub(crate) connection: Connection,
    /// `None`: messages have no group id.
    pub(crate) group: Option<MessageGroup>,
    pub(crate) inline_max_bytes: NonZeroUsize,
    pub(crate) max_message_bytes: usize,
    /// `None`: every delivery is a request of its own.
    pub(crate) batch: Option<BatchSettings>,
}

impl SinkOptions {
    /// The two options without a default.
    #[must_use]
    pub fn new(queue_url: impl Into<String>, region: impl Into<String>) -> Self {
        Self {
            queue_url: Some(queue_url.into()),
            region: Some(region.into()),
            ..Self::default()
        }
    }

    /// Checks what the schema does not say, without a network or a file.
    ///
    /// # Errors
    ///
    /// Every problem, also those of `problems`, which reading the options found.
    pub(crate) fn check(
        &self,
        services: &HostServices,
        mut problems: Problems,
    ) -> Result<SinkConfig, Problems> {
        let queue = parsed("queue_url", &self.queue_url, QueueUrl::parse, &mut problems);
        let url = queue.as_ref().map(QueueUrl::url);
        let connection = self.connection(("queue_url", url), &mut problems);
        let is_fifo = queue.as_ref().is_some_and(QueueUrl::is_fifo);
        let of_fifo = is_fifo.then_some("{tenant_id}/{source_id}");
        let group = present(&self.message_group_id).or(of_fifo);
        let group =
            group.and_then(|group| problems.ok_at("message_group_id", MessageGroup::parse(group)));
        let max = self.max_message_bytes.unwrap_or(1_048_576);
        let inline_max_bytes = inline_limit(self.inline_max_bytes, Some(max), &mut problems);
        let max_message_bytes = size(Some(max), 0);
        let mut batch = BatchSettings::default();
        batch.linger = self
            .batch_linger_ms
            .map_or(batch.linger, Duration::from_millis);
        batch.max_entries = count(self.batch_max_entries, batch.max_entries);
        batch.max_bytes = size(self.batch_max_bytes, batch.max_bytes);
        batch.queue_max_entries = size(self.batch_queue_max, batch.queue_max_entries);
        batch.queue_max_bytes = size(self.batch_queue_max_bytes, batch.queue_max_bytes);
        batch.queue_max_tenant_entries =
            size(self.batch_queue_tenant_max, batch.queue_max_tenant_entries);
        batch.max_inflight = count(self.batch_max_inflight, services.sink_concurrency());
        let batch = self.batch.unwrap_or(true).then_some(batch);
        if batch.is_some_and(|batch| batch.queue_max_bytes < max_message_bytes) {
            problems.add(
                "batch_queue_max_bytes",
                format!(
                    "expected max_message_bytes ({max}) or more, or the largest message would be \
                     accepted only while nothing else waits: raise it, or lower max_message_bytes"
                ),
            );
        }
        // What is missing here is among the problems.
        let (Some(queue), Some(connection)) = (queue, connection) else {
            return Err(problems);
        };
        problems.into_result(SinkConfig {
            queue,
            connection,
            group,
            inline_max_bytes,
            max_message_bytes,
            batch,
        })
    }
}

/// Checked options of a queue.
#[derive(Clone, Debug)]
pub(crate) struct QueueConfig {
    pub(crate) queue: QueueRef,
    pub(crate) connection: Connection,
    /// Whole seconds.
    pub(crate) wait: Duration,
    /// Whole seconds; `None` for the queue's own.
    pub(crate) visibility_timeout: Option<Duration>,
    pub(crate) batch_settlement: bool,
}

impl QueueOptions {
    /// The two options without a default: the queue's URL or name, and its region.
    #[must_use]
    pub fn new(queue: impl Into<String>, region: impl Into<String>) -> Self {
        Self {
            queue: Some(queue.into()),
            region: Some(region.into()),
            ..Self::default()
        }
    }

    /// As [`SinkOptions::check`].
    pub(crate) fn check(&self, mut problems: Problems) -> Result<QueueConfig, Problems> {
        let queue = parsed("queue", &self.queue, QueueRef::parse, &mut problems);
        let url = queue.as_ref().and_then(QueueRef::url);
        let connection = self.connection(("queue", url), &mut problems);
        // What is missing here is among the problems.
        let (Some(queue), Some(connection)) = (queue, connection) else {
            return Err(problems);
        };
        let seconds = |millis| whole_seconds(Duration::from_millis(millis));
        problems.into_result(QueueConfig {
            queue,
            connection,
            wait: seconds(self.wait_ms.unwrap_or(20_000)),
            visibility_timeout: self.visibility_ms.map(seconds),
            batch_settlement: self.batch_settlement.unwrap_or(false),
        })
    }
}

/// A duration in whole seconds, rounded up: nothing comes back before its time, and a short
/// wait does not become none.
pub(crate) fn whole_seconds(duration: Duration) -> Duration {
    let up = u64::from(duration.subsec_nanos() > 0);
    Duration::from_secs(duration.as_secs().saturating_add(up))
}

fn size(value: Option<u64>, default: usize) -> usize {
    value.map_or(default, |value| {
        usize::try_from(value).unwrap_or(usize::MAX)
    })
}

fn count(value: Option<u64>, default: NonZeroUsize) -> NonZeroUsize {
    NonZeroUsize::new(size(value, default.get())).unwrap_or(default)
}

/// A value, unless it is absent or blank.
fn present(value: &Option<String>) -> Option<&str> {
    value.as_deref().filter(|value| !value.trim().is_empty())
}

/// An optional text, read by `parse`.
fn parsed<T>(
    path: &str,
    value: &Option<String>,
    parse: impl FnOnce(&str) -> Result<T, String>,
    problems: &mut Problems,
) -> Option<T> {
    problems.ok_at(path, parse(present(value)?))
}

/// The region, which has to fit the service's hosts, as their scheme has to be https.
fn region(
    value: &Option<String>,
    hosts: [(&str, Option<&Url>); 2],
    problems: &mut Problems,
) -> Option<String> {
    let region = present(value).map(str::trim);
    for (key, url) in hosts {
        let Some((url, of_host)) = url.and_then(|url| Some((url, aws_region(url)?))) else {
            continue;
        };
        if url.scheme() != "https" {
            problems.add(key, "its host belongs to the service: expected https");
        }
        if region.is_none() {
            let text = format!("missing: set it to {of_host}, as the host of {key} suggests");
            problems.explain("region", text);
        } else if region != Some(of_host) {
            problems.add(
                "region",
                format!(
                    "it contradicts {key}, whose host belongs to {of_host}: set it to {of_host} or \
                     correct {key}"
                ),
            );
        }
    }
    let region = region?;
    let is_region = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if region.len() > 64 || !region.bytes().all(is_region) {
        problems.add(
            "region",
            "expected up to 64 lower-case letters, digits and hyphens, such as us-east-1",
        );
        return None;
    }
    Some(region.to_owned())
}

fn own_endpoint(region: &str, problems: &mut Problems) -> Option<Url> {
    let endpoint = regional_endpoint(region).ok_or(
        "missing: the hosts of this region are not known, so set the endpoint, or the queue's URL",
    );
    problems.ok_at("endpoint", endpoint)
}

fn credentials(keys: [&Option<String>; 3], problems: &mut Problems) -> Option<Credentials> {
    let keys = keys.map(present);
    let names = ["access_key_id", "secret_access_key", "session_token"];
    for (name, key) in names.into_iter().zip(keys) {
        if key.is_some_and(|key| !is_token(key)) {
            problems.add(name, TOKEN_RULE);
        }
    }
    let (missing, set) = match keys {
        [Some(id), Some(secret), token] => {
            return Some(Credentials::new(id, secret, token, "options"));
        }
        [None, None, None] => return None,
        [Some(_), None, _] => ("secret_access_key", "access_key_id"),
        [None, Some(_), _] => ("access_key_id", "secret_access_key"),
        [None, None, Some(_)] => ("access_key_id", "session_token"),
    };
    problems.add(
        missing,
        format!(
            "missing beside {set}: set access_key_id and secret_access_key, or none to use the \
             environment's"
        ),
    );
    None
}

fn profile(value: &Option<String>, has_keys: bool, problems: &mut Problems) -> Option<String> {
    let name = present(value)?.trim();
    needs_chain("profile", problems);
    if name.contains(|c: char| c.is_control() || c == '[' || c == ']') {
        problems.add(
            "profile",
            "expected a name without brackets and control characters",
        );
    }
    if has_keys {
        problems.add(
            "profile",
            "names other credentials beside access_key_id and secret_access_key: keep one",
        );
    }
    Some(name.to_owned())
}

fn needs_chain(path: &str, problems: &mut Problems) {
    if !cfg!(feature = "default-chain") {
        problems.add(
            path,
            "it needs the cargo feature default-chain of sink-sqs, which is off: switch it on, or \
             remove this and set access_key_id and secret_access_key",
        );
    }
}

fn assume_role(options: &AssumeRoleOptions, problems: &mut Problems) -> Option<AssumeRole> {
    needs_chain("assume_role", problems);
    let role_arn = parsed(
        "assume_role.role_arn",
        &options.role_arn,
        |arn| match is_role_arn(arn.trim()) {
            true => Ok(arn.trim().to_owned()),
            false => Err("expected the form arn:aws:iam::123456789012:role/name".to_owned()),
        },
        problems,
    );
    let mut name = |path, value, length: RangeInclusive<usize>, others| {
        let (least, most) = (length.start(), length.end());
        let expected = format!("expected {least} to {most} letters, digits and {others}");
        let parse = |text: &str| match is_made_of(text, length, others) {
            true => Ok(text.to_owned()),
            false => Err(expected),
        };
        parsed(path, value, parse, problems)
    };
    let (id, session) = (&options.external_id, &options.session_name);
    let external_id = name("assume_role.external_id", id, 2..=1_224, "_+=,.@:/-");
    let session_name = name("assume_role.session_name", session, 2..=64, "_+=,.@-");
    Some(AssumeRole {
        role_arn: role_arn?,
        external_id,
        session_name: session_name.unwrap_or_else(|| "sink-sqs".to_owned()),
    })
}

/// Whether a text has the form of a role's ARN.
fn is_role_arn(text: &str) -> bool {
    let parts: Vec<&str> = text.splitn(6, ':').collect();
    let ["arn", partition, "iam", "", account, resource] = parts[..] else {
        return false;
    };
    partition.starts_with("aws")
        && account.len() == 12
        && account.bytes().all(|byte| byte.is_ascii_digit())
        && resource
            .strip_prefix("role/")
            .is_some_and(|name| is_made_of(name, 1..=2_000, "_+=,.@-/"))
}

/// Whether a text is made of ASCII letters, digits and `others` alone.
fn is_made_of(text: &str, length: RangeInclusive<usize>, others: &str) -> bool {
    let mut characters = text.chars();
    length.contains(&text.len())
        && characters.all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}

fn http(options: Option<&HttpOptions>, problems: &mut Problems) -> HttpSettings {
    let options = options.cloned().unwrap_or_default();
    let example = "expected a URL such as http://proxy.internal:3128";
    let parse = |text: &str| parse_http_url(text.trim(), example);
    let roots = options.root_certificates.unwrap_or_default();
    HttpSettings {
        proxy: parsed("http.proxy", &options.proxy, parse, problems),
        pool_max_idle_per_host: size(options.pool_max_idle_per_host, 64),
        pool_idle_timeout: Duration::from_millis(options.pool_idle_timeout_ms.unwrap_or(20_000)),
        root_certificates: roots.into_iter().map(PathBuf::from).collect(),
    }
}

#[cfg(test)]
mod tests;
