use std::fs::{self, File};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use dispatch_api::plugin::Guarantees;
use serde_json::{Value, json};
use sink_testkit::conformance::{
    Adapter, Capability, Clock, Destination, Fixture, FixtureError, Profile, StoredMessage,
};
use tempfile::TempDir;

const SIGNING_KEY: &str = "journal-key-5c1f93ab77";

/// The journal sink, for the suite.
pub(crate) struct Journal;

#[async_trait]
impl Adapter for Journal {
    fn name(&self) -> &str {
        "sink-journal"
    }

    fn profiles(&self) -> Vec<Profile> {
        let mut profile = Profile::sink("journal", &sink_journal::PLUGIN, Guarantees::new(true))
            .with_capabilities([
                Capability::Description,
                Capability::Telemetry,
                Capability::Deletion,
                Capability::Restart,
            ]);
        // No socket is involved: time passes only when nothing else can happen.
        profile.clock = Clock::Paused;
        vec![profile]
    }

    async fn fixture(&self, _: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        Ok(Box::new(Files {
            journals: TempDir::new()?,
            spare: TempDir::new()?,
        }))
    }
}

/// A directory for one case; a destination is a file in it.
struct Files {
    journals: TempDir,
    /// Holds a file while it is moved out of the sink's way.
    spare: TempDir,
}

impl Files {
    fn destination(&self, name: &str) -> Destination {
        Destination::new(self.journals.path().join(name).display().to_string())
    }

    fn spare_path(&self, journal: &Path) -> PathBuf {
        self.spare
            .path()
            .join(journal.file_name().unwrap_or_default())
    }
}

#[async_trait]
impl Fixture for Files {
    async fn create(&self, name: &str) -> Result<Destination, FixtureError> {
        let destination = self.destination(name);
        File::create(destination.name())?;
        Ok(destination)
    }

    fn missing(&self) -> Destination {
        self.destination("nobody-made-this")
    }

    fn options(&self, destination: &Destination) -> Value {
        json!({ "path": destination.name(), "signing_key": SIGNING_KEY })
    }

    fn secrets(&self) -> Vec<String> {
        vec![SIGNING_KEY.to_owned()]
    }

    async fn stored(&self, destination: &Destination) -> Result<Vec<StoredMessage>, FixtureError> {
        let path = Path::new(destination.name());
        let text = fs::read_to_string(path).or_else(|_| fs::read_to_string(self.spare_path(path)));
        let text = text.unwrap_or_default();
        // A line without an end is still being written.
        let whole = text.rfind('\n').map_or("", |end| &text[..end]);
        whole.lines().map(stored).collect()
    }

    async fn destinations(&self) -> Result<Vec<String>, FixtureError> {
        let files = fs::read_dir(self.journals.path())?;
        files
            .map(|file| Ok(file?.path().display().to_string()))
            .collect()
    }

    // The next three methods let the suite look for lost messages.

    async fn delete(&self, destination: &Destination) -> Result<(), FixtureError> {
        Ok(fs::remove_file(destination.name())?)
    }

    /// With a broker, restart its process. Here each file is replaced by a copy, so that a sink which
    /// kept it open would lose its later messages.
    async fn restart(&self) -> Result<(), FixtureError> {
        for journal in self.destinations().await? {
            let copy = self.spare_path(Path::new(&journal));
            fs::copy(&journal, &copy)?;
            fs::rename(copy, journal)?;
        }
        Ok(())
    }

    /// With a broker, fill the queue or make it read-only. Here a directory takes the file's place,
    /// because permissions would not stop root.
    async fn set_writable(
        &self,
        destination: &Destination,
        is_writable: bool,
    ) -> Result<bool, FixtureError> {
        let path = Path::new(destination.name());
        if is_writable && path.is_dir() {
            fs::remove_dir(path)?;
            fs::rename(self.spare_path(path), path)?;
        } else if !is_writable && path.is_file() {
            fs::rename(path, self.spare_path(path))?;
            fs::create_dir(path)?;
        }
        Ok(true)
    }
}

/// A line, read without the sink's code.
fn stored(line: &str) -> Result<StoredMessage, FixtureError> {
    let line: Value = serde_json::from_str(line)?;
    let body = line["body"]
        .as_str()
        .ok_or_else(|| FixtureError::new("no body"))?;
    let mut message = StoredMessage::new(body.to_owned());
    let attributes: Vec<(String, String)> = serde_json::from_value(line["attributes"].clone())?;
    for (name, value) in attributes {
        message.attributes.push((name, value.into()));
    }
    Ok(message)
}
