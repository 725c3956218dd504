//! Notices that the file was edited, but not reloaded.

use std::path::Path;
use std::time::SystemTime;

use dispatch_api::plugin::Fingerprint;
use host_common::document::Document;
use host_common::terminal::warn;
use tokio::sync::Mutex;

use super::{Live, blocking};
use crate::jobs::{self, Runner, whole};

/// What the last check found on disk.
#[derive(Clone, Copy, Default)]
struct Seen {
    /// The time of the last change, and the size.
    stamp: Option<(SystemTime, u64)>,
    text: Option<Fingerprint>,
}

impl Seen {
    /// Reads the file once per change, and one check later, so that neither a partial write nor an
    /// edit that is reloaded at once is reported.
    fn next(self, path: &Path) -> Self {
        // A pipe cannot be read again.
        let metadata = path.metadata().ok().filter(std::fs::Metadata::is_file);
        let stamp = metadata.and_then(|it| Some((it.modified().ok()?, it.len())));
        let read = || Some(Fingerprint::of([Document::read(path).ok()?.as_bytes()]));
        let text = match stamp.is_some() && stamp == self.stamp {
            true => self.text.or_else(read),
            false => None,
        };
        Self { stamp, text }
    }
}

impl Live {
    /// Never returns.
    pub(super) async fn watch_file(&self) {
        let (store, seen) = (self.0.store.backend(), Mutex::new(Seen::default()));
        let check = || {
            whole(async {
                let mut seen = seen.lock().await;
                let (last, path) = (*seen, self.0.path.clone());
                *seen = blocking(move || last.next(&path)).await;
                if let Some(text) = seen.text {
                    self.note_edit(text != self.definitions().text);
                }
                Ok(())
            })
        };
        Runner::repeat(jobs::CHECK_FILE, store, check).await;
    }

    fn note_edit(&self, differs: bool) {
        let mut notes = self.0.store.backend().own_notes();
        // The problem of a failed reload already asks for another one.
        let is_edited = differs && notes.reload_error.is_none();
        let was_edited = std::mem::replace(&mut notes.is_file_edited, is_edited);
        drop(notes);
        if is_edited && !was_edited {
            warn(&format!(
                "{} has changed, but is not reloaded: run `kill -HUP {}` to apply it",
                self.0.path.display(),
                std::process::id()
            ));
        }
    }
}
