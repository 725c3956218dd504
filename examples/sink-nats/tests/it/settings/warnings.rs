//! Collects the logged warnings, including those of the connections' threads.

use std::io::{Result, Write};
use std::sync::Mutex;

static LOG: Mutex<String> = Mutex::new(String::new());

struct Writer;

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        LOG.lock()
            .unwrap()
            .push_str(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> Result<()> {
        Ok(())
    }
}

pub(super) fn capture() {
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::WARN)
        .with_ansi(false)
        .with_writer(|| Writer);
    tracing::subscriber::set_global_default(subscriber.finish()).unwrap();
}

/// Returns the warnings about a consumer. Its name is removed, because it can contain a setting's.
pub(super) fn about(durable: &str) -> Vec<String> {
    let log = LOG.lock().unwrap();
    let lines = log
        .lines()
        .filter(|line| line.contains(&format!("/{durable}\"")));
    lines.map(|line| line.replace(durable, "")).collect()
}
