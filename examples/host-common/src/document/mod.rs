//! Reads a configuration file: TOML with placeholders.

pub mod environment;
pub mod file;
pub mod text;

use std::path::Path;

use dispatch_api::plugin::{HostServices, Problems};
use serde_json::Value;

use self::environment::Filler;

const MAX_FILE_MIB: u64 = 256;

/// A parsed configuration file.
#[derive(Debug)]
#[non_exhaustive]
pub struct Document {
    /// The content, with its placeholders expanded.
    pub value: Value,
    /// The content as it is written.
    pub written: Value,
    /// Errors and warnings about placeholders.
    pub problems: Problems,
}

/// Exempts a command line from part of the placeholder expansion.
#[derive(Clone, Copy, Debug, Default)]
pub struct ParseOptions {
    /// The key, at any depth, whose strings a shell may expand. `$NAME` is not reported there.
    pub shell_key: Option<&'static str>,
    /// Under that key, these variables are left to the shell if they are unset. A trailing `*`
    /// matches any suffix.
    pub shell_variables: &'static [&'static str],
}

impl Document {
    /// Reads the text of a file in UTF-8, or in UTF-16 with a byte order mark.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or has another encoding.
    pub fn read(path: &Path) -> Result<String, Problems> {
        text::read(path, MAX_FILE_MIB).map_err(|error| {
            let mut problems = Problems::new();
            problems.add("", format!("cannot be read: {error}"));
            problems
        })
    }

    /// Parses TOML and expands `${NAME}`, `${NAME:-default}` and `${file:PATH}`.
    /// Every call reads the files again.
    ///
    /// # Errors
    ///
    /// A syntax error, with its line and column.
    pub fn parse(text: &str, services: &HostServices) -> Result<Self, Problems> {
        Self::parse_with(text, services, ParseOptions::default())
    }

    /// Like [`Document::parse`], with options.
    ///
    /// # Errors
    ///
    /// A syntax error, with its line and column.
    pub fn parse_with(
        text: &str,
        services: &HostServices,
        options: ParseOptions,
    ) -> Result<Self, Problems> {
        Ok(Self::from_value(file::parse(text)?, services, options))
    }

    /// Expands the placeholders of a file that is already [parsed](file::parse).
    #[must_use]
    pub fn from_value(written: Value, services: &HostServices, options: ParseOptions) -> Self {
        let mut problems = Problems::new();
        let mut filler = Filler {
            services,
            options,
            problems: &mut problems,
        };
        let value = filler.value(written.clone(), "");
        Self {
            value,
            written,
            problems,
        }
    }
}
