use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::message::Message;
use dispatch_api::plugin::{
    Description, HostServices, Problems, Publish, SinkPlugin, inline_limit,
};
use dispatch_api::{Outcome, Receipt, SinkError};
use hmac::{Hmac, KeyInit as _, Mac as _};
use schemars::JsonSchema;
use secrecy::{ExposeSecret as _, SecretString};
use serde::Deserialize;
use serde_json::json;
use sha2::Sha256;
use tokio::time::{Instant, timeout_at};

/// The plugin of kind `journal`.
pub static PLUGIN: SinkPlugin =
    SinkPlugin::of::<Journal>("journal", "a file of messages, one per line");

dispatch_api::register_sink!(static REGISTRATION = PLUGIN);

/// Appends messages to a file.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["path"]))]
struct Options {
    /// An existing file. `{tenant_id}` selects one file per tenant. Required.
    #[schemars(example = "/var/lib/hooks/journal")]
    #[schemars(extend("x-destination" = "address", "x-template" = "tenant"))]
    path: String,
    /// Signs each message with HMAC-SHA256. Default: no signature.
    #[schemars(with = "Option<String>", extend("writeOnly" = true))]
    signing_key: Option<SecretString>,
    /// The largest inline body in bytes. 1 to 1000000, default 65536.
    #[schemars(range(min = 1, max = 1_000_000))]
    inline_max_bytes: Option<u64>,
    /// The timeout of a delivery in milliseconds. 1 to 300000, default 5000.
    #[schemars(range(min = 1, max = 300_000))]
    timeout_ms: Option<u64>,
}

/// Appends each message to a file as a line of JSON.
#[derive(Debug)]
struct Journal {
    path: String,
    signing_key: Option<SecretString>,
    inline_max_bytes: NonZeroUsize,
    timeout: Duration,
}

#[async_trait]
impl Publish for Journal {
    type Options = Options;
    type Record = String;

    fn new(
        options: Options,
        services: &HostServices,
        mut problems: Problems,
    ) -> Result<Self, Problems> {
        if let Some(key) = &options.signing_key
            && key.expose_secret().trim().is_empty()
        {
            problems.add("signing_key", "must not be blank");
        }
        if let Some(restrictions) = services.restrictions()
            && !restrictions.allows_path(Path::new(&options.path))
        {
            problems.add("path", "an API-managed sink may not write to this file");
        }
        let inline_max_bytes = inline_limit(options.inline_max_bytes, None, &mut problems);
        problems.into_result(Self {
            path: options.path,
            signing_key: options.signing_key,
            inline_max_bytes,
            timeout: Duration::from_millis(options.timeout_ms.unwrap_or(5_000)),
        })
    }

    fn describe(&self) -> Description {
        Description::new("file", "localhost", &*self.path)
    }

    fn timeout(&self) -> Duration {
        self.timeout
    }

    fn inline_max_bytes(&self) -> NonZeroUsize {
        self.inline_max_bytes
    }

    fn encode(&self, message: &Message<'_>) -> Result<String, SinkError> {
        let body = message.encode();
        let signature = self.signing_key.as_ref().map(|key| sign(key, &body));
        let line = json!({
            "attributes": message.attributes(),
            "body": body,
            "signature": signature,
        });
        Ok(format!("{line}\n"))
    }

    async fn send(&self, line: String, deadline: Instant) -> Result<Receipt, SinkError> {
        // A single write keeps the lines of concurrent deliveries apart.
        let append = move |mut file: File| {
            file.write_all(line.as_bytes())?;
            file.sync_data()
        };
        self.with_file(deadline, append).await?;
        Ok(Receipt::new())
    }

    async fn check(&self, deadline: Instant) -> Option<Result<(), SinkError>> {
        Some(self.with_file(deadline, |_| Ok(())).await)
    }
}

impl Journal {
    /// Opens the file for appending, without creating it, and runs `work` on a blocking thread.
    async fn with_file(
        &self,
        deadline: Instant,
        work: impl FnOnce(File) -> io::Result<()> + Send + 'static,
    ) -> Result<(), SinkError> {
        let path = self.path.clone();
        let task =
            tokio::task::spawn_blocking(move || work(OpenOptions::new().append(true).open(path)?));
        let result: io::Result<()> = async { timeout_at(deadline, task).await?? }.await;
        result.map_err(|error| self.classify(&error).with_source(error))
    }

    fn classify(&self, error: &io::Error) -> SinkError {
        let path = &self.path;
        if error.kind() == ErrorKind::NotFound {
            SinkError::config("FileMissing", format!("{path} does not exist: create it"))
        } else {
            // The line may have been written.
            let text = format!("failed to write to {path}");
            SinkError::transient(Outcome::Unknown, "WriteFailed", text)
        }
    }
}

fn sign(key: &SecretString, body: &str) -> String {
    let mac = Hmac::<Sha256>::new_from_slice(key.expose_secret().as_bytes())
        .expect("HMAC accepts keys of any length");
    hex::encode(mac.chain_update(body).finalize().into_bytes())
}
