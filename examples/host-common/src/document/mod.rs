//! Reads a configuration file: TOML with placeholders.

pub mod environment;
pub mod file;

use dispatch_api::plugin::{HostServices, Problems};
use serde_json::Value;

/// A configuration file as a value, its placeholders filled.
#[derive(Debug)]
#[non_exhaustive]
pub struct Document {
    /// What stands in it.
    pub value: Value,
    /// The same with its placeholders.
    pub written: Value,
    /// The variables that are missing.
    pub problems: Problems,
}

impl Document {
    /// Reads TOML, and fills `${NAME}` and `${NAME:-default}` from the environment.
    ///
    /// # Errors
    ///
    /// A text that is no TOML, by line and column.
    pub fn parse(text: &str, services: &HostServices) -> Result<Self, Problems> {
        let mut problems = Problems::new();
        let written = file::parse(text)?;
        let value = environment::fill(written.clone(), "", services, &mut problems);
        Ok(Self {
            value,
            written,
            problems,
        })
    }
}
