//! Writes hooks that could not be delivered to the dead-letter file.

use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dispatch_api::dispatch::DueDelivery;
use dispatch_api::{Outcome, SinkError};
use serde::Serialize;
use tokio::fs::{File, OpenOptions};
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _};

use crate::store::{Key, reason};

/// A file of dead letters, one hook a line, appended to. Made readable for its owner
/// only, because hooks hold what their senders sent.
#[derive(Debug)]
pub(crate) struct DeadLetters {
    path: PathBuf,
    file: File,
    /// The file ends within a line: an earlier write broke off.
    is_torn: bool,
}

impl DeadLetters {
    /// Opens or makes the file.
    pub(crate) async fn open(path: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.create(true).append(true).read(true);
        options.mode(0o600);
        let mut file = options.open(path).await?;
        let is_torn = file.metadata().await?.is_file() && ends_within_a_line(&mut file).await?;
        Ok(Self {
            path: path.to_owned(),
            file,
            is_torn,
        })
    }

    /// Appends one hook, and returns when it is handed to the system. A line that broke
    /// off before is closed first, so that it spoils itself alone.
    pub(crate) async fn append(
        &mut self,
        delivery: &DueDelivery<Key>,
        error: &SinkError,
    ) -> io::Result<()> {
        let mut line = String::new();
        if self.is_torn {
            line.push('\n');
        }
        line.push_str(&dead_letter_line(delivery, error));
        line.push('\n');
        // Until all of it is written.
        self.is_torn = true;
        self.file.write_all(line.as_bytes()).await?;
        self.file.flush().await?;
        self.is_torn = false;
        Ok(())
    }

    /// The file.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

async fn ends_within_a_line(file: &mut File) -> io::Result<bool> {
    if file.metadata().await?.len() == 0 {
        return Ok(false);
    }
    file.seek(io::SeekFrom::End(-1)).await?;
    Ok(file.read_u8().await? != b'\n')
}

/// A dead letter in the input format of `send`.
#[derive(Serialize)]
struct DeadLetterLine<'a> {
    source_id: &'a str,
    tenant_id: Option<&'a str>,
    id: String,
    received_at: i64,
    method: &'a str,
    path: &'a str,
    headers: Vec<[&'a str; 2]>,
    content_type: Option<&'a str>,
    dedupe_key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
    dead_letter: Failure<'a>,
}

#[derive(Serialize)]
struct Failure<'a> {
    /// The sink that failed, so that no other receives the hook twice. `None` if no route leads
    /// there any more, so that the hook is routed again.
    sink: Option<&'a str>,
    class: String,
    code: &'a str,
    reason: String,
    outcome: String,
    attempts: u32,
    /// Of a hook that the service received, which must not return as the operator's own.
    #[serde(skip_serializing_if = "Option::is_none")]
    verification: Option<&'a str>,
}

pub(super) fn dead_letter_line(delivery: &DueDelivery<Key>, error: &SinkError) -> String {
    let envelope = &delivery.envelope;
    let outcome = match delivery.tries.maybe_stored {
        true => Outcome::Unknown,
        false => error.outcome(),
    };
    let body = std::str::from_utf8(envelope.body()).ok();
    let headers = envelope.headers().iter();

    let line = DeadLetterLine {
        source_id: envelope.source_id(),
        tenant_id: envelope.tenant_id(),
        id: envelope.id().to_string(),
        received_at: envelope.received_at(),
        method: envelope.method(),
        path: envelope.path(),
        headers: headers
            .map(|header| [header.name(), header.value()])
            .collect(),
        content_type: envelope.content_type(),
        dedupe_key: envelope.dedupe_key(),
        body,
        body_base64: body.is_none().then(|| STANDARD.encode(envelope.body())),
        dead_letter: Failure {
            sink: Some(&*delivery.sink)
                .filter(|sink| !sink.is_empty() && error.code() != "RouteRemoved"),
            class: error.class().to_string(),
            code: error.code(),
            reason: reason(error),
            outcome: outcome.to_string(),
            attempts: delivery.tries.attempts,
            verification: envelope.verification().map(|it| &*it.status),
        },
    };
    serde_json::to_string(&line).expect("strings and numbers under string keys are JSON")
}

#[cfg(test)]
mod tests {
    use dispatch_api::Envelope;
    use dispatch_api::plugin::HostServices;

    use super::*;
    use crate::cli::send::hook::Hook;

    #[tokio::test]
    async fn a_line_that_broke_off_spoils_itself_alone() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("dead.ndjson");
        std::fs::write(&path, "{\"source_id\":\"github\",\"bo").unwrap();
        let services = HostServices::new();
        let envelope = Envelope::new(services.new_envelope_id(), "github", 5, "whole");
        let error = SinkError::permanent("MessageTooLarge", "too large");
        let delivery = DueDelivery::new(Key::default(), envelope, "main");
        let mut letters = DeadLetters::open(&path).await.unwrap();
        letters.append(&delivery, &error).await.unwrap();
        letters.append(&delivery, &error).await.unwrap();

        let text = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<_> = text
            .lines()
            .map(|line| Hook::parse(line.as_bytes(), &services).is_ok())
            .collect();
        assert_eq!(lines, [false, true, true]);
    }
}
