//! Resolves the path in `store.url` to the one file that is opened, locked and monitored.

use std::io;
use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;

use crate::store::Location;

/// As many symbolic links as Linux follows.
const MAX_LINKS: usize = 40;

/// Parses the text after `sqlite:`.
pub(in crate::store) fn parse_path(text: &str) -> Result<PathBuf, &'static str> {
    without_uri(Path::new(text))?;
    Ok(text.into())
}

/// Logs a warning about a path that works, but probably not as intended.
pub(crate) fn warn_about_path(location: &Location) {
    let Location::File(path) = location else {
        return;
    };
    if let Ok(file) = without_uri(path)
        && path.to_string_lossy().contains('?')
    {
        let file = file.display();
        tracing::warn!(
            "store.url: parameters after `?` have no effect; the store is the file `{file}`"
        );
    }
}

/// The file that SQLite's special names refer to.
fn without_uri(path: &Path) -> Result<PathBuf, &'static str> {
    const IN_MEMORY: &str =
        "an in-memory database would lose hooks: expected a file, such as sqlite:dispatcher.db";
    let text = path.to_string_lossy();
    let Some(uri) = text.strip_prefix("file:") else {
        return match text == ":memory:" {
            true => Err(IN_MEMORY),
            false => Ok(path.to_owned()),
        };
    };
    let uri = uri.split('#').next().unwrap_or_default();
    let (file, query) = uri.split_once('?').unwrap_or((uri, ""));
    if matches!(file, "" | ":memory:") || query.split('&').any(|pair| pair == "mode=memory") {
        return Err(IN_MEMORY);
    }
    let file = file.strip_prefix("//localhost").unwrap_or(file);
    Ok(percent_decode_str(file).decode_utf8_lossy().as_ref().into())
}

/// The absolute path without symbolic links. The file need not exist, but its directory must.
pub(super) fn resolve(path: &Path) -> io::Result<PathBuf> {
    let mut path = std::path::absolute(without_uri(path).map_err(io::Error::other)?)?;
    for _ in 0..MAX_LINKS {
        let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::IsADirectory.into());
        };
        let directory = directory.canonicalize()?;
        let file = directory.join(name);
        match file.read_link() {
            Ok(target) => path = directory.join(target),
            Err(_) => return Ok(file),
        }
    }
    Err(rustix::io::Errno::LOOP.into())
}

/// The path with a suffix such as `-wal`.
pub(super) fn sibling(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_names_the_file_that_sqlite_would_open() {
        for (text, file) in [
            ("h.db", Some("h.db")),
            ("h.db?mode=rwc", Some("h.db?mode=rwc")),
            ("file:h.db", Some("h.db")),
            ("file:my%20h.db?mode=rwc", Some("my h.db")),
            ("file:///data/h.db", Some("/data/h.db")),
            (":memory:", None),
            ("file::memory:?cache=shared", None),
            ("file:h?mode=memory", None),
        ] {
            let parsed = parse_path(text).and_then(|path| without_uri(&path));
            assert_eq!(parsed.ok(), file.map(PathBuf::from), "{text}");
        }
    }
}
