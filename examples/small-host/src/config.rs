//! The configuration file.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, anyhow};

#[derive(Clone, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Config {
    pub(crate) listen: String,
    pub(crate) default_sink: String,
    /// The sink of each tenant that does not use the default.
    #[serde(default)]
    pub(crate) tenants: BTreeMap<String, String>,
    pub(crate) sinks: BTreeMap<String, toml::Table>,
    pub(crate) consumer: toml::Table,
}

impl Config {
    pub(crate) fn read(path: &str) -> Result<Self> {
        let text = std::fs::read_to_string(path).context(path.to_owned())?;
        Self::parse(&text).context(path.to_owned())
    }

    pub(crate) fn parse(text: &str) -> Result<Self> {
        // The parser's own report quotes the line, which may hold a secret.
        toml::from_str(text).map_err(|error| {
            let before = text.bytes().take(error.span().unwrap_or_default().start);
            let line = 1 + before.filter(|byte| *byte == b'\n').count();
            anyhow!("line {line}: {}", error.message())
        })
    }
}
